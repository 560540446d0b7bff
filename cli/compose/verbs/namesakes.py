"""Keeps a project from taking the place of another that has its name.

Two folders called `docker` make two projects called docker, and a cluster is shared between computers. The second `up`
would replace the services of the first, and give its own their data. So each deploy records where it came from, and a
command from elsewhere names that place. The same project also moves, and is deployed from a new folder for each
release. So a command stops only if its file or its repository looks like another project's, or if it deletes volumes,
and the user has not typed the name.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

from cli.compose import naming
from cli.compose.cluster.objects import WORKLOADS, images_of
from cli.compose.execute.session import Session
from cli.compose.load.project import Project
from cli.compose.observe import checkout
from cli.shared.reporting import warning
from kybern.errors import UserError
from kybern.formatting import argument, several


async def check_origin(session: Session, project: Project | None, *, deletes_data: bool = False) -> None:
    """Warn if the last deploy came from elsewhere, and tell the session where this one comes from.

    Raises:
        UserError: when that may have been another project.
        StatusError: the API refuses.
    """
    if project is None:
        return
    own, folder = await asyncio.to_thread(checkout.origin_of, project.folder), project.folder
    is_deploy, session.origin = session.command.verb == "up", own
    last = next((each for each in reversed(session.lock.journal.deploys) if each.origin is not None), None)
    if last is None or not await asyncio.to_thread(checkout.is_elsewhere, folder, own, last):
        return
    fact = f"{project.name} was last deployed from {last.origin}, by {last.user}"
    foreign = _foreign_services(project, images_of(await session.client.labelled(*WORKLOADS)))
    # Two blogs may have the same images, but each has a repository of its own.
    theirs = last.origin.remotes if last.origin else ()
    reasons = {
        f"this file does not have its {several(foreign)}": bool(foreign),
        "this is another repository": bool(own.remotes and theirs) and set(own.remotes).isdisjoint(theirs),
        "this would delete its volumes": deletes_data,
    }
    if (reason := next(filter(reasons.get, reasons), "")) and not project.is_named_by_user:
        other = argument(naming.label(f"{folder.parent.name}-{project.name}"))
        # The hint names only the option. A complete command would have to repeat all others, and without its `-f` it
        # might deploy a developer's file.
        raise UserError(
            f"nothing was changed: {fact}, and {reason}",
            f"if this is another project, give it a name of its own: add `-p {other}` before the verb, or `name:` to "
            f"its file. If it is the same, add `-p {argument(project.name)}` this once",
        )
    session.line(warning(f"{fact}. These files now count as that project" if is_deploy else fact))


def _foreign_services(project: Project, running: Mapping[str, str]) -> list[str]:
    """Return the running services that the file lacks, or for which it names quite another image. Pure.

    Return none if the file looks like a later release of the same project: it has most of the running services, or it
    only lacks some.
    """
    written = {naming.label(name): each for name, each in project.services.items()}
    known = written.keys() | set(map(naming.label, project.inactive))

    def is_foreign(service: str, image: str) -> bool:
        own = written.get(service, {})
        has_other_image = own.get("image") and not own.get("build") and _program(str(own["image"])) != _program(image)
        return service not in known or bool(has_other_image)

    foreign = [service for service, image in running.items() if is_foreign(service, image)]
    shared = running.keys() - foreign
    return [] if len(shared) > len(foreign) or written.keys() <= shared else foreign


def _program(image: str) -> str:
    """Return an image's name without its registry, its owner and its version."""
    return image.partition("@")[0].rpartition("/")[2].partition(":")[0]
