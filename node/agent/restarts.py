"""When a container that has ended is started again.

The first restart is immediate; the back-off then starts at 10 s and doubles up to five minutes. Ten minutes of running
reset it. Each attempt carries its back-off in a label, so it survives a restart of the agent.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from dataclasses import replace
from datetime import datetime, timedelta

from kybern.api.types import Container as ContainerSpec
from kybern.api.types.pods import RestartRule
from node.agent.model import BACKOFF_LABEL, CHANGED, HASH_LABEL, STOPPED_LABEL, PodFacts, is_sidecar, spec_of
from node.runtime.interface import Container, ContainerState

FIRST = 10.0
LONGEST = 300.0
# Running for this long resets the back-off.
FORGIVEN_AFTER = 600.0


def with_stops(seen: Iterable[Container], stopped: Mapping[str, str]) -> tuple[Container, ...]:
    """The same containers; those that the agent stopped, by their ids, say why."""
    return tuple(
        replace(c, labels={**c.labels, STOPPED_LABEL: stopped[c.id]}) if stopped.get(c.id) else c for c in seen
    )


def succeeded(ended: Container) -> bool:
    """Whether a container completed successfully. One that we stopped did not, even if it exited with 0."""
    return ended.exit_code == 0 and not ended.labels.get(STOPPED_LABEL)


def wanted_again(spec: ContainerSpec, ended: Container, policy: str, *, init: bool) -> bool:
    """Whether an exited container should restart; its own policy and rules override the pod's."""
    if init and is_sidecar(spec):
        return True
    if ended.labels.get(STOPPED_LABEL) == CHANGED:
        return True
    failed = not succeeded(ended)
    if init and not failed:
        return False
    if any(_applies(rule, ended.exit_code) for rule in spec.restart_policy_rules):
        return True
    policy = spec.restart_policy or policy
    if init:
        return policy != "Never"
    return policy == "Always" or (policy == "OnFailure" and failed)


def with_restart_of_all(facts: PodFacts) -> PodFacts:
    """The same facts, with `restarted_by` filled in."""
    causes = [c for c in facts.containers if _restarts_all(spec_of(facts.pod, c.name), c)]
    return replace(facts, restarted_by=max(causes, key=lambda c: c.finished_at or c.created_at)) if causes else facts


def _restarts_all(spec: ContainerSpec | None, ended: Container) -> bool:
    # What was killed for such a restart does not cause another one.
    if spec is None or ended.state is not ContainerState.EXITED or ended.labels.get(STOPPED_LABEL) == CHANGED:
        return False
    first = next((rule for rule in spec.restart_policy_rules if _applies(rule, ended.exit_code)), None)
    return first is not None and first.action == "RestartAllContainers"


def _applies(rule: RestartRule, code: int | None) -> bool:
    codes = rule.exit_codes
    return codes is not None and (code in codes.values) == (codes.operator == "In")


def wait_after(ended: Container) -> float:
    """Seconds between the end of this attempt and the next one."""
    if ended.labels.get(STOPPED_LABEL) == CHANGED:
        return 0.0
    if (
        ended.started_at
        and ended.finished_at
        and (ended.finished_at - ended.started_at).total_seconds() >= FORGIVEN_AFTER
    ):
        return 0.0
    try:
        return min(LONGEST, max(0.0, float(ended.labels.get(BACKOFF_LABEL, "0"))))
    except ValueError:
        return 0.0


def restart_at(ended: Container) -> datetime:
    """When the next attempt may start."""
    return (ended.finished_at or ended.created_at) + timedelta(seconds=wait_after(ended))


def next_wait(ended: Container | None) -> float:
    """What the attempt after `ended` carries as its own wait; 0 for the first attempt of all."""
    if ended is None:
        return 0.0
    wait = wait_after(ended)
    return min(LONGEST, wait * 2) if wait else FIRST


def wait_of_attempt(attempt: int) -> float:
    """The back-off of an attempt whose label is lost, assuming that all earlier ones crashed immediately."""
    return 0.0 if attempt <= 0 else min(LONGEST, FIRST * 2.0 ** min(attempt - 1, 16))


def spec_hash(spec: ContainerSpec) -> str:
    """Hash of what can be changed in a running pod and needs a new container: the image."""
    return hashlib.sha256(f"{spec.name}\0{spec.image}".encode()).hexdigest()[:16]


def has_changed(spec: ContainerSpec, running: Container) -> bool:
    """Whether the container was made from another image than the pod wants now."""
    made_from = running.labels.get(HASH_LABEL)
    return made_from is not None and made_from != spec_hash(spec)
