"""Asks the scheduler's default profile whether the other nodes have room for the pods of a lost node. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from kybern.api.selectors import Selector
from kybern.api.types import Node, Object, Pod
from kybern.key import Key
from kybern.struct import replace
from master.scheduler.pods import compile_pod
from master.scheduler.profile import standard
from master.scheduler.snapshot import Snapshot
from master.scheduler.whatif import Question, what_if


def first_shortage(
    nodes: Sequence[Node], pods: Sequence[Pod], namespaces: Sequence[Object]
) -> tuple[str, list[Key]] | None:
    """The first node whose loss would leave pods without a place, and those pods; None if there is no such node.

    Raises:
        ValueError: a quantity or a selector of a pod cannot be read.
    """

    def selected(selector: Selector) -> frozenset[str]:
        return frozenset(namespace.name for namespace in namespaces if selector.matches(namespace.metadata.labels))

    snapshot, profile = Snapshot(), standard()
    for node in nodes:
        snapshot.set_node(node)
    for pod in pods:
        if pod.spec.node_name in snapshot.rows:
            # A lost node's volumes are restored elsewhere, so they do not tie the pod to that node.
            successor = replace(pod, spec=replace(pod.spec, node_name="", volumes=()))
            snapshot.place(compile_pod(successor, selected), pod.spec.node_name)
    for node in nodes:
        if refused := what_if(Question(lost=(node.name,)), snapshot, profile).refused:
            return node.name, list(refused)
    return None
