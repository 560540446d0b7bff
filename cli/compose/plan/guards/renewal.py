"""Decides which claims `up --renew-anon-volumes` deletes, and which workloads must be deleted first. Pure."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from cli.compose.cluster.objects import CLAIM, CRON_JOB, ObjectName, name_of
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service import anonymous
from cli.compose.notes import Note, Weight
from kybern.claims.users import User, users_in
from kybern.claims.whereabouts import Facts, locate


@dataclass(frozen=True)
class Renewal:
    """The claims that are deleted and created empty, and the workloads and CronJobs that are deleted before them."""

    claims: Sequence[ObjectName] = ()
    users: Sequence[ObjectName] = ()
    notes: Sequence[Note] = ()


def plan(converted: ConvertedProject, services: Collection[str], facts: Facts) -> Renewal:
    """Plan new anonymous volumes for the services with these DNS labels. Any other user of one blocks the deploy."""
    manifests = {name_of(document) for document in converted.manifests()}
    workloads = [workload.document for workload in converted.workloads]
    claims: list[ObjectName] = []
    users: set[ObjectName] = set()
    notes = []
    for mount in users_in(workloads, (name for kind, name in manifests if kind == CLAIM)):
        is_chosen = mount.container in services and anonymous.is_own(mount.container, mount.claim, converted.names)
        found = locate(facts, mount.claim)
        if not is_chosen or found.claim is None or (CLAIM, mount.claim) not in manifests:
            continue
        claims.append((CLAIM, mount.claim))
        text = f"{mount.path} gets a new volume, and the volume {mount.claim} is deleted with its files"
        notes.append(Note(mount.container, "volumes", text, Weight.DATA))
        for user in found.users:
            is_renewed = user.project == converted.project and user.container in services
            if is_renewed and (user.kind, user.name) in manifests:
                users.add((user.kind, user.name))
            elif _needs_it(user):
                text = f"{mount.path} cannot get a new volume while {user} uses {mount.claim}"
                way_out = "Name its service in the command too, wait until it has ended, or delete it"
                notes.append(Note(mount.container, "volumes", f"{text}. {way_out}", Weight.BLOCKS))
    # CronJobs are deleted first, so that no task starts while its service is gone.
    return Renewal(claims, sorted(users, key=lambda name: (name[0] != CRON_JOB, name)), notes)


def _needs_it(user: User) -> bool:
    has_ended = user.kind == "Job" and not user.pods
    return not has_ended and not user.leaving
