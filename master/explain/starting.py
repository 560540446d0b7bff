"""How long the probes of a program that has just started may fail. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from kybern.api.records.compose import like_docker
from kybern.api.syntax.counts import parse_count
from kybern.api.types import Container, Pod

# The time that a program gets to pass its readiness probe, after the probe's initial delay.
SLOW_START = timedelta(seconds=45)


def is_starting(pod: Pod, now: datetime) -> bool:
    """Whether a pod has never been ready or restarted, and its programs still have time to pass their probes."""
    if any(s.restart_count for s in (*pod.status.init_container_statuses, *pod.status.container_statuses)):
        return False
    ready = pod.condition("Ready")
    unready_since = ready.last_transition_time if ready is not None else None
    return all(
        # A start in the future comes from a wrong clock, which must not excuse a pod for as long as it is wrong.
        started is not None and abs(now - started) < allowed and (unready_since or started) <= started
        for started, allowed in allowances(pod)
    )


def allowances(pod: Pod) -> Iterator[tuple[datetime | None, timedelta]]:
    """For each running container that is not ready: when it started, and how long its probes may fail."""
    statuses = {s.name: s for s in (*pod.status.init_container_statuses, *pod.status.container_statuses)}
    start_period = parse_count(pod.metadata.annotations.get(like_docker.START_PERIOD, ""))
    for spec in (*pod.spec.init_containers, *pod.spec.containers):
        status = statuses.get(spec.name)
        if status is None or status.state.running is None or status.ready:
            continue
        seconds = spec.readiness_probe.initial_delay_seconds if spec.readiness_probe is not None else 0
        if not status.restart_count:
            # An init container can have no probe, so it gets the time of the containers that wait for it.
            is_init = spec in pod.spec.init_containers and spec.restart_policy != "Always"
            starting = pod.spec.containers if is_init else () if status.started else (spec,)
            seconds += max([start_period, *map(_startup_seconds, starting)])
        yield status.state.running.started_at, SLOW_START + timedelta(seconds=min(seconds, 86_400))


def _startup_seconds(spec: Container) -> int:
    probe = spec.startup_probe
    return 0 if probe is None else probe.initial_delay_seconds + probe.failure_threshold * probe.period_seconds
