"""Selects and orders the plugins, and combines their results into a decision. Pure except for the tie-break.

`TABLE` has the plugins that come with the scheduler; a profile in master.yaml leaves some out, weighs them otherwise,
gives them arguments, and names others by module and class.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np

from kybern.config.models import SchedulerConfig, SchedulerProfile
from master.scheduler.equivalence_cache import EquivalenceCache, is_node_local
from master.scheduler.plugins import base
from master.scheduler.plugins.base import Change, Handle, Preemption
from master.scheduler.plugins.nodes import ImageLocality, NodeAffinity, NodeUnschedulable, TaintToleration
from master.scheduler.plugins.own import OwnPlugin
from master.scheduler.plugins.preemption import Budgets, DefaultPreemption
from master.scheduler.plugins.queueing import DefaultBinder, DynamicResources, PrioritySort, SchedulingGates
from master.scheduler.plugins.resources import NodePorts, NodeResourcesBalancedAllocation, NodeResourcesFit, Shares
from master.scheduler.plugins.topology import InterPodAffinity, PodTopologySpread
from master.scheduler.plugins.volumes import NodeVolumeLimits, VolumeBinding, VolumeRestrictions
from master.scheduler.pods import PodInfo
from master.scheduler.snapshot import Floats, Ints, Mask, Snapshot


@dataclass(frozen=True, slots=True)
class Refusal:
    """Why no node is feasible. `reasons` counts nodes by reason; a node may have several."""

    nodes: int
    reasons: Mapping[str, int]
    # Names of the plugins that refused the pod.
    plugins: frozenset[str] = frozenset()
    # One reason that holds for the pod wherever it would go.
    general: str = ""
    # What was tried to make room.
    preemption: str = ""

    def __str__(self) -> str:
        if not self.nodes:
            return "no nodes available to schedule pods"
        listed = self.general or ", ".join(sorted(f"{count} {reason}" for reason, count in self.reasons.items()))
        tried = f" preemption: {self.preemption}" if self.preemption else ""
        return f"0/{self.nodes} nodes are available: {listed}.{tried}"


@dataclass(frozen=True, slots=True)
class Shared:
    """What the plugins of one scheduler have in common, in whatever profile they are."""

    budgets: Budgets = field(default_factory=Budgets)
    shares: Shares = field(default_factory=Shares)


PluginFactory = Callable[[Handle, Shared], Any]

# A node is reported with the reason of the first filter, in this order, that rules it out.
TABLE: Mapping[str, PluginFactory] = {
    "PrioritySort": lambda handle, _: PrioritySort(handle),
    "SchedulingGates": lambda handle, _: SchedulingGates(handle),
    "DynamicResources": lambda handle, _: DynamicResources(handle),
    "NodeUnschedulable": lambda handle, _: NodeUnschedulable(handle),
    "TaintToleration": lambda handle, _: TaintToleration(handle),
    "NodeAffinity": lambda handle, _: NodeAffinity(handle),
    "NodePorts": lambda handle, _: NodePorts(handle),
    "NodeResourcesFit": lambda handle, shared: NodeResourcesFit(handle, shared.shares),
    "VolumeRestrictions": lambda handle, _: VolumeRestrictions(handle),
    "NodeVolumeLimits": lambda handle, _: NodeVolumeLimits(handle),
    "VolumeBinding": lambda handle, _: VolumeBinding(handle),
    "PodTopologySpread": lambda handle, _: PodTopologySpread(handle),
    "InterPodAffinity": lambda handle, _: InterPodAffinity(handle),
    "DefaultPreemption": lambda handle, shared: DefaultPreemption(handle, shared.budgets),
    "NodeResourcesBalancedAllocation": lambda handle, shared: NodeResourcesBalancedAllocation(handle, shared.shares),
    "ImageLocality": lambda handle, _: ImageLocality(handle),
    "DefaultBinder": lambda handle, _: DefaultBinder(handle),
}


def make_plugins(settings: SchedulerProfile, handle: Handle, shared: Shared) -> list[Any]:
    """The plugins of a profile.

    Raises:
        ValueError: an unknown name, a plugin that cannot be loaded or called, or an argument that does not fit.
    """
    for name in (*settings.disabled, *settings.weights, *settings.arguments):
        if name not in TABLE and name not in settings.enabled:
            raise ValueError(f"profile {settings.name}: there is no plugin {name!r}; there are {', '.join(TABLE)}")
    result = []
    for name in dict.fromkeys((*TABLE, *settings.enabled)):
        if name in settings.disabled:
            continue
        own = replace(handle, arguments=settings.arguments.get(name, {}))
        try:
            plugin: Any = TABLE[name](own, shared) if name in TABLE else OwnPlugin(name, own)
        except Exception as error:
            raise ValueError(f"profile {settings.name}: plugin {name}: {error}") from error
        if name in settings.weights:
            plugin.weight = settings.weights[name]
        result.append(plugin)
    return result


def check_profiles(settings: SchedulerConfig) -> None:
    """Validate the scheduler's settings.

    Raises:
        ValueError: naming the profile and what is wrong with it.
    """
    names = [profile.name for profile in settings.profiles]
    if not names or len(set(names)) != len(names) or "" in names:
        raise ValueError(f"profiles: there must be one at least, each with a name of its own, not {names}")
    profiles = {each.name: Profile(make_plugins(each, Handle(), Shared()), Handle()) for each in settings.profiles}
    in_force = [_name(plugin) for plugin in profiles[names[0]].sorts[:1]]
    for name, profile in profiles.items():
        if not profile.binds:
            raise ValueError(f"profile {name}: no plugin binds pods; keep DefaultBinder or enable your own")
        if ignored := [p.name for p in profile.sorts if isinstance(p, OwnPlugin) and p.name not in in_force]:
            raise ValueError(
                f"profile {name}: plugin {ignored[0]}: all profiles share one queue, "
                "so only one plugin may have `order`, and the first profile must enable it"
            )


class Profile:
    """Decides for one pod at a time."""

    def __init__(self, plugins: Iterable[Any], handle: Handle) -> None:
        self._rng = handle.rng
        self.plugins = tuple(plugins)
        self.sorts = [p for p in self.plugins if isinstance(p, base.QueueSortPlugin)]
        # Only the first one orders the queue, so a plugin of the administrator's replaces the default.
        self.sorts.sort(key=lambda p: isinstance(p, PrioritySort))
        self.pre_enqueues = [p for p in self.plugins if isinstance(p, base.PreEnqueuePlugin)]
        self.filters = [p for p in self.plugins if isinstance(p, base.FilterPlugin)]
        self.scores = [p for p in self.plugins if isinstance(p, base.ScorePlugin)]
        self.reserves = [p for p in self.plugins if isinstance(p, base.ReservePlugin)]
        self.permits = [p for p in self.plugins if isinstance(p, base.PermitPlugin)]
        self.pre_binds = [p for p in self.plugins if isinstance(p, base.PreBindPlugin)]
        self.binds = [p for p in self.plugins if isinstance(p, base.BindPlugin)]
        # The default binder takes every pod, so it comes last.
        self.binds.sort(key=lambda p: isinstance(p, DefaultBinder))
        self._equivalence_cache = EquivalenceCache(self.filters, self.scores)
        self._wide_filters = [p for p in self.filters if not is_node_local(p, "local")]
        self._wide_scores = [p for p in self.scores if not is_node_local(p, "local_score")]
        self._pre_filters = [p for p in self.plugins if isinstance(p, base.PreFilterPlugin)]
        self._post_filters = [p for p in self.plugins if isinstance(p, base.PostFilterPlugin)]
        self._hints = {_name(p): p for p in self.plugins if isinstance(p, base.HintPlugin)}
        # The last refusal, and for which pod and state of the cluster: equal pods get the same.
        self._refused: tuple[PodInfo, int, int, Refusal] | None = None

    def decide(self, pod: PodInfo, snapshot: Snapshot) -> str | Refusal:
        """The name of the best node, or why there is none."""
        if (cached := self._known(pod, snapshot)) is not None:
            return cached
        for plugin in self._pre_filters:
            if reason := plugin.pre_filter(pod, snapshot):
                return Refusal(len(snapshot.rows), {}, frozenset((_name(plugin),)), reason)
        rows, total = self._candidates(pod, snapshot)
        if not len(rows):
            refusal = self._refuse(pod, snapshot)
            # Extenders and other people's plugins may change their minds while the snapshot stands still.
            if refusal.plugins <= TABLE.keys():
                self._refused = pod, snapshot.changes, snapshot.volumes.version, refusal
            return refusal
        if len(rows) == 1:
            return node_name(snapshot, int(rows[0]))
        for scorer in self._wide_scores:
            points = scorer.score(pod, snapshot, rows)
            if points is not None:
                total = total + scorer.weight * points
        # Break ties at random, or a burst of pods would all go to the first node.
        best = (total >= total.max() - 1e-6).nonzero()[0]
        return node_name(snapshot, int(rows[best[self._rng.randrange(len(best))]]))

    def _candidates(self, pod: PodInfo, snapshot: Snapshot) -> tuple[Ints, Floats]:
        """The feasible nodes, with the per-node plugins' scores; read-only."""
        memo = self._equivalence_cache.of(pod, snapshot)
        rows, points = memo.rows, memo.points
        for plugin in self._wide_filters:
            mask = plugin.filter(pod, snapshot)
            if mask is not None:
                good = mask[rows]
                if not good.all():
                    rows, points = rows[good], points[good]
        return rows, points

    def feasible(self, pod: PodInfo, snapshot: Snapshot) -> Mask:
        """The nodes that every filter lets the pod go to."""
        result = snapshot.valid.copy()
        for plugin in self.filters:
            mask = plugin.filter(pod, snapshot)
            if mask is not None:
                result &= mask
        return result

    def make_room(self, pod: PodInfo, snapshot: Snapshot) -> Preemption | None:
        """The first preemption that a post-filter proposes for a refused pod."""
        # The default preempts only pods of lower priority, so it is spared the search while there are none.
        has_lesser = snapshot.lesser(pod.priority)
        post_filters = [p for p in self._post_filters if has_lesser or not isinstance(p, DefaultPreemption)]
        if not post_filters or any(plugin.pre_filter(pod, snapshot) for plugin in self._pre_filters):
            return None
        ideas = (plugin.post_filter(pod, snapshot, self.filters) for plugin in post_filters)
        return next((idea for idea in ideas if idea is not None), None)

    def wakes(self, pod: PodInfo, refused_by: Iterable[str], change: Change) -> bool:
        """Whether a change may make room for a pod that these plugins refused."""
        hints = (self._hints.get(name) for name in refused_by)
        return any(h is None or (change.what in h.concerns and h.wakes(pod, change)) for h in hints)

    def concerned(self, refused_by: Iterable[str], what: base.What) -> bool:
        """Whether this kind of change can matter to pods that these plugins refused."""
        hints = (self._hints.get(name) for name in refused_by)
        return any(hint is None or what in hint.concerns for hint in hints)

    def _known(self, pod: PodInfo, snapshot: Snapshot) -> Refusal | None:
        if self._refused is None:
            return None
        other, changes, volumes, refusal = self._refused
        same = (changes, volumes) == (snapshot.changes, snapshot.volumes.version)
        equal = same and not pod.claims and other.label_key == pod.label_key and other.pod.spec == pod.pod.spec
        # The same namespace selector may have come to mean other namespaces.
        equal = equal and (other.affinity, other.anti_affinity) == (pod.affinity, pod.anti_affinity)
        return refusal if equal else None

    def _refuse(self, pod: PodInfo, snapshot: Snapshot) -> Refusal:
        reasons: Counter[str] = Counter()
        plugins = set()
        left = np.flatnonzero(snapshot.valid)
        nodes = len(left)
        for plugin in self.filters:
            mask = plugin.filter(pod, snapshot)
            if mask is None or not len(left):
                continue
            good = mask[left]
            if not good.all():
                reasons += plugin.explain(pod, snapshot, left[~good])
                plugins.add(_name(plugin))
                left = left[good]
        return Refusal(nodes, dict(reasons), frozenset(plugins))


def standard(handle: Handle | None = None) -> Profile:
    """The default profile."""
    own = handle or Handle()
    return Profile(make_plugins(SchedulerProfile(), own, Shared()), own)


def node_name(snapshot: Snapshot, row: int) -> str:
    """The name of a row's node."""
    node = snapshot.nodes[row]
    if node is None:
        raise AssertionError("a valid row has a node")
    return node.name


def _name(plugin: object) -> str:
    return str(getattr(plugin, "name", type(plugin).__name__))
