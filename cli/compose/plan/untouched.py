"""Plans the check that a failed update has changed no file, which makes an automatic rollback safe.

A new image may migrate data that the old image then cannot read, so a failed update is not rolled back blindly. The
check uses each claim's *fingerprint*, which its node computes from the inodes, sizes and ctimes of the files:

1. `up.py` calls `before_update`, which has the fingerprints taken before any pod is replaced.
2. If the update fails, `verbs/rollback.py` calls `proof_for`, which says which workloads must stop for a comparison.
3. The rollback's plan begins with `Proof.operations`, which stop those workloads and compare the fingerprints.

docs/design/compose-plans.md says why the check is enough.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

import msgspec

from cli.compose import naming
from cli.compose.cluster.objects import ObjectName, images_of, name_of, references, replicas_of, services_of
from cli.compose.cluster.revisions import Revision
from cli.compose.cluster.state import State
from cli.compose.convert.storage.copies import without_attributes
from cli.compose.execute.base import Operation
from cli.compose.execute.fingerprints import RequireUnchanged, TakeFingerprints
from cli.compose.execute.pods import RequireStopped
from cli.compose.observe.observation import Goal
from cli.compose.ownership import Document
from cli.compose.plan import lifecycle
from cli.compose.plan.data_at_risk import within_reach, written_claims
from cli.compose.releases.versions import code_of, other_images, versions_of
from kybern.api.types import Pod


@dataclass(frozen=True)
class Proof:
    """The check that no data has changed: once `to_stop` have stopped, the claims still have these fingerprints."""

    fingerprints: Mapping[str, str]
    to_stop: Sequence[ObjectName]

    def operations(self, state: State) -> Iterator[Operation]:
        """Yield the operations that stop the new pods and compare the fingerprints, before any old image starts."""
        yield from lifecycle.stop_in_order("it could still write", state, self.to_stop, None)
        yield RequireStopped("", "a pod of the new image may still write")
        yield RequireUnchanged("the old image must not get migrated data", self.fingerprints)


def before_update(goal: Goal, updated: set[str]) -> Iterator[Operation]:
    """Yield the operation that takes the claims' fingerprints before an update.

    It is left out if a `run` may have changed the files already, since unchanged fingerprints would then prove nothing.
    """
    if not goal.state.history.current.tried and (claims := _provable_claims(goal, updated, goal.state)):
        yield TakeFingerprints("a failure is undone only if they stay so", claims)


def proof_for(goal: Goal, state: State, pods: Sequence[Pod], before: Mapping[str, str]) -> Proof | None:
    """Return the check that lets a failed update be rolled back, or None if no check could prove the data unchanged.

    `state` and `pods` were read after the failure. `before` has the claims' fingerprints from before the update.
    """
    previous, live = state.history.previous.revision, [pod for pod in pods if not pod.finished]
    if previous is None or any(naming.ONE_OFF in pod.metadata.labels for pod in live):
        return None
    newer = other_images(state.workloads, previous)
    claims = _provable_claims(goal, newer, state)
    # If a tag was pushed again, old pods look like new ones.
    same_names = images_of(state.workloads).items() & images_of(previous.documents).items()
    same_versions = versions_of(state.workloads).items() & versions_of(previous.documents).items()
    pushed_again = {service for service, _ in same_names} - {service for service, _ in same_versions}
    if not claims or not before.keys() >= set(claims) or pushed_again:
        return None
    fingerprints = {claim: before[claim] for claim in claims}
    # The workloads whose new images can reach any data.
    suspects = [
        each for each in state.workloads if within_reach(goal.converted, newer & services_of(each), state).names
    ]
    if all(_has_images(pod, each) for each in suspects for pod in _pods_of(each, live)):
        return Proof(fingerprints, list(map(name_of, suspects)))
    # Some old pods still serve, so the workload must not be stopped. A rollback is then safe only if all old pods are
    # left, because it starts no further pod with the old image.
    if len(suspects) == 1 and _has_all_old_pods(suspects[0], previous, live):
        return Proof(fingerprints, [])
    return None


def _provable_claims(goal: Goal, services: set[str], state: State) -> list[str]:
    """Return the claims that these services can change, or none if fingerprints could miss a change."""
    reach = within_reach(goal.converted, services, state)
    # A service that keeps running, such as a database, may hold a change in memory that its files do not show yet.
    others = (each for each in state.workloads if services.isdisjoint(services_of(each)))
    is_shared = any(written_claims(each, services_of(each), state).intersection(reach.claims) for each in others)
    return [] if reach.unprotected or is_shared else reach.claims


def _has_all_old_pods(workload: Document, previous: Revision, pods: Sequence[Pod]) -> bool:
    old = next((each for each in previous.documents if name_of(each) == name_of(workload)), None)
    if old is None or not (replicas := replicas_of(old)):
        return False
    return sum(pod.ready and _has_images(pod, old) for pod in _pods_of(old, pods)) >= replicas


def _pods_of(workload: Document, pods: Sequence[Pod]) -> list[Pod]:
    return [pod for pod in pods if pod.metadata.labels.get(naming.SERVICE) == name_of(workload)[1] and not pod.deleting]


def _has_images(pod: Pod, workload: Document) -> bool:
    """Return whether a pod runs the images and mounts the code of a workload's manifest."""
    code = {name for names in code_of([workload]).values() for name in names}
    mounted = {without_attributes(name) for _, name in references(msgspec.to_builtins(list(pod.spec.volumes)))}
    running = {(each.name, each.image) for each in pod.spec.containers}
    return code <= mounted and running <= images_of([workload]).items()
