"""`kybern compose move-out`: stops a project, and copies its claims to where Docker Compose looks for its data.

The command holds the project's lock throughout, and takes these steps:

1. Find each claim's *home*, the local folder or Docker volume that gets its files (`homes.py`). Refuse if a local
   container uses one, or if one exists already and `--set-aside` is not given.
2. Stop the project in the cluster.
3. Create placeholder containers with the names that Docker Compose needs, so that it cannot start on half the data.
4. Copy the claims. A folder or volume that is in the way is renamed, and never overwritten.
5. Annotate the claims as moved out, create the stopped containers (*heirs*) from which Docker Compose takes the
   anonymous volumes, and remove the placeholders.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from cli.compose.cluster.objects import CLAIM, ProjectClient
from cli.compose.cluster.state import read_state
from cli.compose.convert.storage import blockers, claim_names, docker_volumes, local_docker
from cli.compose.convert.storage.local_docker import Container
from cli.compose.execute.base import Plan
from cli.compose.execute.objects import Mark
from cli.compose.execute.session import Session
from cli.compose.images.docker_builds import has_docker
from cli.compose.load.project import Project
from cli.compose.notes import Output
from cli.compose.verbs import homes, left_behind
from cli.compose.verbs.homes import Homes, PathHome
from cli.compose.verbs.lifecycle import Scope, stop_within
from cli.data.volumes import exports, targets
from cli.shared.reporting import warning
from kybern.api.errors import StatusError
from kybern.api.records.compose.deploys import Command
from kybern.api.records.import_marks import MOVED_OUT
from kybern.errors import UserError
from kybern.formatting import claim_argument, several


async def move_out(client: ProjectClient, project: Project, output: Output, *, set_aside: bool) -> None:
    """Copy a project's data to this computer. The cluster keeps the project and its data, stopped.

    Raises:
        UserError, StatusError: when something is in the way, or a copy fails.
    """
    # Without the lock, a deploy could start the services between two copies, which would then not match.
    async with Session(client, output, Command("move-out", ("--set-aside",), has_file=True)) as session:
        await _move_out(session, project, output, set_aside=set_aside)


async def _move_out(session: Session, project: Project, output: Output, *, set_aside: bool) -> None:
    client = session.client
    state = await read_state(client)
    if not state.owned:
        raise UserError(f"there is no project {client.project} in namespace {client.namespace}")
    plan = homes.plan(project, state)
    containers = local_docker.containers() if has_docker() else []
    unfinished = docker_volumes.unfinished({volume.name for volume in plan.volumes}, containers)
    present = _check(plan, project, containers, unfinished, set_aside=set_aside)
    claims = dict.fromkeys([*(home.claim for home in plan.paths), *(home.claim for home in plan.volumes)])
    for claim in claims:
        await _check_export(client, claim)
    # Ask before the stop, because only running pods tell which images they have.
    plan.notes += await left_behind.images(client, project, state) if has_docker() else ()
    await stop_within(session, Scope())
    plan.notes += (*left_behind.folders(state), *await left_behind.writes(client, claims))
    now = f"{datetime.now(UTC):%Y%m%d-%H%M%S}"

    real = _real_paths(plan)

    async def copy(claim: str, target: targets.Target) -> None:
        await session.lock.confirm()
        parts = exports.read(client.api, client.namespace, claim)
        for text in (await exports.receive(parts, target, partial(output.progress, claim))).warnings:
            output.line(warning(f"{claim}: {text}"))

    with _unfinished():
        _block(project, containers, unfinished, output)
        for home in plan.paths:
            if home.path.resolve() != real[home.path]:
                raise UserError(f"{home.path} leads through a link that a service has made")
            with _staging(home.path) as staged:
                await copy(home.claim, targets.Folder(staged))
                _put(home, staged, f"before-{now}", output)
        for volume in plan.volumes:
            if volume.name in present:
                output.progress(f"setting {volume.name} aside")
                aside = volume.name + docker_volumes.ASIDE + now
                # This runs in a thread, so that the lock is still renewed during a long copy.
                await asyncio.to_thread(docker_volumes.rename, volume.name, aside)
                output.line(f"Docker's volume {volume.name} is set aside as {aside}")
            await copy(volume.claim, docker_volumes.NewVolume(volume.name, volume.labels))
            output.line(f"copied {volume.claim} to Docker's volume {volume.name}")
        await mark_moved_out(session, claims)
        _hand_over(project, plan, output)
    for note in plan.notes:
        output.line(warning(f"{note}"))
    for service, name in homes.hostnames(state).items():
        output.line(f"If {service} files its data under its host name, as RabbitMQ does, add `hostname: '{name}'`.")
    if plan.left:
        hint = f"copy each as in `kybern volume export {claim_argument(client.namespace, min(plan.left))} FOLDER`"
        raise UserError(f"the rest is copied, but the Compose file has no place for {', '.join(plan.left)}", hint)
    output.line(f"`docker compose up` runs {client.project} here. The cluster keeps it stopped, with its data.")


async def mark_moved_out(session: Session, claims: Iterable[str]) -> None:
    """Annotate claims as moved out, so that no service starts unasked on the cluster's outdated copy of their data."""
    mark = {MOVED_OUT: session.client.project}
    marks = [Mark("Docker has its data", (CLAIM, claim), "annotations", mark) for claim in claims]
    await session.execute(Plan(marks), await read_state(session.client))


def _block(project: Project, every: Sequence[Container], unfinished: Mapping[str, Container], output: Output) -> None:
    """Keep Docker Compose from starting the project with half its data, and remove unfinished volumes."""
    if has_docker():
        blockers.block(project, every)
    for name, container in unfinished.items():
        docker_volumes.discard(name, container)
        output.line(f"removed Docker's volume {name}, which an interrupted run had not finished")


def _hand_over(project: Project, plan: Homes, output: Output) -> None:
    """Let Docker Compose start the project, once all of its data has been copied."""
    for heir in plan.heirs:
        blockers.release(project, [heir.name])
        docker_volumes.leave_container(heir.name, heir.labels, heir.volumes)
        output.line(f"created the container {heir.name}, whose anonymous volumes Compose takes over")
    if has_docker():
        blockers.release(project)


async def _check_export(client: ProjectClient, claim: str) -> None:
    try:
        await exports.check(client.api, client.namespace, claim)
    except (UserError, StatusError) as error:
        hint = error.hint if isinstance(error, UserError) else ""
        raise UserError(f"nothing was changed: claim {claim} cannot be copied: {error}", hint) from error


def _check(
    plan: Homes, project: Project, every: Sequence[Container], unfinished: Mapping[str, Container], *, set_aside: bool
) -> set[str]:
    """Raise UserError if the copy would overwrite data, or if Docker's containers still use it.

    Return the names of the project's volumes that Docker has already, without those that a killed run has left
    unfinished.
    """
    if plan.volumes and not has_docker():
        raise UserError("nothing was changed: the project has volumes, and there is no `docker` command")
    containers = [container for container in every if container not in unfinished.values()]
    if plan.paths and has_docker() and local_docker.is_on_another_machine():
        problem = f"{local_docker.engine_name()} runs on another machine, and does not see this computer's folders"
        raise UserError(f"nothing was changed: {problem}", "run this command there")
    names, own = {volume.name for volume in plan.volumes}, claim_names.compose_name(project)
    users = {name for home in plan.paths for name in local_docker.writers(home.path, containers)}
    users |= {c.name.lstrip("/") for c in containers if any(mount.name in names for mount in c.mounts or ())}
    # Compose would give their anonymous volumes to the new containers.
    users |= {c.name.lstrip("/") for c in containers if plan.heirs and c.service_in(own)}
    if users:
        problem = f"Docker still has containers with the old data: {several(sorted(users))}"
        raise UserError(
            f"nothing was changed: {problem}", "`docker compose down` removes them, and keeps their volumes"
        )
    present = (names & local_docker.volume_names()) - unfinished.keys() if names else set()
    taken = [*(str(home.path) for home in plan.paths if _is_taken(home.path)), *sorted(present)]
    if taken and not set_aside:
        hint = "--set-aside keeps them under other names"
        raise UserError(f"nothing was changed: these exist, and are never overwritten: {', '.join(taken)}", hint)
    return present


def _real_paths(plan: Homes) -> dict[Path, Path]:
    """Return each path with its links resolved as they are before the copy.

    A service may have put a link into a claim, through which a nested path would lead elsewhere once the outer folder
    is copied. The caller refuses a path that resolves differently by then. Links in a folder that will be replaced are
    ignored.
    """
    real: dict[Path, Path] = {}
    for path in (home.path for home in plan.paths):
        outer = next((outer for outer in real if outer in path.parents), None)
        real[path] = real[outer] / path.relative_to(outer) if outer is not None else path.resolve()
    return real


def _is_taken(path: Path) -> bool:
    """Return whether there is anything but an empty folder at a path."""
    try:
        return any(path.iterdir())
    except OSError:
        return os.path.lexists(path)


@contextlib.contextmanager
def _staging(path: Path) -> Iterator[Path]:
    """Yield a temporary path beside `path`, on the same disk, and remove it afterwards."""
    # A link that the user has made leads to the disk that the data is meant for.
    (real := path.resolve()).parent.mkdir(parents=True, exist_ok=True)
    folder = Path(tempfile.mkdtemp(prefix=f"{real.name[:100]}{targets.PARTIAL}", dir=real.parent))
    try:
        yield folder / "files"
    finally:
        targets.remove_tree(folder)


def _put(home: PathHome, staged: Path, suffix: str, output: Output) -> None:
    """Move a claim's files from `staged` to their home. What is there already is renamed with `suffix`."""
    source, path = staged / home.inner, home.path.resolve()
    if source.resolve() != source or not source.exists():
        raise UserError(f"the volume {home.claim} has no file or folder {home.inner}")
    if _is_taken(path):
        targets.check_new(aside := path.with_name(f"{path.name}.{suffix}"))
        path.rename(aside)
        output.line(f"{home.path} is set aside as {aside.name}")
    elif path.exists():
        path.rmdir()
    source.rename(path)
    output.line(f"copied {home.claim} to {home.path}")


@contextlib.contextmanager
def _unfinished() -> Iterator[None]:
    """Add to any error of the block that the move is incomplete, and how to finish or cancel it."""
    hint = "Docker cannot start it yet: repeat this with --set-aside, or cancel with `kybern compose start`"
    try:
        yield
    except (UserError, StatusError, OSError) as error:
        raise UserError(f"the project is stopped, and not all of its data is here: {error}", hint) from error
