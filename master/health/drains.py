"""Finds the disruption budgets that keep a cordoned node from ever being drained. Reads the watch cache."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from itertools import islice

from kybern import reasons
from kybern.api import selectors
from kybern.api.kinds.policy import POD_DISRUPTION_BUDGETS
from kybern.api.resources import PODS
from kybern.api.types import Pod, decode
from kybern.findings import Finding, Next, Severity
from kybern.formatting import count, kubectl, ref
from master.explain.cluster_state import AnyObject
from master.explain.kinds.nodes import stays_in_drain
from master.health.digest import Digest
from master.storage.cache.cacher import Cacher
from master.storage.cache.selection import select
from master.storage.entry import Entry

# These limits bound the work of one check.
_MAX_NODES = 20
_MAX_BUDGETS_OF_NAMESPACE = 50


class DrainCheck:
    """The health check for PodDisruptionBudgets that permanently block the drain of a cordoned node.

    A budget that only waits for a pod to become ready is not reported, because such waits are part of every drain.
    """

    def __init__(self, cacher: Cacher) -> None:
        self._cacher = cacher
        self._strict = Digest(_if_too_strict)

    async def findings(self, cordoned: Collection[str]) -> list[Finding]:
        """Return a warning for each pod that a budget keeps on one of the `cordoned` nodes, which must be ready."""
        if not cordoned:
            return []
        await self._strict.refresh(self._cacher.of(POD_DISRUPTION_BUDGETS).entries)
        budgets: dict[str, list[AnyObject]] = {}
        for budget in self._strict.kept.values():
            budgets.setdefault(budget.namespace, []).append(budget)
        found = []
        for node in islice(cordoned, _MAX_NODES if budgets else 0):
            on_node = list(self._cacher.of(PODS).select(select(PODS, "", "", f"spec.nodeName={node}")))
            for entry in (entry for entry in on_node if entry.namespace in budgets):
                await asyncio.sleep(0)
                pod, candidates = decode(entry.raw, Pod), budgets[entry.namespace][:_MAX_BUDGETS_OF_NAMESPACE]
                found += [_finding(budget, pod) for budget in candidates if _blocks_eviction(budget, pod)]
        return found


def _if_too_strict(entry: Entry) -> AnyObject | None:
    """Decode a PodDisruptionBudget, and return it only if it allows no eviction even when all pods are healthy."""
    budget = decode(entry.raw, AnyObject)
    expected, needed = budget.found.get("expectedPods") or 0, budget.found.get("desiredHealthy") or 0
    return budget if 0 < expected <= needed else None


def _blocks_eviction(budget: AnyObject, pod: Pod) -> bool:
    """Whether the budget selects the pod, and the pod is a ready pod that a drain has to evict."""
    if not pod.ready or pod.deleting or stays_in_drain(pod):
        return False
    try:
        selector = selectors.from_label_selector(budget.wanted.get("selector"))
    except ValueError:
        return False
    return selector is not None and selector.matches(pod.metadata.labels)


def _finding(budget: AnyObject, pod: Pod) -> Finding:
    """Return the warning that a budget keeps a pod on its cordoned node for good."""
    about, pods = ref(budget, POD_DISRUPTION_BUDGETS.kind), count(budget.found["expectedPods"], "pod")
    cause = (
        f"Node {pod.spec.node_name} is cordoned and cannot be drained: the budget {budget.name} requires "
        f"{budget.found['desiredHealthy']} of {pods} healthy at all times, so pod {pod.name} is never evicted."
    )
    step = Next("Add a replica, uncordon the node, or relax the budget", kubectl(about.namespace, "edit", str(about)))
    return Finding(reasons.BUDGET_HOLDS, cause, step, about, severity=Severity.WARNING)
