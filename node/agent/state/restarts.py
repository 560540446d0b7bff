"""When a container that has ended is started again.

The first restart is immediate; the back-off then starts at 10 s and doubles up to five minutes. Ten minutes of running
reset it. Each attempt carries its back-off in a label, so it survives a restart of the agent.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from datetime import datetime, timedelta

from kybern.api.records.compose.restart_requests import RESTARTED
from kybern.api.types import Container as ContainerSpec
from kybern.api.types.pods import RestartRule
from kybern.backoff import delay
from node.agent.state.model import (
    BACKOFF_LABEL,
    HASH_LABEL,
    STOPPED_LABEL,
    STOPPED_ON_REQUEST,
    PodFacts,
    is_sidecar,
    is_wanted_again,
    round_of,
    spec_of,
)
from node.runtime.interface import Container, ContainerState

INITIAL_BACKOFF = 10.0
MAX_BACKOFF = 300.0
# Running for this long resets the back-off.
BACKOFF_RESET_AFTER = 600.0
_MAX_CLOCK_LEAD = timedelta(seconds=5)
_SIGKILL_EXIT = 137
_SIGNAL_EXITS = range(129, 160)


def with_stop_reasons(containers: Iterable[Container], stopped: Mapping[str, str]) -> tuple[Container, ...]:
    """The same containers; those that the agent stopped, by their ids, say why.

    Containers inherit their image's labels, with which an image could have itself restarted without back-off.
    """
    return tuple(
        replace(c, labels={**c.labels, STOPPED_LABEL: stopped.get(c.id, "")})
        if stopped.get(c.id) or STOPPED_LABEL in c.labels
        else c
        for c in containers
    )


def with_requests(containers: Iterable[Container], named: Collection[str]) -> Iterator[Container]:
    """The result of `with_stop_reasons`, in which the containers with the `named` ids count as stopped on request.

    One that had ended before keeps the reason of its end.
    """
    for container in containers:
        if container.labels.get(STOPPED_LABEL) == STOPPED_ON_REQUEST and container.state is ContainerState.EXITED:
            yield replace(container, reason=RESTARTED)
        elif container.id in named:
            yield replace(container, labels={**container.labels, STOPPED_LABEL: STOPPED_ON_REQUEST})
        else:
            yield container


def with_exit_reasons(containers: Iterable[Container], kill_times: Mapping[str, datetime]) -> tuple[Container, ...]:
    """The same containers, without the reason OOMKilled where something else ended them.

    Runtimes give that reason whenever any process of the container was killed for lack of memory, however long ago.
    `kill_times` has the ends of the grace periods of the containers that the agent has stopped, by their ids.
    """
    return tuple(
        replace(c, reason="Error") if c.reason == "OOMKilled" and _has_other_cause(c, kill_times.get(c.id)) else c
        for c in containers
    )


def _has_other_cause(ended: Container, kill_time: datetime | None) -> bool:
    if ended.exit_code == _SIGKILL_EXIT:
        return kill_time is not None and (ended.finished_at or kill_time) >= kill_time
    # A program that loses a child and then gives up by itself has failed for lack of memory.
    return kill_time is not None or bool(ended.labels.get(STOPPED_LABEL)) or ended.exit_code in _SIGNAL_EXITS


def succeeded(ended: Container) -> bool:
    """Whether a container completed successfully. One that we stopped did not, even if it exited with 0."""
    return ended.exit_code == 0 and not ended.labels.get(STOPPED_LABEL)


def should_restart(spec: ContainerSpec, ended: Container, policy: str, *, init: bool) -> bool:
    """Whether an exited container should restart; its own policy and rules override the pod's."""
    if init and is_sidecar(spec):
        return True
    if is_wanted_again(ended):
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
    exited = (c for c in facts.containers if c.state is ContainerState.EXITED)
    causes = [c for c in exited if _restarts_all(spec_of(facts.pod, c.name), c)]
    if not causes:
        return facts
    if all(round_of(cause) is not None for cause in causes):
        last = max(round_of(cause) or 0 for cause in causes)
        causes = [cause for cause in causes if round_of(cause) == last]
    return replace(facts, restarted_by=max(causes, key=lambda c: c.finished_at or c.created_at))


def current_round(facts: PodFacts) -> int:
    """The round of a container that is made now."""
    rounds = [round_of(container) or 0 for container in facts.containers]
    if facts.restarted_by is not None:
        rounds.append((round_of(facts.restarted_by) or 0) + 1)
    return max(rounds, default=0)


def _restarts_all(spec: ContainerSpec | None, ended: Container) -> bool:
    # What was killed for such a restart does not cause another one.
    if spec is None or ended.state is not ContainerState.EXITED or is_wanted_again(ended):
        return False
    first = next((rule for rule in spec.restart_policy_rules if _applies(rule, ended.exit_code)), None)
    return first is not None and first.action == "RestartAllContainers"


def _applies(rule: RestartRule, code: int | None) -> bool:
    codes = rule.exit_codes
    return codes is not None and (code in codes.values) == (codes.operator == "In")


def backoff_after(ended: Container) -> float:
    """Seconds between the end of this attempt and the next one."""
    if is_wanted_again(ended):
        return 0.0
    if (
        ended.started_at
        and ended.finished_at
        and (ended.finished_at - ended.started_at).total_seconds() >= BACKOFF_RESET_AFTER
    ):
        return 0.0
    try:
        return min(MAX_BACKOFF, max(0.0, float(ended.labels.get(BACKOFF_LABEL, "0"))))
    except ValueError:
        return 0.0


def restart_at(ended: Container) -> datetime:
    """When the next attempt may start."""
    return (ended.finished_at or ended.created_at) + timedelta(seconds=backoff_after(ended))


def backs_off(ended: Container, now: datetime) -> bool:
    """Whether the next attempt has to wait. An end far in the future means that the clock was set back."""
    return (ended.finished_at or ended.created_at) - _MAX_CLOCK_LEAD <= now < restart_at(ended)


def next_backoff(ended: Container | None) -> float:
    """What the attempt after `ended` carries as its own wait; 0 for the first attempt of all."""
    if ended is None:
        return 0.0
    wait = backoff_after(ended)
    return delay(1, wait, MAX_BACKOFF) if wait else INITIAL_BACKOFF


def backoff_of_attempt(attempt: int) -> float:
    """The back-off of an attempt whose label is lost, assuming that all earlier ones crashed immediately."""
    return 0.0 if attempt <= 0 else delay(attempt - 1, INITIAL_BACKOFF, MAX_BACKOFF)


def spec_hash(spec: ContainerSpec) -> str:
    """Hash of what can be changed in a running pod and needs a new container: the image."""
    return hashlib.sha256(f"{spec.name}\0{spec.image}".encode()).hexdigest()[:16]


def has_changed(spec: ContainerSpec, running: Container) -> bool:
    """Whether the container was made from another image than the pod wants now."""
    made_from = running.labels.get(HASH_LABEL)
    return made_from is not None and made_from != spec_hash(spec)
