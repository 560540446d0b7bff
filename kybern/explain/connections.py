"""The words for failed trial connections, which nodes and masters share."""

from __future__ import annotations

from msgspec import UNSET

from kybern import reasons
from kybern.findings import Finding, Next, Ref
from kybern.linux import ETIME, ETIMEDOUT, describe_errno


def describe_failure(error: int) -> str:
    """Return a few words for the number of a connection's error."""
    return "no answer" if error in (ETIME, ETIMEDOUT) else describe_errno(error).lower()


def silent_proxy(error: int, node: str = "") -> Finding:
    """Return the finding about a proxy that answers no request. The node itself gives no name."""
    whose = f"The Ingress proxy of node {node}" if node else "The node's Ingress proxy"
    cause = f"{whose} serves no site: a request to its address fails ({describe_failure(error)})."
    text = "On the node, see whether HAProxy hangs or has too many connections, or a firewall drops them"
    step = Next(text, "sudo ss -tanp", node or UNSET)
    return Finding(reasons.INGRESS_PROXY_SILENT, cause, step, Ref("Node", node) if node else None)
