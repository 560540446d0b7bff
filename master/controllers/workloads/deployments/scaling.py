"""Computes the next sizes of a Deployment's ReplicaSets, one step at a time. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from math import ceil, floor

from kybern.api.records.compose import like_docker
from kybern.api.types import Deployment, ReplicaSet
from kybern.api.types.apps import RollingUpdate
from master.controllers.workloads.deployments.revisions import DESIRED, MAX, Rollout, age_order, size_annotations

Sizes = tuple[tuple[ReplicaSet, int], ...]

RECREATE = "Recreate"
_DEFAULT_SHARE = "25%"


@dataclass(frozen=True, slots=True)
class Bounds:
    """maxSurge and maxUnavailable, in pods."""

    surge: int
    unavailable: int


@dataclass(frozen=True, slots=True)
class Step:
    """The next action: create the current template's ReplicaSet at this size, or resize existing ones."""

    create: int | None = None
    scale: Sizes = ()


def bounds(deployment: Deployment) -> Bounds:
    """Resolve the bounds. If both are zero, allow one unavailable pod so that the rollout can progress."""
    if deployment.spec.strategy.type == RECREATE:
        return Bounds(0, 0)
    rolling = deployment.spec.strategy.rolling_update or RollingUpdate()
    desired = deployment.spec.replicas
    surge = share(rolling.max_surge, desired, up=True)
    unavailable = share(rolling.max_unavailable, desired, up=False)
    if surge == 0 and unavailable == 0:
        unavailable = 1
    return Bounds(surge, min(unavailable, desired))


def share(value: int | str | None, of: int, *, up: bool) -> int:
    """A count, or a percentage of one rounded up or down; a quarter when it is not stated."""
    value = _DEFAULT_SHARE if value is None else value
    if isinstance(value, int):
        return max(value, 0)
    try:
        share = int(value.removesuffix("%")) * of / 100
    except ValueError:
        return 0
    return max(ceil(share) if up else floor(share), 0)


def plan(current: Rollout, *, old_pods: bool) -> Step:
    """The next step. `old_pods`: whether pods of old ReplicaSets exist that have not ended (for Recreate)."""
    deployment = current.deployment
    if deployment.spec.paused or resized(current):
        return Step(scale=spread(current))
    if deployment.spec.strategy.type == RECREATE:
        return _recreate(current, old_pods=old_pods)
    if current.new is None:
        return Step(create=_room_for_new(current, 0))
    desired = new_size(current, current.new)
    if desired != current.new.spec.replicas:
        return Step(scale=((current.new, desired),))
    return Step(scale=shrink_old(current))


def _recreate(current: Rollout, *, old_pods: bool) -> Step:
    down = tuple((s, 0) for s in current.old if s.spec.replicas > 0)
    if down or old_pods or any(s.status.replicas or not _observed(s) for s in current.old):
        return Step(scale=down)
    desired = current.deployment.spec.replicas
    if current.new is None:
        return Step(create=desired)
    return Step(scale=((current.new, desired),) if current.new.spec.replicas != desired else ())


def new_size(current: Rollout, new: ReplicaSet) -> int:
    """The size of the current template's ReplicaSet: as many as fit under the surge, at most the wanted count."""
    if new.spec.replicas >= current.deployment.spec.replicas:
        return current.deployment.spec.replicas
    return _room_for_new(current, new.spec.replicas)


def _room_for_new(current: Rollout, present: int) -> int:
    desired = current.deployment.spec.replicas
    # Shrinking a set frees room only once its pods are deleted, which its status shows.
    if not all(map(_observed, current.old)):
        return present
    taken = present + sum(max(s.spec.replicas, s.status.replicas) for s in current.old)
    return present + max(min(desired + bounds(current.deployment).surge - taken, desired - present), 0)


def _observed(replica_set: ReplicaSet) -> bool:
    return replica_set.status.observed_generation >= replica_set.metadata.generation


def shrink_old(current: Rollout) -> Sizes:
    """Scale down old ReplicaSets: unavailable pods first, then any above the minimum availability."""
    min_available = current.deployment.spec.replicas - bounds(current.deployment).unavailable
    new_missing = 0 if current.new is None else current.new.spec.replicas - available(current.new)
    spare = sum(s.spec.replicas for s in current.all) - min_available - new_missing
    sizes = {s.name: s.spec.replicas for s in current.old}
    if like_docker.ANNOTATION in ((current.deployment.spec.template.get("metadata") or {}).get("annotations") or ()):
        # A Compose service's port leads to all of its pods if none is healthy, so an old one that is not would answer
        # beside the new release for ever.
        sizes = {s.name: min(s.spec.replicas, s.status.ready_replicas) for s in current.old}
        spare -= sum(s.spec.replicas - sizes[s.name] for s in current.old)
    for old in current.old:
        dead = max(min(sizes[old.name] - available(old), spare), 0)
        sizes[old.name] -= dead
        spare -= dead
    # Unavailable pods are dealt with; only available ones above the minimum can still go.
    for old in current.old:
        given_up = max(min(sizes[old.name], spare), 0)
        sizes[old.name] -= given_up
        spare -= given_up
    return tuple((s, sizes[s.name]) for s in current.old if sizes[s.name] != s.spec.replicas)


def available(replica_set: ReplicaSet) -> int:
    """Available pods, capped at the desired size: the status may predate a scale-down."""
    return min(replica_set.status.available_replicas, replica_set.spec.replicas)


def resized(current: Rollout) -> bool:
    """Whether the Deployment's count changed since its ReplicaSets were scaled."""
    desired = str(current.deployment.spec.replicas)
    return any(s.metadata.annotations.get(DESIRED, desired) != desired for s in current.active)


def spread(current: Rollout) -> Sizes:
    """Sizes after the Deployment is scaled; during a rollout the change is shared proportionally.

    Includes sets that keep their size but need new size annotations.
    """
    desired = current.deployment.spec.replicas
    active = current.active
    if not active and not desired:
        return ()
    if len(active) <= 1:
        only = active[0] if active else current.new or (current.old[-1] if current.old else None)
        return _noted(current, ((only, desired),) if only is not None else ())
    new = current.new
    if new is not None and _saturated(new, desired):
        return tuple((s, 0) for s in current.old if s.spec.replicas > 0)
    if current.deployment.spec.strategy.type == RECREATE:
        return _noted(current, tuple((s, s.spec.replicas) for s in active))
    return _noted(current, _proportional(current, active))


def _saturated(new: ReplicaSet, desired: int) -> bool:
    annotated = new.metadata.annotations.get(DESIRED)
    return new.spec.replicas == desired and annotated == str(desired) and new.status.available_replicas == desired


def _proportional(current: Rollout, active: Sequence[ReplicaSet]) -> Sizes:
    desired = current.deployment.spec.replicas
    allowed = desired + bounds(current.deployment).surge if desired > 0 else 0
    change = allowed - sum(s.spec.replicas for s in active)
    if change == 0:
        return tuple((s, s.spec.replicas) for s in active)
    # The largest set goes first and absorbs the rounding remainder. On a tie, the newer grows and the older shrinks.
    by_age = sorted(active, key=age_order, reverse=change > 0)
    ordered = sorted(by_age, key=lambda s: -s.spec.replicas)
    sizes, assigned = [], 0
    for member in ordered:
        left = change - assigned
        share = _share(current, member, allowed)
        # Never move against the overall direction, or by more than remains.
        share = max(min(share, left), 0) if change > 0 else min(max(share, left), 0)
        sizes.append(member.spec.replicas + share)
        assigned += share
    for at, size in enumerate(sizes):
        sizes[at] = max(size + change - assigned, 0)
        assigned += sizes[at] - size
    return tuple(zip(ordered, sizes, strict=True))


def _share(current: Rollout, member: ReplicaSet, allowed: int) -> int:
    """By how much a set changes when the whole becomes `allowed`."""
    if current.deployment.spec.replicas == 0:
        return -member.spec.replicas
    try:
        before = int(member.metadata.annotations.get(MAX, ""))
    except ValueError:
        before = current.deployment.status.replicas
    if before <= 0:
        return 0
    # Half up, on integers.
    return (2 * member.spec.replicas * allowed + before) // (2 * before) - member.spec.replicas


def _noted(current: Rollout, sizes: Sizes) -> Sizes:
    notes = size_annotations(current.deployment.spec.replicas, bounds(current.deployment).surge).items()
    return tuple(
        (s, size) for s, size in sizes if size != s.spec.replicas or not notes <= s.metadata.annotations.items()
    )
