"""Decides whether a pod with the annotation `kybern.io/restart` has finished. Pure.

A server also exits with 0 when its runtime or its host shuts down, and must come back afterwards. The sandbox ends at
the same time then. So an exit is final only in a sandbox that still runs, and the masters hear of it only once the
runtime has gone on showing that for `_CONFIRMATION`. They would otherwise stop a database for good after
`systemctl restart docker`.
"""

from __future__ import annotations

from datetime import datetime, timedelta

from kybern.api.records.compose.finished_pods import is_final
from node.agent.state.model import STOPPED_LABEL, PodFacts, excused_attempts
from node.runtime.interface import Container, ContainerState

_CONFIRMATION = timedelta(seconds=3)


def stays_ended(facts: PodFacts, container: Container | None) -> bool:
    """Whether a container has exited by itself, and its pod asks that it is not restarted."""
    return (
        container is not None
        and container.state is ContainerState.EXITED
        and facts.sandbox is not None
        and container is facts.current(container.name)
        and any(spec.name == container.name for spec in facts.pod.spec.containers)
        and not container.labels.get(STOPPED_LABEL)
        and is_final(
            facts.pod.metadata.annotations, container.exit_code, container.attempt - excused_attempts(container)
        )
    )


def confirmed_at(facts: PodFacts) -> datetime | None:
    """Return the time from which the pod counts as finished. It is None while a container runs or will be restarted."""
    containers = [facts.current(spec.name) for spec in facts.pod.spec.containers]
    if facts.closing is not None or not all(stays_ended(facts, container) for container in containers):
        return None
    if facts.is_outdated:
        return facts.now + _CONFIRMATION
    ends = (container.finished_at or container.created_at for container in containers if container is not None)
    return max(ends, default=facts.now) + _CONFIRMATION


def has_finished(facts: PodFacts) -> bool:
    """Whether the masters may take all of the pod's containers to have exited for good."""
    moment = confirmed_at(facts)
    return moment is not None and moment <= facts.now
