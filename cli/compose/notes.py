"""Notes for the user about fields that could not be converted, with workarounds.

The conversion and the guards of a plan collect a `Note` for each difference from Compose and each risk to data, so that
the user sees all of them at once. Its `Weight` says whether it refuses the command, and a note that does is called a
*blocker*. Converters pass plain text to `Notes.add`, and choose another weight than DIFFERENCE by wrapping the text, as
in `Blocker("...")`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Protocol

import msgspec

from cli.compose.errors import ComposeError
from cli.compose.load.fields import Fields
from cli.compose.load.project import did_you_mean
from cli.shared import reporting
from kybern.errors import UserError


class Weight(IntEnum):
    """The severity of a note, the most serious first."""

    # The command is refused, and changes nothing.
    BLOCKS = 0
    # The note says where data is, or that data is at risk.
    DATA = 1
    # The service behaves differently than it does in Compose.
    DIFFERENCE = 2
    # The service behaves as it does in Compose, or the field is about Docker's own housekeeping.
    REMARK = 3


class Note(msgspec.Struct, frozen=True):
    """One difference from the Compose file. `service` is empty for project-wide notes."""

    service: str
    field: str
    text: str
    weight: Weight = Weight.DIFFERENCE
    # Whether the difference passes --strict, because earlier deploys or versions of Kybern have accepted it.
    inherited: bool = False

    @property
    def harmless(self) -> bool:
        """Whether the note passes --strict."""
        return self.inherited or self.weight in (Weight.DATA, Weight.REMARK)


class Output(reporting.Output, Protocol):
    """The output of a Compose command, which can also show notes."""

    def notes(self, notes: Sequence[Note]) -> None:
        """Show how the project differs from its file."""


class Remark(str):
    """A note's text that gives it the weight REMARK."""

    __slots__ = ()


class DataNote(str):
    """A note's text that gives it the weight DATA."""

    __slots__ = ()


class Inherited(str):
    """A note's text for a difference that passes --strict, because the project has had it before."""

    __slots__ = ()


class Blocker(str):
    """A note's text that gives it the weight BLOCKS, so that the command is refused."""

    __slots__ = ()


_WEIGHTS: Mapping[type[str], Weight] = {Remark: Weight.REMARK, DataNote: Weight.DATA, Blocker: Weight.BLOCKS}


class BlockedError(UserError):
    """The project cannot be applied. `notes` has the reasons, among all other notes."""

    def __init__(self, notes: Sequence[Note]) -> None:
        super().__init__("nothing was changed, because not everything can be converted or applied")
        self.notes = notes


def require_no_blockers(notes: Sequence[Note], *, strict: bool) -> None:
    """Raise BlockedError if a note blocks the project. With `strict`, every difference does."""
    if any(note.weight is Weight.BLOCKS or (strict and not note.harmless) for note in notes):
        raise BlockedError(notes)


@dataclass
class Notes:
    """Collects notes, without duplicates."""

    entries: list[Note] = field(default_factory=list)

    def add(self, service: str, name: str, text: str) -> None:
        """Add a note about a field. The class of `text`, such as `Blocker`, sets its weight."""
        note = Note(service, name, str(text), _WEIGHTS.get(type(text), Weight.DIFFERENCE), isinstance(text, Inherited))
        if note not in self.entries:
            self.entries.append(note)

    def leftovers(self, service: str, fields: Fields, explanations: Mapping[str, str], prefix: str = "") -> None:
        """Add a note explaining each unread field.

        Raises:
            ComposeError: when there is no such field in Compose files.
        """
        for key, value in fields.left().items():
            if key not in explanations:
                raise ComposeError(
                    f"{fields.path}.{key} is not a Compose field{did_you_mean(key, (*explanations, *READ))}"
                )
            if explanations[key] and value is not False and value not in ([], {}, ""):
                self.add(service, f"{prefix}{key}", explanations[key])


# Fields that the converter reads, as candidates for "did you mean" hints.
READ = (
    "image", "command", "entrypoint", "environment", "ports", "volumes", "depends_on", "restart", "healthcheck",
    "networks", "secrets", "configs", "expose", "deploy", "labels", "user", "working_dir", "container_name",
)  # fmt: skip

_HOST = "pods cannot change this host setting"
# Known service fields with no equivalent. An empty string means no note is needed.
SERVICE: Mapping[str, str] = {
    "attach": Remark("`kybern compose logs` shows the output"),
    "develop": Remark("no files are watched; use `docker compose watch` on your computer, and `up` to deploy"),
    "scale": "",
    "profiles": "",
    "blkio_config": _HOST,
    "cgroup": _HOST,
    "cgroup_parent": _HOST,
    "cpu_count": "only for Windows containers; use `cpus`",
    "cpu_percent": "only for Windows containers; use `cpus`",
    "cpu_rt_period": _HOST,
    "cpu_rt_runtime": _HOST,
    "credential_spec": "only for Windows containers",
    "device_cgroup_rules": _HOST,
    "external_links": "put both services on an external network",
    "isolation": "only for Windows containers",
    "mac_address": "containers have addresses of their own",
    "mem_swappiness": _HOST,
    "memswap_limit": "pods get no swap; `mem_limit` applies",
    "models": "run the model as a service, and name its address in `environment:`",
    "oom_kill_disable": "a pod that exceeds its memory limit is killed",
    "oom_score_adj": "derived from the memory requests and limits",
    "pre_start": "run it as a service that this one waits for, with `service_completed_successfully`",
    "provider": "run what it provides as a service, and name its address in `environment:`",
    "pull_refresh_after": Remark("an image is pulled only when a container starts"),
    "runtime": "make a RuntimeClass, and name it in the manifest",
    "storage_opt": "limit `ephemeral-storage` in the manifest",
    "use_api_socket": "containers have no Docker socket here; give them a ServiceAccount",
    "uts": _HOST,
    "volume_driver": "name a storage class: `x-kybern: {class: NAME}` of the volume",
}
