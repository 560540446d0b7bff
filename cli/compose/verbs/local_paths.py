"""`kybern compose run --volume ./FOLDER:PATH`. No node has this computer's files, so they are copied there and back.

Two more containers of the service's image share a volume with the command, and wait while `tar` runs in them: one
before the command starts, and one until it has ended.
"""

from __future__ import annotations

import asyncio
import io
import os
import tarfile
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from cli.compose.cluster.objects import ProjectClient
from cli.compose.mounted import Kind, Record
from cli.compose.verbs import archives
from cli.shared.pod_streams import PodStream, chunks
from cli.shared.reporting import warning
from kybern.api.records.compose import like_docker
from kybern.client import remote_command
from kybern.client.remote_command import Streams
from kybern.errors import UserError
from kybern.formatting import size
from kybern.struct import replace

BEFORE = "copy-in"
AFTER = "copy-out"
# The limit on one path's size. Its copy is in an emptyDir, which takes room on the node's own disk.
MAX_BYTES = 1 << 30
_VOLUME = "run-local"
_ROOT = "/.kybern-local"
_WAIT = ("sh", "-c", "trap 'exit 1' TERM; read -r _")


@dataclass(frozen=True)
class LocalPath:
    """A file or folder of this computer, and where the command sees it."""

    source: Path
    target: str
    read_only: bool = False


def is_path(source: str) -> bool:
    """Return whether the first part of `--volume` names a path rather than a volume. Pure."""
    return "/" in source or source.startswith((".", "~"))


def check(source: Path) -> None:
    """Refuse a path that is too large, or is neither a file nor a folder.

    An absent path is accepted, and later created as a folder, as under Docker.

    Raises:
        UserError: naming the path.
    """
    if source.exists() and not (source.is_dir() or source.is_file()):
        raise UserError(f"--volume: {source} is no file or folder, so it cannot be copied to a node")
    total = source.stat().st_size if source.is_file() else 0
    for folder, _, files in os.walk(source):
        if (total := total + sum(Path(folder, name).lstat().st_size for name in files)) > MAX_BYTES:
            break
    if total > MAX_BYTES:
        raise UserError(
            f"--volume: {source} would be copied to a node, and has more than {size(MAX_BYTES)}",
            "name a smaller folder, or use standard input and output",
        )


def stale_copies(paths: Sequence[LocalPath], record: Record) -> Iterator[str]:
    """Yield a warning for each path that is out of date on this computer, because the services write in the cluster."""
    for entry in record.entries:
        moved = Path(entry.paths[-1]).resolve()
        is_mounted = any(moved.is_relative_to(each.source) or each.source.is_relative_to(moved) for each in paths)
        if is_mounted and entry.location.kind in (Kind.DATA, Kind.NODE):
            yield warning(
                f"--volume copies {entry.paths[0]} from this computer, but the services write to {entry.location}. "
                "To get their files, mount that path in the service's `volumes:`"
            )


def add_to(pod: dict[str, Any], paths: Sequence[LocalPath]) -> None:
    """Add the paths' mounts and the two containers that copy them to a one-off pod, in place."""
    if not paths:
        return
    spec, annotations = pod["spec"], pod["metadata"]["annotations"]
    container = spec["containers"][0]
    targets = {path.target for path in paths}
    container["volumeMounts"] = [
        *(mount for mount in container.get("volumeMounts", ()) if mount["mountPath"] not in targets),
        *(
            {"name": _VOLUME, "subPath": str(number), "mountPath": path.target, "readOnly": path.read_only}
            for number, path in enumerate(paths)
        ),
    ]
    spec.setdefault("volumes", []).append({"name": _VOLUME, "emptyDir": {}})
    helper = {
        **{key: container[key] for key in ("image", "securityContext", "resources") if key in container},
        "imagePullPolicy": "IfNotPresent",
        "command": list(_WAIT),
        "stdin": True,
        "stdinOnce": True,
        "volumeMounts": [{"name": _VOLUME, "mountPath": _ROOT}],
    }
    spec.setdefault("initContainers", []).append({**helper, "name": BEFORE})
    spec["containers"].append({**helper, "name": AFTER})
    # The two containers must run as the command's user, whose name only the image may know.
    request = like_docker.of_annotations(annotations)
    own = request.containers[container["name"]]
    same = like_docker.ContainerRequest(user=own.user, group=own.group, health=own.health)
    request = replace(request, containers={**request.containers, BEFORE: same, AFTER: same})
    annotations[like_docker.ANNOTATION] = like_docker.encode(request)


@dataclass
class Copies:
    """Copies the local paths of one `run` into its pod and back. Methods raise UserError and StatusError."""

    client: ProjectClient
    pod: str
    paths: Sequence[LocalPath]
    report: Callable[[str], object]
    _sent: set[archives.Entry] = field(default_factory=set)

    async def send(self) -> None:
        """Copy the paths into the running container `BEFORE`, and let the command start."""
        for number, path in enumerate(self.paths):
            with tempfile.TemporaryFile() as spool:
                try:
                    if not path.source.exists():
                        path.source.mkdir(parents=True)
                    await asyncio.to_thread(archives.pack, path.source, str(number), spool, follow=True, owners=True)
                except OSError as error:
                    raise UserError(f"--volume: {path.source} cannot be copied: {error}") from error
                spool.seek(0)
                with tarfile.open(fileobj=spool) as reader:
                    members = reader.getmembers()
                self._sent.update(map(archives.entry_of, members))
                self.report(f"copying {path.source} ({size(sum(member.size for member in members))})")
                command = ["tar", "-x", "-f", "-", "-C", _ROOT]
                await PodStream(self.client.api, self.client.namespace, self.pod, BEFORE).write(command, spool)
        await self._release(BEFORE)

    async def fetch(self) -> None:
        """Copy back what the command has created or changed, and let the pod end."""
        for number, path in enumerate(self.paths):
            if path.read_only:
                continue
            with tempfile.TemporaryFile() as spool:
                command = ["tar", "-c", "-f", "-", "-C", _ROOT, str(number)]
                await PodStream(self.client.api, self.client.namespace, self.pod, AFTER).read(command, spool.write)
                spool.seek(0)
                await asyncio.to_thread(archives.unpack, spool, path.source, owners=False, unchanged=self._sent)
        await self._release(AFTER)

    async def _release(self, container: str) -> None:
        """Send a waiting container the line of input that makes it exit."""
        streams = Streams(lambda _: None, lambda _: None, chunks(io.BytesIO(b"\n")))
        await remote_command.attach(self.client.api, self.client.namespace, self.pod, container, streams)
