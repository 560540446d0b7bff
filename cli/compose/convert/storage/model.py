"""The types for what a project's services mount, and for the sources from which new claims are filled. Pure."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.convert.storage.local_files import Tree
from kybern.document import Document


@dataclass(frozen=True)
class Bind:
    """One service's bind mount of a file or folder on this computer."""

    pod: PodBuilder
    source: Path
    target: str
    # Fields of the container's volumeMount.
    options: Document
    # Whether the file says `create_host_path: false`.
    must_exist: bool = False

    @property
    def writable(self) -> bool:
        """Whether the service may write there."""
        return "readOnly" not in self.options


@dataclass(frozen=True)
class DockerVolume:
    """A volume that this computer's Docker may have."""

    name: str

    def __str__(self) -> str:
        return f"Docker's volume {self.name}"


@dataclass(frozen=True)
class DataFolder:
    """A bind-mounted folder that has a claim of its own."""

    path: Path
    # The path as a user would type it.
    shown: str
    # The value that this command's --mount gives it, or "".
    choice: str
    # One service that mounts the folder, and the path in its container.
    service: str = ""
    target: str = ""


# The source from which a new claim is filled. A Path is a file or folder of data, which keeps its owners and modes.
Origin = Path | Tree | DockerVolume


@dataclass
class Storage:
    """Collects the mounts of all services. What a folder becomes depends on every service that mounts it."""

    binds: list[Bind] = field(default_factory=list)
    # By claim, the source that fills it when it is new, and the folder that it stands for.
    origins: dict[str, Origin] = field(default_factory=dict)
    folders: dict[str, DataFolder] = field(default_factory=dict)
    # The claims whose size the file sets.
    sized: set[str] = field(default_factory=set)
    # The volumes that become a folder on each node, by Docker's name for them, each with a service that mounts it.
    on_every_node: dict[str, str] = field(default_factory=dict)
