"""Checks the devices that plugins offer on this node."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from kybern import reasons
from kybern.findings import Finding, Next
from kybern.formatting import several
from node.findings import warning


async def look(node: str, counts: Callable[[], Mapping[str, tuple[int, int]]]) -> list[Finding]:
    """Return a warning if device plugins have unhealthy devices on this node.

    `counts` returns the total and the healthy number of devices for each resource.
    """
    lost = [f"{total - good} of {total} {name}" for name, (total, good) in sorted(counts().items()) if good < total]
    if not lost:
        return []
    cause = f"The node cannot offer {several(lost)}: their plugin is gone, or calls them unhealthy."
    step = Next("Find the plugin's pod, and read its log", f"kubectl get pods -A --field-selector spec.nodeName={node}")
    return [warning(reasons.DEVICES_UNHEALTHY, cause, step)]
