"""Prepares the way back from an update: the exact images that it replaces, and backups of the data that they had."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from enum import StrEnum

import msgspec

from kybern.admin.compose import inspected
from kybern.admin.compose.applying import data_backups
from kybern.admin.compose.applying.data_backups import BackupFailedError, Report
from kybern.admin.compose.cluster import stopping
from kybern.admin.compose.cluster.history import Backups, History, Revision
from kybern.admin.compose.cluster.objects import ProjectClient, name_of
from kybern.admin.compose.cluster.rollout import Rollout, RolloutError
from kybern.admin.compose.cluster.state import State
from kybern.admin.compose.converting import ConvertedProject
from kybern.admin.compose.drafting import keeping
from kybern.admin.compose.drafting.draft import Draft
from kybern.admin.compose.images import pinning, registry_images
from kybern.admin.compose.images.registry_images import Pins
from kybern.admin.compose.ownership import Document
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.backups.volume_backups import NO_DESTINATION
from kybern.errors import UserError
from kybern.formatting import several

# A service that keeps crashing is ready now and then, so one look does not show that it works.
_PROBATION_SECONDS = 5.0


class Backup(StrEnum):
    """Whether an update needs its backups. None does if the cluster has no destination for them."""

    REQUIRED = "required"
    TRIED = "tried"
    SKIPPED = "skipped"


def versions_of(workloads: Iterable[Document]) -> dict[str, str]:
    """By service, its image, with the digest of one that the user has pushed. Pure."""
    workloads = list(workloads)
    pushed = pinning.annotated_digests(workloads)
    images = registry_images.images_of(workloads)
    return {service: f"{image}@{pushed[image]}" if image in pushed else image for service, image in images.items()}


def updated_services(draft: Draft, converted: ConvertedProject) -> set[str]:
    """The services that get another image than they have, or last had. Pure."""
    state, exact = draft.state, draft.pins.exact
    before = state.record.last_images | versions_of(state.workloads)
    covered = [each.document for each in converted.workloads if draft.scope.covers(each.document)]
    asked = versions_of(draft.asked()) if before and versions_of(covered).keys() - before.keys() else {}
    orphans = [(w, name) for w in state.workloads for name in keeping.services_of(w) - converted.services]

    def predecessors(workload: Document, name: str) -> set[str]:
        """The services whose place a new one takes, or whose next image it is the first to run."""
        claims = data_backups.written_claims(workload, [name], state)
        return {
            *(old for old, new in draft.settings.mounted.renamed.items() if new == name),
            *(old for each, old in orphans if claims & data_backups.written_claims(each, [old], state)),
            *(other for other, image in asked.items() if image == asked.get(name)),
        }

    return {
        name
        for workload in covered
        for name, image in versions_of([workload]).items()
        for old in ({name} if name in before else predecessors(workload, name) & before.keys())
        if _identity(exact(old, before[old])) != _identity(exact(old, image))
    }


def _identity(image: str) -> str:
    """A built image is named after its service, so only its digest says whether it is the same."""
    return image.partition("@")[2] if image.startswith("localhost/") and "@" in image else image


def other_images(workloads: Iterable[Document], revision: Revision) -> set[str]:
    """The services of these workloads whose images are not those of a revision. Pure."""
    earlier = versions_of(workload.document for workload in revision.workloads)
    return {service for service, image in versions_of(workloads).items() if earlier.get(service) != image}


def claims_to_back_up(draft: Draft, converted: ConvertedProject) -> dict[str, str]:
    """The claims that an update puts at risk, each with the reason why it is not backed up, if there is one. Pure."""
    claims = data_backups.within_reach(converted, updated_services(draft, converted), draft.state)
    return {claim: data_backups.why_left_out(draft.state.claims[claim], converted) for claim in sorted(claims)}


async def confirm_late_success(client: ProjectClient, state: State, history: History) -> None:
    """Record the last apply as a success if its services have become healthy after its command ended.

    Call before they are changed or stopped. Otherwise the next way back would skip that apply, and give up all that
    was written under it. Raises StatusError.
    """
    if (revision := history.unfinished) is None:
        return
    documents = [workload.document for workload in revision.workloads]
    for document in documents:
        present = state.owned.get(name_of(document))
        if present is None or other_images([present], revision):
            return
        if stopping.is_stopped(present) and not stopping.is_stopped(document):
            return
    try:
        await Rollout(client, 0, lambda _: None).wait(list(map(name_of, documents)), steady_for=_PROBATION_SECONDS)
        await history.succeed()
    except RolloutError:
        return
    except StatusError as error:
        # A role for stopping services need not cover the history.
        if error.reason != Reason.FORBIDDEN:
            raise


class WayBack:
    """Notes in the history what a rollback needs. Methods raise StatusError."""

    def __init__(self, client: ProjectClient, history: History, timeout: float, report: Report) -> None:
        self._client = client
        self._history = history
        self._timeout = timeout
        self._report = report

    async def prepare(self, draft: Draft, converted: ConvertedProject, backup: Backup, *, is_new: bool) -> None:
        """Call before an apply changes anything. It `is_new` unless it repeats or amends the last one.

        Raises:
            BackupFailedError: when a required backup fails.
        """
        history, updated = self._history, updated_services(draft, converted)
        base, of_current = history.base, history.has_succeeded
        noted = history.backups(of_current=of_current)
        # Once a newer image may have run, a new backup would not have the data of the base.
        last = [each.document for each in history.current.workloads] if history.is_down and history.current else []
        has_run = not of_current and base is not None and bool(other_images([*last, *draft.state.workloads], base))
        kept = noted.claims if has_run or noted.phase == "used" else {}
        # Services go on writing after a `run` or a failed apply, perhaps for weeks, so each update gets a backup.
        done = kept if draft.scope.idle and noted.phase == "used" else ()
        wanted = {claim for claim, why in claims_to_back_up(draft, converted).items() if not why}
        if backup is Backup.REQUIRED and has_run and wanted <= kept.keys():
            # The hooks of a broken service fail, and that must not hold up its repair.
            backup = Backup.TRIED
        made = {} if backup is Backup.SKIPPED else await self._back_up(draft, converted, done, backup)
        if older := sorted(made.keys() & kept.keys()):
            event = "the last update, which has not succeeded" if has_run else "`run` first had a new image"
            self._report(f"--rollback --with-data takes {several(older)} back to before {event}.")
        made = {claim: each for claim, each in made.items() if claim not in kept}
        await data_backups.spare(self._client, made)
        if updated or is_new:
            is_used = bool(updated & draft.scope.idle) or noted.phase == "used"
            exact = _exactly(base, self._client, draft.pins, _at_risk(draft, converted, updated)) if base else None
            await history.note(Backups(kept | made, "used" if is_used else ""), of_current=of_current, revision=exact)
        if (earlier := history.backups(of_current=False)).phase == "restored":
            await history.note(Backups(earlier.claims), of_current=False)

    async def restore(self, state: State, revision: Revision, *, of_current: bool, dry_run: bool) -> None:
        """Give the claims the data that a revision had.

        Raises:
            UserError: when it has no backups, or a step fails.
        """
        client, noted = self._client, self._history.backups(of_current=of_current)
        if not noted.claims:
            raise UserError(
                "nothing was changed, because no backup was made when the last apply replaced the one before it",
                f"--rollback alone leaves the data as it is. See `kybern backup volume list -n {client.namespace}`",
            )
        newer = other_images(state.workloads, revision)
        workloads = [
            w for w in state.workloads if newer & keeping.services_of(w) or data_backups.mounts(w, noted.claims)
        ]
        is_quiet = all(
            stopping.is_stopped(w) or stopping.has_ended(w) for w in workloads if newer & keeping.services_of(w)
        )
        # The earlier images may have written since, and a repeated command must not give that up.
        if noted.phase == "restored" and is_quiet:
            self._report(f"The data in {several(sorted(noted.claims))} has been restored already, and stays as it is.")
            return
        backups = await data_backups.find(client, noted.claims, self._report)
        await data_backups.check_others(client, noted.claims, self._report)
        if dry_run:
            return
        await data_backups.stop(client, state, workloads, self._report)
        await data_backups.restore(client, backups, self._timeout, self._report)
        await self._history.note(Backups(noted.claims, "restored"), of_current=of_current)

    async def _back_up(
        self, draft: Draft, converted: ConvertedProject, done: Collection[str], backup: Backup
    ) -> dict[str, str]:
        claims = {claim: why for claim, why in claims_to_back_up(draft, converted).items() if claim not in done}
        updated, state = updated_services(draft, converted), draft.state
        own = {c for each in converted.workloads for c in data_backups.written_claims(each.document, updated, state)}
        for claim in (claim for claim, why in claims.items() if why and claim in own):
            self._report(f"warning: the volume {claim} is not backed up before the update: {claims[claim]}")
        wanted = [claim for claim, why in claims.items() if not why]
        try:
            return await data_backups.back_up(self._client, wanted, self._timeout, self._report)
        except BackupFailedError as error:
            if backup is Backup.REQUIRED and not error.is_impossible:
                raise
            cause = error.cause
        except StatusError as error:
            if backup is Backup.REQUIRED:
                raise BackupFailedError(several(wanted), error.message) from error
            cause = error.message
        # Most updates of a service without volumes leave the data of the others alone.
        if own or not cause.startswith(NO_DESTINATION):
            self._report(f"warning: the data in {several(wanted)} cannot go back to before this update: {cause}")
        return {}


def _at_risk(draft: Draft, converted: ConvertedProject, updated: Collection[str]) -> Collection[str]:
    """The services whose previous images need digests. `kybern apply` gives none to a tag that it only replaces."""
    if draft.pins.is_pinning:
        return updated
    images = registry_images.images_of(each.document for each in converted.workloads)
    return [name for name in updated if images[name].partition("@")[0] == draft.pins.named.get(name)]


def _exactly(revision: Revision, client: ProjectClient, pins: Pins, updated: Collection[str]) -> Revision:
    """The revision with digests for the tags that are about to be replaced. A tag may have moved on the nodes too."""
    documents = [workload.document for workload in revision.workloads]
    images = registry_images.images_of(documents)
    exact = {service: pins.exact(service, image) for service, image in images.items() if service in updated}
    known = pins.carried_over(inspected.recorded(documents), exact)
    project = ConvertedProject(client.project, client.namespace, [], revision.workloads, ())
    return msgspec.structs.replace(revision, workloads=list(registry_images.pinned(project, exact, known).workloads))


def pins_of(revision: Revision) -> dict[str, str]:
    """What the record says about tags after a rollback to a revision, so that the next apply does not undo it. Pure."""
    images = registry_images.images_of(workload.document for workload in revision.workloads).values()
    pins = {image.partition("@")[0]: image for image in images if "@" in image and not image.startswith("localhost/")}
    return {tag: pin for tag, pin in revision.record.images.items() if tag not in images} | pins
