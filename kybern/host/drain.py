"""Cordons a node and evicts its pods, like `kubectl drain --ignore-daemonsets --delete-emptydir-data --force`.

A node's own certificate is enough for its own Node and pods.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.helpers import replication
from kybern.api.helpers.volume_binding import StorageObject, claim_key
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES
from kybern.api.types import Pod, decode
from kybern.api.types.pods import MIRROR
from kybern.client.interface import Client
from kybern.errors import UserError

# Seconds: for all pods to leave, and between two attempts.
DRAIN_TIMEOUT = 300.0
_RETRY_INTERVAL = 1.0


def should_evict(pod: Pod) -> bool:
    """Whether a drain evicts this pod. DaemonSet pods and static pods would only come back."""
    return MIRROR not in pod.metadata.annotations and (pod.controller is None or pod.controller.kind != "DaemonSet")


def skip_reason(node: str, nodes: Sequence[Mapping[str, Any]]) -> str:
    """Why draining a node before it is reset would only waste time; empty when it would not."""
    ready = {
        candidate["metadata"]["name"]: not candidate.get("spec", {}).get("unschedulable")
        for candidate in nodes
        if any((c["type"], c["status"]) == ("Ready", "True") for c in candidate.get("status", {}).get("conditions", ()))
    }
    if ready.pop(node, None) is None:
        return "this node is not ready"
    return "" if any(ready.values()) else "no other node can take its pods"


async def cordon(client: Client, node: str, *, on: bool = True) -> bool:
    """Keep new pods off a node, or allow them again; returns whether that was a change.

    Raises:
        StatusError: when the API refuses or does not answer.
    """
    spec = msgspec.json.decode(await client.get(resources.NODES, node)).get("spec", {})
    if bool(spec.get("unschedulable")) == on:
        return False
    await client.patch(resources.NODES, node, {"spec": {"unschedulable": on}})
    return True


async def evict(client: Client, node: str, report: Callable[[str], None]) -> int:
    """Evict a node's pods as their disruption budgets allow, and wait until they are gone; returns their number.

    Raises:
        UserError: when some are left after `DRAIN_TIMEOUT` seconds.
    """
    evicted: set[str] = set()
    reported: set[str] = set()
    deadline = asyncio.get_running_loop().time() + DRAIN_TIMEOUT
    while True:
        try:
            remaining = await _evict_once(client, node)
            evicted |= remaining.keys()
        except StatusError as error:
            remaining = {"the API": error.message}
        if not remaining:
            return len(evicted)
        for line in sorted(
            {f"waiting for {subject}: {reason}" for subject, reason in remaining.items() if reason} - reported
        ):
            reported.add(line)
            report(line)
        if asyncio.get_running_loop().time() > deadline:
            raise UserError(
                f"{node} is not drained after {DRAIN_TIMEOUT:.0f} s, because of {', '.join(sorted(remaining))}"
            )
        await asyncio.sleep(_RETRY_INTERVAL)


async def last_copies(client: Client, node: str) -> list[str]:
    """The claims of the replicated volumes whose only current copy is on a node.

    Raises:
        StatusError: when the API does not answer.
    """
    try:
        listed = await client.list(PERSISTENT_VOLUMES, labels=replication.label_of(node))
    except StatusError as error:
        # A master that refuses this knows no such volumes.
        if error.code != 403:
            raise
        return []
    return sorted(
        claim_key(volume) or volume.name
        for volume in (decode(item, StorageObject) for item in listed.items)
        if (record := replication.of_volume(volume)) and record.needs(node)
    )


def require_other_copies(node: str, claims: Sequence[str]) -> None:
    """Go on only if a node that is to leave has no `last_copies`. Pure.

    Raises:
        UserError: naming their claims.
    """
    if claims:
        raise UserError(
            f"{node} has the only current copy of {', '.join(claims)}, so it stays in the cluster",
            "wait for a second copy (`kybern status`), or delete the claim; --no-drain goes on without the data",
        )


async def _evict_once(client: Client, node: str) -> dict[str, str]:
    """The pods that are still there, each with the reason why its eviction was refused, if it was."""
    pods = await client.list(resources.PODS, fields=f"spec.nodeName={node}")
    remaining = {}
    for pod in filter(should_evict, (decode(item, Pod) for item in pods.items)):
        remaining[f"pod {pod.key}"] = "" if pod.deleting else await evict_pod(client, pod)
    return remaining


async def evict_pod(client: Client, pod: Pod, *, dry_run: bool = False) -> str:
    """Evict one pod; returns why that was refused, if it was.

    Raises:
        StatusError: when the API does not answer.
    """
    # The uid protects a StatefulSet's replacement, which has the same name.
    options = {"preconditions": {"uid": pod.uid}, **({"dryRun": ["All"]} if dry_run else {})}
    eviction = {"metadata": {"name": pod.name}, "deleteOptions": options}
    try:
        await client.create(resources.PODS, eviction, pod.namespace, name=pod.name, subresource="eviction")
    except StatusError as error:
        if error.code > 500:
            raise
        budgets = (cause.message for cause in error.causes if error.code == 429)
        return "" if error.code in (404, 409) else next(budgets, error.message)
    return ""
