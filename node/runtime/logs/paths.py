"""Where log collectors expect containers' logs: the kubelet's layout. Pure."""

from __future__ import annotations

from pathlib import Path

from kybern.api.syntax.file_names import FileName, below
from kybern.api.syntax.names import FILE_NAME_LENGTH, derived
from node.runtime.interface import Container, PodIdentity


def pod_logs(root: Path, pod: PodIdentity) -> Path:
    """The folder with a pod's logs."""
    return below(root, FileName(derived(f"{pod.namespace}_{pod.name}", f"_{pod.uid}", FILE_NAME_LENGTH)))


def log_path(name: str, attempt: int) -> str:
    """A container's log, relative to its pod's folder."""
    return f"{FileName(name)}/{attempt}.log"


def container_link(root: Path, container: Container) -> Path:
    """The link to a container's log in the flat folder beside `root`."""
    pod = container.pod
    suffix = f"_{pod.namespace}_{container.name}-{container.id}.log"
    return below(root.parent / "containers", FileName(derived(pod.name, suffix, FILE_NAME_LENGTH)))
