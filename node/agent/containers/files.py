"""The small files of a pod on the node: hosts, resolv.conf, termination messages, and what the agent stopped.

They are stored next to the pod's volumes and removed with them.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from kybern import atomic_file
from kybern.api.syntax import ip
from kybern.api.syntax.file_names import FileName, below
from kybern.api.types import Container as ContainerSpec
from kybern.linux import open_regular
from node.kept_files import Stamp, stamp

# Kubernetes' bounds for a termination message.
MAX_MESSAGE = 4096
# For the messages of all containers of a pod together, so that its status can still be stored.
MAX_POD_MESSAGES = 64 * 1024
FALLBACK_BYTES = 2048
FALLBACK_LINES = 80
_MAX_ETC_BYTES = 64 * 1024
_RESOLVING = ("hosts", "resolv.conf")


def write_etc(pod_dir: Path, *, hosts: str, resolv: str, hostname: str) -> dict[str, Path]:
    """Write what every container of a pod finds in /etc; the result maps container paths to host paths."""
    etc = pod_dir / "etc"
    etc.mkdir(parents=True, exist_ok=True)
    files = {"hosts": hosts, "resolv.conf": resolv, "hostname": hostname + "\n"}
    for name, text in files.items():
        content = text.encode(errors="replace")
        # In place: running containers have this very file mounted.
        with open_regular(etc, name, os.O_RDWR | os.O_CREAT) as file:
            if file.read(len(content) + 1) != content:
                file.seek(0)
                file.truncate()
                file.write(content)
            os.fchmod(file.fileno(), 0o644)
    return {f"/etc/{name}": below(etc, FileName(name)) for name in files}


def etc_stamps(pod_dir: Path) -> tuple[Stamp, ...]:
    """A value that changes with the files that `is_etc_damaged` reads. They are mounted, so no disk is asked."""
    return tuple(stamp(f"{pod_dir}/etc/{name}") for name in _RESOLVING)


def is_etc_damaged(pod_dir: Path) -> bool:
    """Whether hosts or resolv.conf has no usable line. Other changes stay, since containers may edit these files."""
    for name in _RESOLVING:
        # A container keeps the file that it has mounted, even after that was removed here.
        with contextlib.suppress(OSError), open_regular(pod_dir / "etc", name) as file:
            lines = map(str.split, file.read(_MAX_ETC_BYTES).decode(errors="replace").splitlines())
            keys = (words[0] for words in lines if len(words) > 1)
            if not any(ip.parse_address(key) is not None if name == "hosts" else key == "nameserver" for key in keys):
                return True
    return False


def message_path(pod_dir: Path, name: str, attempt: int) -> Path:
    """The file that one attempt of a container may leave a message in."""
    return below(pod_dir / "containers", FileName(name), FileName(str(attempt)))


def make_message_file(pod_dir: Path, name: str, attempt: int) -> Path:
    """Make that file, for any user to write to."""
    path = message_path(pod_dir, name, attempt)
    path.parent.mkdir(parents=True, exist_ok=True)
    with open_regular(path.parent, path.name, os.O_RDONLY | os.O_CREAT) as file:
        os.fchmod(file.fileno(), 0o666)
    # Of earlier attempts only the last one is still asked for.
    for old in path.parent.iterdir():
        if old.name.isdecimal() and int(old.name) < attempt - 1:
            old.unlink()
    return path


def read_message(pod_dir: Path, name: str, attempt: int) -> str:
    """The end of what a container left, as a kubelet keeps it; empty when nothing."""
    path = message_path(pod_dir, name, attempt)
    try:
        with open_regular(path.parent, path.name, os.O_RDONLY) as file:
            file.seek(max(0, file.seek(0, os.SEEK_END) - MAX_MESSAGE))
            return file.read(MAX_MESSAGE).decode(errors="replace")
    except OSError:
        return ""


def falls_back_to_logs(spec: ContainerSpec | None, exit_code: int | None) -> bool:
    """Whether the end of the log stands in for a message that was not left."""
    return spec is not None and spec.termination_message_policy == "FallbackToLogsOnError" and exit_code != 0


def record_stop_reason(pod_dir: Path, container_id: str, why: str) -> None:
    """Remember that the agent itself stops a container, so that the next agent knows it too."""
    atomic_file.write(below(pod_dir / "stopped", FileName(container_id)), why.encode())


def remove_stop_reason(pod_dir: Path, container_id: str) -> None:
    """The container is gone."""
    below(pod_dir / "stopped", FileName(container_id)).unlink(missing_ok=True)


def set_post_start_pending(pod_dir: Path, container_id: str, pending: bool) -> None:
    """Remember whether a container's postStart hook has yet to succeed, so that the next agent knows it too."""
    path = below(pod_dir / "post-start", FileName(container_id))
    if pending:
        atomic_file.write(path, b"")
    else:
        path.unlink(missing_ok=True)


def read_post_start_pending(pod_dir: Path) -> set[str]:
    """The ids that `set_post_start_pending` has noted."""
    try:
        return {path.name for path in (pod_dir / "post-start").iterdir()}
    except FileNotFoundError:
        return set()


def read_stop_reasons(pod_dir: Path) -> dict[str, str]:
    """What `record_stop_reason` has noted, by container id."""
    try:
        return {path.name: path.read_text(errors="replace") for path in (pod_dir / "stopped").iterdir()}
    except FileNotFoundError:
        return {}
