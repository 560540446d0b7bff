"""`kybern compose cp`.

The image's `tar` reads and writes the files, in a temporary pod if the service is not running.
"""

from __future__ import annotations

import asyncio
import contextlib
import posixpath
import shutil
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import IO

from cli.compose import naming
from cli.compose.cluster.objects import WORKLOADS, ProjectClient, containers_of
from cli.compose.cluster.state import read_state
from cli.compose.mounted import Kind, locations_of
from cli.compose.notes import Output
from cli.compose.ownership import Document
from cli.compose.plan.guards import moved_out
from cli.compose.verbs import archives, run_command
from cli.compose.verbs.containers import Container, containers_in, newest_containers, replicas
from cli.compose.verbs.exec_command import captured
from cli.shared import writers
from cli.shared.pod_streams import PodStream
from cli.shared.reporting import warning
from kybern.errors import UserError
from kybern.formatting import several

# A script that prints whether $0 is a folder, a file or absent, and then its real path. If $1 is set, a link counts as
# a file.
_EXAMINE_PATH = (
    'command -v tar >/dev/null || exit 127; if [ "$1" ] && [ -L "$0" ]; then echo file; exit; '
    'elif [ -d "$0" ]; then echo folder; elif [ -e "$0" ]; then echo file; else echo absent; exit; fi; '
    'readlink -f "$0"; :'
)
# The command of the temporary pod. If `cp` is killed and cannot delete the pod, it ends by itself after a day.
_IDLE = ("sh", "-c", "trap exit TERM; sleep 86400 & wait")


@dataclass(frozen=True)
class Transfer:
    """The arguments of one `cp`. `local` is `-` for a tar archive on standard input or output."""

    service: str
    remote: str
    local: str
    to_service: bool
    index: int = 0
    follow_link: bool = False
    owners: bool = False

    @classmethod
    def of(cls, source: str, target: str) -> Transfer:
        """Parse the source and the target of `cp`. Pure.

        Raises:
            UserError: unless exactly one of them is in a service.
        """
        (from_service, from_path), (to_service, to_path) = archives.split(source), archives.split(target)
        if bool(from_service) == bool(to_service) or not (from_path and to_path):
            raise UserError("one of the two paths must be SERVICE:PATH, and the other a path of this computer")
        return cls(to_service, to_path, from_path, True) if to_service else cls(from_service, from_path, to_path, False)


async def transfer(
    client: ProjectClient,
    asked: Transfer,
    standard: IO[bytes],
    prepare: Callable[[], Awaitable[Document]],
    output: Output,
) -> None:
    """Copy to all of a service's containers, or from the first. `standard` is the stream for `-`.

    `prepare` gives the workload of a service that the cluster does not have, such as a task that `run` has run.

    Raises:
        UserError: when the copy cannot be made, or is incomplete.
        StatusError: the API refuses, or cannot be reached.
    """
    if asked.to_service and asked.local != "-" and archives.kind_of(asked.local, follow=asked.follow_link) == "absent":
        raise UserError(f"{asked.local} does not exist")
    async with contextlib.AsyncExitStack() as stack:
        found = await newest_containers(client, asked.service)
        if not (targets := replicas(found, asked.service, asked.index if replicas(found, asked.service) else 0)):
            targets = [await stack.enter_async_context(_temporary_container(client, asked, prepare, output))]
        spool = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 - the stack closes it
        if not asked.to_service:
            await _fetch(client, targets[0], asked, standard, spool, output)
            return
        if asked.local == "-":
            await asyncio.to_thread(shutil.copyfileobj, standard, spool)
        for target in targets:
            await _send(client, target, asked, spool)
            output.line(f"copied {asked.local} to {asked.service}:{asked.remote} in {target.name}")


@contextlib.asynccontextmanager
async def _temporary_container(
    client: ProjectClient, asked: Transfer, prepare: Callable[[], Awaitable[Document]], output: Output
) -> AsyncIterator[Container]:
    """Start a pod with the volumes of a service that is not running, yield its container, and delete it."""
    label = naming.label(asked.service)
    present = (each for each in await client.labelled(*WORKLOADS) for c in containers_of(each) if c["name"] == label)
    workload = next(present, None) or await prepare()
    if asked.index > 1:
        raise UserError(f"--index {asked.index} needs a running {asked.service}")
    pod = run_command.pod_of(workload, run_command.Run(asked.service, entrypoint=_IDLE), {})
    pod["spec"]["containers"][0].pop("lifecycle", None)
    pod["spec"]["terminationGracePeriodSeconds"] = 1
    places = locations_of({"spec": {"template": pod}})[label]
    volumes = [path for path, place in places.items() if place.kind in (Kind.DATA, Kind.NODE)]
    if not any(PurePosixPath(posixpath.normpath(asked.remote)).is_relative_to(path) for path in volumes):
        raise UserError(
            f"{asked.service} is not running, and {asked.remote} is in none of its volumes",
            f"other files exist only while a container runs; its volumes are: {several(volumes) or 'none'}",
        )
    if stale := moved_out.stale_claims(state := await read_state(client), [pod]):
        if asked.to_service:
            hint = "`kybern compose up --no-data` continues with that copy"
            raise UserError(f"nothing was copied, because {moved_out.warning(state, stale)}", hint)
        output.line(warning(moved_out.warning(state, stale)))
        # A node starts no pod of the project that could write to a moved-out claim.
        for volume in pod["spec"]["volumes"]:
            if (source := volume.get("persistentVolumeClaim")) and source["claimName"] in stale:
                source["readOnly"] = True
    try:
        (container,) = containers_in([await client.apply(pod, force=False)])
        await run_command.started(client, container.name, label, output.progress)
        yield container
    finally:
        await writers.delete_pod(client.api, client.namespace, pod["metadata"]["name"])


async def _examine_path(
    client: ProjectClient, target: Container, path: str, *, follow: bool
) -> tuple[archives.Kind, str]:
    """Return whether a container has a folder, a file or nothing at a path, and the path with its links resolved."""
    code, said = await captured(client, target, ["sh", "-c", _EXAMINE_PATH, path, "" if follow else "1"])
    kind, _, real = said.removesuffix("\n").partition("\n")
    kinds: tuple[archives.Kind, ...] = ("folder", "file", "absent")
    if code or (known := next((each for each in kinds if each == kind), None)) is None:
        raise UserError(f"the image of {target.service} must have `sh` and `tar` for a copy")
    return known, real or posixpath.normpath(path)


async def _fetch(
    client: ProjectClient, source: Container, asked: Transfer, standard: IO[bytes], spool: IO[bytes], output: Output
) -> None:
    kind, real = await _examine_path(client, source, asked.remote, follow=asked.follow_link)
    if kind == "absent":
        raise UserError(f"{asked.service}:{asked.remote} does not exist")
    folder, name = posixpath.split(real)
    command = ["tar", "-c", "-f", "-", "-C", folder, "--", name or "."]
    stream = PodStream(client.api, client.namespace, source.name, source.service)
    if asked.local == "-":
        await stream.read(command, standard.write)
        standard.flush()
        return
    destination = archives.place_for(asked.remote, kind, asked.local)
    await stream.read(command, spool.write)
    spool.seek(0)
    for skipped in await asyncio.to_thread(archives.unpack, spool, destination, owners=asked.owners):
        output.line(warning(f"{skipped} is no file, folder or link, so it was left out"))
    output.line(f"copied {asked.service}:{asked.remote} to {asked.local}")


async def _send(client: ProjectClient, target: Container, asked: Transfer, spool: IO[bytes]) -> None:
    kind, folder = await _examine_path(client, target, asked.remote, follow=True)
    if asked.local == "-" and kind != "folder":
        raise UserError(f"an archive needs a folder, and {asked.service}:{asked.remote} is none")
    if asked.local != "-":
        own_kind = archives.kind_of(asked.local, follow=asked.follow_link)
        remote = asked.remote if kind == "absent" else folder
        destination = archives.destination_of(asked.local, own_kind, remote, kind)
        # A folder that exists keeps its owner and mode.
        folder, name = (folder, "") if kind == "folder" and destination == remote else posixpath.split(destination)
        follow = asked.follow_link or own_kind == "folder"
        spool.seek(0)
        spool.truncate()
        await asyncio.to_thread(archives.pack, Path(asked.local), name, spool, follow=follow, owners=asked.owners)

    command = ["tar", "-x", "-f", "-", "-C", folder]
    await PodStream(client.api, client.namespace, target.name, target.service).write(command, spool)
