"""Reports webhooks and policies that failed, and let a write pass unchecked because their failurePolicy is Ignore."""

from __future__ import annotations

from functools import partial

from kybern.api.kinds.admissionregistration import (
    MUTATING_POLICIES,
    MUTATING_WEBHOOKS,
    VALIDATING_POLICIES,
    VALIDATING_WEBHOOKS,
)
from kybern.api.reporting import brief
from kybern.api.resources import Resource
from kybern.findings import Ref
from kybern.problems import problems
from master.explain import webhooks
from master.storage.entry import Entry
from master.storage.lookup import Lookup
from master.webhooks import FINDING_TTL


def report(resource: Resource, name: str, what: str, why: str) -> None:
    """`what` is the webhook or policy, and `name` the object that configures it."""
    problems().report(webhooks.skipped(Ref(resource.kind, name), what, brief(why)), ttl=FINDING_TTL)


def resolve(resource: Resource, name: str) -> None:
    """It works again."""
    problems().resolve(webhooks.SKIPPED, Ref(resource.kind, name))


def resolve_on_change(lookup: Lookup) -> None:
    """Let an edit or a deletion end the finding."""

    def changed(resource: Resource, old: Entry | None, _: Entry | None) -> None:
        if old is not None:
            resolve(resource, old.name)

    for resource in (MUTATING_POLICIES, MUTATING_WEBHOOKS, VALIDATING_POLICIES, VALIDATING_WEBHOOKS):
        lookup.follow(resource, partial(changed, resource))
