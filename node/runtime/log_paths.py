"""Where log collectors expect containers' logs: the kubelet's layout. Pure."""

from __future__ import annotations

from pathlib import Path

from node.runtime.interface import Container, PodIdentity

_LONGEST_FILE_NAME = 255


def pod_logs(root: Path, pod: PodIdentity) -> Path:
    """The folder with a pod's logs."""
    return root / _fitted(f"{pod.namespace}_", pod.name, f"_{pod.uid}")


def log_path(name: str, attempt: int) -> str:
    """A container's log, relative to its pod's folder."""
    return f"{name}/{attempt}.log"


def container_link(root: Path, container: Container) -> Path:
    """The link to a container's log in the flat folder beside `root`."""
    pod = container.pod
    return root.parent / "containers" / _fitted("", pod.name, f"_{pod.namespace}_{container.name}-{container.id}.log")


def _fitted(before: str, pod_name: str, after: str) -> str:
    """A file name. Only the pod's name is shortened, so that the result stays unique and collectors can parse it."""
    room = _LONGEST_FILE_NAME - len(before) - len(after)
    return before + pod_name[:room].rstrip("-.") + after
