"""Cordons a node, and has the masters drain it: `master/controllers/nodes/draining.py` decides which pod goes when.

A node's own certificate is enough for its own Node and pods.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.helpers.volume_binding import StorageObject, claim_key
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES
from kybern.api.records import record_json, replication
from kybern.api.records.nodes.reboots import DRAIN, LEAVE_SECONDS, Turn
from kybern.api.types import Node, Pod, decode
from kybern.api.types.pods import MIRROR
from kybern.client.interface import Client
from kybern.errors import UserError

# Seconds: for the next pod to leave, for the masters to begin, and between two looks.
DRAIN_TIMEOUT = 300.0
_ANSWER_TIMEOUT = 60.0
_RETRY_INTERVAL = 1.0


class StuckError(UserError):
    """Pods do not leave a node, which stays cordoned."""


def should_evict(pod: Pod) -> bool:
    """Whether a drain evicts this pod. DaemonSet pods and static pods would only come back."""
    return MIRROR not in pod.metadata.annotations and (pod.controller is None or pod.controller.kind != "DaemonSet")


def skip_reason(node: str, nodes: Sequence[Mapping[str, Any]]) -> str:
    """Why draining a node before it is reset would only waste time; empty when it would not."""
    if all(candidate["metadata"]["name"] != node for candidate in nodes):
        return "this node is not in the cluster"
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
    current = decode(await client.get(resources.NODES, node), Node)
    if current.spec.unschedulable == on:
        return False
    await client.patch(resources.NODES, node, {"spec": {"unschedulable": on}})
    return True


async def evict(client: Client, node: str, report: Callable[[str], object]) -> int:
    """Have the masters evict a cordoned node's pods, and wait until they are gone; returns their number.

    Raises:
        StuckError: when some are left, and none has gone for `DRAIN_TIMEOUT` seconds.
        UserError: when somebody uncordons the node.
    """
    time = asyncio.get_running_loop().time
    first: set[str] | None = None
    left, since, reported = dict[str, Pod](), time(), {""}
    try:
        while True:
            try:
                turn, pods = await _follow(client, node, asks=first is None)
                first = set(pods) if first is None else first
                # A pod that comes in spite of the cordon would only come again.
                pods = {uid: pod for uid, pod in pods.items() if uid in (first if turn.pods is None else turn.pods)}
                since = time() if turn.pods is not None and len(pods) < len(left) else since
                left, note = pods, turn.note
                # Even an empty node gives the masters a moment to take it out of load balancers.
                if not left and not note and (turn.pods is not None or time() - since > LEAVE_SECONDS):
                    await asyncio.sleep(LEAVE_SECONDS)
                    return len(first)
                if turn.pods is None and time() - since > _ANSWER_TIMEOUT:
                    # The masters have no leader, and the node itself cannot see the replacements.
                    refusals = [await evict_pod(client, pod) for pod in left.values() if not pod.deleting]
                    note = next(filter(None, refusals), "no master has begun, so all pods are evicted at once")
            except StatusError as error:
                note = f"the API: {error.message}"
            if note not in reported:
                reported.add(note)
                report(f"draining: {note}")
            if time() - since > DRAIN_TIMEOUT:
                if first is not None and not left:
                    report(f"warning: {node} is drained, but {note}")
                    return len(first)
                pods_left = ", ".join(sorted(f"pod {pod.key}" for pod in left.values())) or "the API"
                raise StuckError(f"{node} is not drained after {DRAIN_TIMEOUT:.0f} s, because of {pods_left}")
            await asyncio.sleep(_RETRY_INTERVAL)
    finally:
        # The masters stop with the command, also after Ctrl-C. Otherwise they do once the node is uncordoned.
        with suppress(StatusError, TimeoutError):
            async with asyncio.timeout(5 * _RETRY_INTERVAL):
                await client.patch(resources.NODES, node, {"metadata": {"annotations": {DRAIN: None}}})


async def _follow(client: Client, node: str, *, asks: bool) -> tuple[Turn, dict[str, Pod]]:
    """How far the drain is, and by UID the pods that it has to evict. Asks for the drain if the Node does not."""
    listed = (decode(item, Pod) for item in (await client.list(resources.PODS, fields=f"spec.nodeName={node}")).items)
    current = decode(await client.get(resources.NODES, node), Node)
    if not current.spec.unschedulable:
        # The masters have stopped. Their silence must not be taken for the lack of a leader, which evicts all pods.
        raise UserError(f"{node} has been uncordoned, so the drain has stopped")
    if asks or (turn := record_json.decode(current.metadata.annotations.get(DRAIN), Turn)) is None:
        turn = Turn()
        await client.patch(resources.NODES, node, {"metadata": {"annotations": {DRAIN: record_json.encode(turn)}}})
    return turn, {pod.uid: pod for pod in listed if should_evict(pod)}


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
            "wait for a second copy (`kybern status`), or delete the claim; --no-drain continues without the data",
        )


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
