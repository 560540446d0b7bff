"""Chooses the user who owns files from a Mac once they are in a claim. `convert/storage/mac_owners.py` has the rule."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from pathlib import Path

from cli.compose.cluster.objects import ProjectClient, containers_of
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.storage.mac_owners import Handover, is_from_a_mac
from cli.compose.images import inspection
from cli.compose.ownership import Document
from cli.shared.reporting import warning


async def for_claim(
    client: ProjectClient, converted: ConvertedProject, claim: str, source: Path, report: Callable[[str], object]
) -> Handover | None:
    """Return how the owners and modes of `source` change when it is copied into a claim, or None if they do not.

    Raises:
        UserError, StatusError: when a node cannot get a service's image.
    """
    if not is_from_a_mac(status := await asyncio.to_thread(source.stat)):
        return None
    writers, readers = list[int](), list[int]()
    for workload, container, writes in _mounts_of(converted, claim):
        if (user := await inspection.user_of(client, workload, container)) is None:
            text = f"no node tells which user {container['name']} runs as, so it may be unable to use {source}"
            report(warning(f"{text}. The copy belongs to the user {status.st_uid} unless `user:` has a number"))
        elif user or not _may_override_modes(container):
            (writers if writes else readers).append(user)
    # A container that runs as an unrestricted root can use files of any owner. If it drops to another user, its image
    # usually changes the folders' owner first.
    if not (users := list(dict.fromkeys((*writers, *readers)))):
        return None
    if len(users) > 1:
        report(warning(f"the user {users[0]} gets the private files of {source}, so {users[1]} cannot use those"))
    return Handover(status.st_uid, users[0], is_shared=len(set(writers)) > 1)


def _may_override_modes(container: Document) -> bool:
    """Return whether root in a container may write to other users' files. After `cap_drop: [ALL]`, it may not."""
    capabilities = container.get("securityContext", {}).get("capabilities", {})
    needed = {"ALL", "DAC_OVERRIDE"}
    return needed.isdisjoint(capabilities.get("drop", ())) or not needed.isdisjoint(capabilities.get("add", ()))


def _mounts_of(converted: ConvertedProject, claim: str) -> Iterator[tuple[Document, Document, bool]]:
    """Yield the workload and the container of each mount of a claim, and whether the container may write there."""
    for workload in (each.document for each in converted.workloads):
        volumes = workload["spec"]["template"]["spec"].get("volumes", ())
        names = {each["name"] for each in volumes if each.get("persistentVolumeClaim", {}).get("claimName") == claim}
        for container in containers_of(workload):
            if mounts := [mount for mount in container.get("volumeMounts", ()) if mount["name"] in names]:
                yield workload, container, not all(mount.get("readOnly") for mount in mounts)
