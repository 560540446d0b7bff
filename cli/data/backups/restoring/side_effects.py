"""Finds the saved objects whose restore would harm what runs in a namespace. Pure.

A restore creates whatever the namespace lacks, and cannot tell a lost object from one that was deleted on purpose. An
open Ingress from the backup would bypass a password that was added since. A database that was renamed since would start
a second time on the same volume. Such objects are not restored unless the user names them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from cli.shared.reachability.gains import find_gains
from cli.shared.reachability.ways import Namespace
from kybern.backups.cluster_state import Stored
from kybern.claims.users import WORKLOAD_KINDS, User, has_ended, users_in
from kybern.document import Document


class SideEffect(NamedTuple):
    """A saved object, and the harm that restoring it would do, as a clause that can follow "because"."""

    stored: Stored
    harm: str


def find(
    saved: Sequence[Stored], missing: Sequence[Stored], live: Collection[Document], restored: Sequence[Document] = ()
) -> list[SideEffect]:
    """Return the `missing` objects that would harm the `live` ones. `saved` has all of the namespace's saved objects.

    An interrupted run of the same command has created the `restored` objects. They are judged as if they were still to
    come, so that the second run withholds the same objects as the first.
    """
    effects = {each.stored.key: each for each in _second_writers(saved, missing, live)}
    coming = [stored for stored in missing if stored.key not in effects]
    # Withholding a restricted Ingress passes its requests to a wider one, so the rest is checked again each time.
    while opening := list(_openings(coming, live, restored)):
        effects |= {each.stored.key: each for each in opening}
        coming = [stored for stored in coming if stored.key not in effects]
    return list(effects.values())


def _second_writers(
    saved: Sequence[Stored], missing: Sequence[Stored], live: Collection[Document]
) -> Iterator[SideEffect]:
    """Yield the missing workloads that would write to a claim beside a live workload.

    A live workload that already wrote to the claim in the backup does not count, because that sharing was intended.
    """
    claims = [each["metadata"]["name"] for each in live if each["kind"] == "PersistentVolumeClaim"]

    def writers(documents: Sequence[Document]) -> list[User]:
        # A stopped workload may start again, but a Job that has ended does not.
        workloads = [each for each in documents if each["kind"] in WORKLOAD_KINDS and not has_ended(each)]
        return [user for user in users_in(workloads, claims) if user.writes]

    known = {(user.claim, user.kind, user.name) for user in writers([stored.document for stored in saved])}
    newcomers = {user.claim: user for user in writers(list(live)) if (user.claim, user.kind, user.name) not in known}
    for stored in missing:
        own = [stored.document] if stored.document["kind"] in WORKLOAD_KINDS else []
        if rival := next((newcomers[user.claim] for user in writers(own) if user.claim in newcomers), None):
            yield SideEffect(stored, f"it would write to the claim {rival.claim} while {rival} does")


def _openings(
    coming: Sequence[Stored], live: Collection[Document], restored: Sequence[Document]
) -> Iterator[SideEffect]:
    """Yield the `coming` objects that would open a workload to clients whom it keeps out today."""
    by_name = {(stored.document["kind"], stored.name): stored for stored in coming}
    added = [*restored, *(stored.document for stored in coming)]
    # Restored workloads count as existing before the restore, so that the restrictions of their remaining Services and
    # sites are the standard against which restored routes are compared.
    before = [*live, *(each for each in added if each["kind"] in WORKLOAD_KINDS)]
    # A workload that runs or still has a Service was not lost completely. Its site may have been deleted on purpose, or
    # may have had restrictions newer than the backup, so any new access to it counts as harm.
    present = {each["metadata"]["name"] for each in live if each["kind"] in WORKLOAD_KINDS}
    present |= Namespace(before).behind_services
    # A gain is a new or wider way for clients to reach a workload, such as through a Service or an Ingress.
    for gain in find_gains(before, [*live, *added]):
        is_harmful = gain.way.workload in present or gain.outdone
        if is_harmful and (stored := by_name.get(gain.way.through)) is not None:
            yield SideEffect(stored, f"{gain.way.workload} would be {gain}")
