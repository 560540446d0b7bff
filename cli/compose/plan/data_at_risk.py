"""Finds the services that a deploy gives other images, and the data that those services can change. Pure.

A new image may migrate or damage data. So `up.py` asks which services are updated, and the claims within their reach
are backed up first. After a failed update, the same claims decide whether an automatic rollback is safe.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field

import msgspec

from cli.compose.cluster.objects import CLAIM, services_of
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.draft.draft import Draft
from cli.compose.mounted import COPY_PREFIX
from cli.compose.ownership import Document
from cli.compose.plan.guards.claim_changes import written_folders
from cli.compose.releases.versions import (
    code_of,
    versions_of,
)
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.kinds.core.volumes import PROVISIONER, STORAGE_PROVISIONER
from kybern.api.records import replication
from kybern.api.records.backups import volume_backups
from kybern.claims.users import users_in
from kybern.config.rules.volume_backup import NEVER


@dataclass
class Reach:
    """The data that some services can change: their own volumes, and those of all services that they depend on.

    An application's new image may migrate the database that it depends on, although it does not mount its volume.
    """

    # The claims that can be backed up.
    claims: list[str] = field(default_factory=list)
    # The claims and node folders that cannot be backed up, each with the reason.
    unprotected: dict[str, str] = field(default_factory=dict)

    @property
    def names(self) -> list[str]:
        """The names of all of these claims and folders, sorted."""
        return sorted({*self.claims, *self.unprotected})


def within_reach(converted: ConvertedProject, services: Collection[str], state: State) -> Reach:
    """Return the claims and node folders that these services, and all that they depend on, can write to."""
    reached, claims, reach = set(services), set[str](), Reach()
    # Workloads are sorted with dependencies first, so one backward pass also finds the indirect dependencies.
    for workload in reversed(converted.workloads):
        if reached.isdisjoint(services_of(workload.document)):
            continue
        # Services with `network_mode: service:NAME` are in one workload, and count as depending on each other.
        reached.update(workload.after, services_of(workload.document))
        claims |= written_claims(workload.document, reached, state)
        for _, folder in written_folders(workload.document):
            reach.unprotected[folder] = "it is a folder of a node"
    for claim in sorted(claims):
        if why := _why_left_out(msgspec.convert(state.claims[claim], StorageObject), converted):
            reach.unprotected[claim] = why
        else:
            reach.claims.append(claim)
    return reach


def written_claims(workload: Document, services: Collection[str], state: State) -> set[str]:
    """Return the bound claims that these services of a workload mount writable, except copies of mounted files."""
    claims = set()
    for user in users_in([workload], state.claims):
        if user.writes and user.container in services and not user.claim.startswith(COPY_PREFIX):
            claims.add(user.claim)
    return {claim for claim in claims & state.claims.keys() if state.claims[claim]["spec"].get("volumeName")}


def _why_left_out(claim: StorageObject, converted: ConvertedProject) -> str:
    annotations = claim.metadata.annotations
    if (CLAIM, claim.name) in converted.external:
        return "it is external, and others may write to it"
    if annotations.get(volume_backups.SCHEDULE) == NEVER:
        return f"its annotation {volume_backups.SCHEDULE} is {NEVER}"
    is_built_in = claim.spec.get("storageClassName") in ("local", "replicated")
    if not is_built_in and annotations.get(STORAGE_PROVISIONER) not in (PROVISIONER, replication.PROVISIONER):
        return "its storage class is not one that Kybern backs up"
    return ""


def updated_services(draft: Draft, converted: ConvertedProject) -> set[str]:
    """Return the services that get another image or other mounted code than they have, or had before `down`."""
    state, exact = draft.state, draft.pins.exact
    before = state.record.last_images | versions_of(state.workloads)
    covered = draft.scope.covered(converted)
    # The file's image for each active service. Only `predecessors` reads it, and only for a service that is new.
    asked = versions_of(draft.asked()) if before and versions_of(covered).keys() - before.keys() else {}
    orphans = [(w, name) for w in state.workloads for name in services_of(w) - converted.services]

    def predecessors(workload: Document, name: str) -> set[str]:
        """Return the services with whose last image a new service's image is compared.

        Those are its name before a `--rename`, a removed service that wrote to the same claim, and any service that the
        file gives the same image, as an application has with its migration task.
        """
        claims = written_claims(workload, [name], state)
        return {
            *(old for old, new in draft.settings.mounted.renamed.items() if new == name),
            *(old for each, old in orphans if claims & written_claims(each, [old], state)),
            *(other for other, image in asked.items() if image == asked.get(name)),
        }

    renamed = draft.settings.mounted.renamed
    code_before = {
        renamed.get(name, name): code
        for name, code in code_of([*state.history.current.workloads, *state.workloads]).items()
    }
    with_new_code = {name for name, code in code_of(covered).items() if code_before.get(name, code) != code}
    return with_new_code | {
        name
        for workload in covered
        for name, image in versions_of([workload]).items()
        for old in ({name} if name in before else predecessors(workload, name) & before.keys())
        if _identity(exact(old, before[old])) != _identity(exact(old, image))
    }


def _identity(image: str) -> str:
    """Return what identifies an image. For a built one that is only the digest, because its name is its service's."""
    return image.partition("@")[2] if image.startswith("localhost/") and "@" in image else image


def find_new_images(draft: Draft, converted: ConvertedProject) -> dict[str, str]:
    """Return the images of added services that the project has never run, and that can change its data, by service.

    A project's first deploy has none.
    """
    state = draft.state
    before = state.record.last_images | versions_of(state.workloads)
    known = {_identity(image).partition("@")[0] for image in before.values()}
    found = {}
    for service, image in versions_of(draft.scope.covered(converted)).items():
        is_new = service not in before and _identity(image).partition("@")[0] not in known
        if before and is_new and within_reach(converted, [service], state).names:
            found[service] = image
    return found
