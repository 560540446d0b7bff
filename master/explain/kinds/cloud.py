"""Why a cloud's controller does not look after a node."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from kybern import reasons
from kybern.api.helpers import cloud
from kybern.api.types import Node
from kybern.findings import Finding, Next, Severity
from kybern.formatting import ago, command_line, printable, ref

# The time that a controller gets to start and to initialize a node.
_INITIALIZATION_TIMEOUT = timedelta(minutes=1)


def of_node(node: Node, now: datetime) -> Iterator[Finding]:
    """Yield what keeps the cloud from reporting on a node.

    These are warnings, because a new cluster has to come up before its controller can be installed.
    """
    about, taint = ref(node, "Node"), cloud.uninitialized_taint(node)
    since = (taint.time_added or node.metadata.creation_timestamp) if taint is not None else None
    if taint is not None and since is not None and now - since > _INITIALIZATION_TIMEOUT:
        effect = "takes no pods" if taint.effect == "NoSchedule" else "runs pods, but the cloud does not report on it"
        cause = (
            f"Node {node.name} has waited {ago(since, now)} for the cloud's controller, and {effect}. "
            f"The controller must run, and find a machine named {node.name} with the address {node.internal_ip}."
        )
        step = Next(
            "Read the log of the cloud's controller, or install that. If the machine has another name in the cloud, "
            "set the Node's spec.providerID",
            "kubectl get pods -n kube-system",
        )
        yield Finding(reasons.NODE_AWAITS_CLOUD, cause, step, about, severity=Severity.WARNING)
    if cloud.has_outdated_provider_id(node):
        cause = (
            f"Node {node.name} has changed its address or system UUID since the cloud identified it as "
            f"{printable(node.spec.provider_id[:100])}, which may be another machine. The cloud's reports are ignored."
        )
        text = "Drain the node and delete it. Then restart its agent, which registers it again"
        step = Next(text, command_line("kubectl", "delete", "node", node.name))
        yield Finding(reasons.PROVIDER_ID_OUTDATED, cause, step, about, severity=Severity.WARNING)
