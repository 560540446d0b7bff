"""Extension points, named as kube-scheduler names them. A plugin looks at all nodes at once.

A plugin is a class with the methods of one or more of these protocols, and is made with a `Handle`. The table of those
that come with the scheduler is in master/scheduler/profile.py. Others are named in master.yaml, and may leave out
`name`, `explain`, `weight`, `concerns`, and one of `reserve` and `unreserve` (`own.py`).
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Protocol, runtime_checkable

from kybern.api.types import Node
from kybern.client.fenced import FencedClient
from kybern.clock import Clock, SystemClock
from master.scheduler.pods import PodInfo
from master.scheduler.snapshot import Floats, Ints, Mask, Snapshot


class What(StrEnum):
    """What changed."""

    NODE = "node"
    PLACED = "placed"
    # A pod has finished or is terminating.
    GONE = "gone"
    VOLUME = "volume"
    OTHER = "other"


NODES = frozenset((What.NODE,))


@dataclass(frozen=True, slots=True)
class Change:
    """A change of the cluster that may make room for a pod that was refused."""

    what: What
    pod: PodInfo | None = None
    # Name of the node that it happened on.
    at: str = ""


@dataclass(frozen=True, slots=True)
class Handle:
    """What a plugin may need. `client` is None where nothing is written: in simulations."""

    client: FencedClient | None = None
    clock: Clock = field(default_factory=SystemClock)
    rng: random.Random = field(default_factory=random.Random)
    arguments: Mapping[str, Any] = field(default_factory=dict)


class UnfitError(Exception):
    """A plugin rejects the chosen node; the pod is tried again."""


class Plugin(Protocol):
    """What every plugin has."""

    name: str


@runtime_checkable
class QueueSortPlugin(Protocol):
    """Orders the queue. A scheduler has only one."""

    def order(self, pod: PodInfo) -> tuple[Any, ...]:
        """Pods with a smaller value come first; equal ones by age."""
        ...


@runtime_checkable
class PreEnqueuePlugin(Protocol):
    """Keeps pods out of the queue."""

    def hold(self, pod: PodInfo) -> tuple[str, str] | None:
        """The reason and message if the pod must wait until it is updated; None if it may be scheduled."""
        ...


@runtime_checkable
class PreFilterPlugin(Protocol):
    """Checks a pod before any node is considered."""

    def pre_filter(self, pod: PodInfo, snapshot: Snapshot) -> str:
        """Why no node can take the pod; empty if one might."""
        ...


@runtime_checkable
class FilterPlugin(Protocol):
    """Rules nodes out.

    Set `final` if preempting pods cannot change the result. Set `local` if the result for a node depends only on that
    node, its pods and `PodInfo.sort`: the plugin then runs once for all equivalent pods, and again only for nodes
    that changed.
    """

    def filter(self, pod: PodInfo, snapshot: Snapshot) -> Mask | None:
        """True for the feasible rows; None if all are."""
        ...

    def explain(self, pod: PodInfo, snapshot: Snapshot, rows: Ints) -> Counter[str]:
        """Why these rows were ruled out: the number of nodes for each reason."""
        ...


@runtime_checkable
class HintPlugin(Protocol):
    """Knows which changes may make room for pods that it refused. Without it, every change wakes them."""

    # The kinds of change that matter to it.
    concerns: frozenset[What]

    def wakes(self, pod: PodInfo, change: Change) -> bool:
        """Whether a refused pod should be tried again."""
        ...


@dataclass(frozen=True, slots=True)
class Preemption:
    """A node that fits a pod once the victims are gone."""

    node: str
    victims: tuple[PodInfo, ...]


@runtime_checkable
class PostFilterPlugin(Protocol):
    """Makes room when no node is feasible."""

    def post_filter(self, pod: PodInfo, snapshot: Snapshot, filters: Sequence[FilterPlugin]) -> Preemption | None:
        """A preemption that makes the pod fit, or None. Leaves the snapshot unchanged."""
        ...


@runtime_checkable
class ScorePlugin(Protocol):
    """Scores the feasible nodes. With `local_score` set, its results are cached like a `local` filter's."""

    # Its weight relative to other score plugins.
    weight: float

    def score(self, pod: PodInfo, snapshot: Snapshot, rows: Ints) -> Floats | None:
        """Points from 0 to 100 for each of the rows; None when it has no preference."""
        ...


@runtime_checkable
class ReservePlugin(Protocol):
    """Tracks resources that the snapshot does not count."""

    def reserve(self, pod: PodInfo, node: Node, snapshot: Snapshot) -> None:
        """Reserve what the pod needs on the chosen node.

        Raises:
            UnfitError: the node does not fit after all.
        """
        ...

    def unreserve(self, pod: PodInfo, snapshot: Snapshot) -> None:
        """Undo `reserve`; may be called even if `reserve` was not."""
        ...


@runtime_checkable
class PermitPlugin(Protocol):
    """Delays or denies the binding of a pod."""

    async def permit(self, pod: PodInfo, node: str) -> None:
        """Returns when the pod may be bound.

        Raises:
            UnfitError: it may not.
        """
        ...


@runtime_checkable
class PreBindPlugin(Protocol):
    """Prepares what the pod needs on its node."""

    async def pre_bind(self, pod: PodInfo, node: str, snapshot: Snapshot) -> None:
        """Returns when everything is ready.

        Raises:
            UnfitError: it cannot be provided on this node.
            StatusError: the API refused or failed.
        """
        ...


@runtime_checkable
class BindPlugin(Protocol):
    """Binds pods to nodes. The first plugin that accepts a pod binds it."""

    async def bind(self, pod: PodInfo, node: str) -> bool:
        """Whether it has bound the pod.

        Raises:
            StatusError: the API refused or failed.
        """
        ...
