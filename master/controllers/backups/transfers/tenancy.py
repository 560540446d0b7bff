"""Subjects a tenant's transfers (restores, imports and moves) to the rules for pods: taints, admission and quotas.

A tenant is a user who may not patch claims in all namespaces. The API server marks such a user's request with the
annotation `REQUEST_TENANT`. Without these checks, which `transfer.py` makes before it writes any file, a tenant could
fill the disks of nodes on which none of the tenant's pods may run.

To learn where the namespace's pods may run, a probe pod is created for each node in a dry run. A node is closed if
admission refuses the probe or sends it elsewhere. A node is doubtful if admission refuses every probe, or if it has a
taint that no pod tolerates yet, although admission would allow one to. Doubtful nodes are closed too, unless the
setting `tenant_placement` is `lenient`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from kybern.api import quantity, resources
from kybern.api.errors import StatusError
from kybern.api.helpers.pods import node_affinity
from kybern.api.helpers.volume_binding import class_of, requested
from kybern.api.kinds.core.limits import RESOURCE_QUOTAS
from kybern.api.records.backups.volume_backups import Backup
from kybern.api.records.backups.volume_transfers import OVER_QUOTA, REQUEST_TENANT, Directory, claim_document
from kybern.api.types import Node, Pod, decode
from kybern.backups.errors import BackupError
from kybern.client.controller import Controller
from kybern.client.interface import Client, WriteOptions
from master.controllers.backups.caches import ClusterCaches
from master.controllers.util.volumes import Item

_ARCHIVE_PADDING = 64 << 10
# The container of the pod with which admission is probed in a dry run. Even the strictest Pod Security Standard admits
# it.
_PROBE = {
    "name": "probe",
    "image": "probe",
    "securityContext": {
        "runAsNonRoot": True, "allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]},
        "seccompProfile": {"type": "RuntimeDefault"},
    },
}  # fmt: skip


async def closed_nodes(
    controller: Controller, caches: ClusterCaches, claim: Item, old: Directory | None
) -> dict[str, str]:
    """Return the nodes on which a tenant's request may not put a claim's files, each with the reason.

    No node is closed for an administrator's request, or for a claim that pods use. Those pods have passed admission, so
    their own placement rules decide.
    """
    if REQUEST_TENANT not in claim.metadata.annotations or caches.pods_of(claim.key):
        return {}
    pods = [pod for pod in caches.pods.all() if pod.namespace == claim.namespace and not pod.finished]
    # The claim's present node counts as allowed only if the volume has had data. A volume without an identity may be
    # there merely because the tenant annotated the claim.
    used = {pod.spec.node_name for pod in pods} | ({old.node} if old is not None and old.identity else set())
    nodes, client = list(caches.nodes.all()), controller.client
    probes = {node.name: await _probe(client, claim, node.metadata.labels) for node in nodes}
    if not (may_select := any(isinstance(probe, Pod) for probe in probes.values())):
        # Admission refuses the probe for every node. Its rule may forbid node selectors as such, so a probe without a
        # selector is tried.
        probes = dict.fromkeys(probes, await _probe(client, claim, {}))
    is_unknown = all(isinstance(probe, str) for probe in probes.values())
    closed, doubtful = dict[str, str](), dict[str, str]()
    for node in (node for node in nodes if node.name not in used and not any(_selects(p, node) for p in pods)):
        if isinstance(probe := probes[node.name], str):
            (doubtful if is_unknown else closed)[node.name] = f"is closed to the namespace's pods: {probe}"
        elif probe.spec.node_name not in ("", node.name) or not node_affinity.matches_node_affinity(probe, node):
            closed[node.name] = "is closed to the namespace's pods: admission sends them elsewhere"
        elif not any(_tolerates(pod, node) for pod in (probe, *pods)):
            tolerant = await _probe(client, claim, node.metadata.labels if may_select else {}, node)
            reason = "has a taint that no pod of the namespace tolerates"
            (closed if isinstance(tolerant, str) else doubtful)[node.name] = reason
    if controller.context.settings.current.tenant_placement == "strict":
        return closed | {name: f"{why} (a pod that uses the claim would decide)" for name, why in doubtful.items()}
    return closed


def _tolerates(pod: Pod, node: Node) -> bool:
    return node_affinity.tolerates(pod, node, "NoSchedule", "NoExecute")


def _selects(pod: Pod, node: Node) -> bool:
    """Return whether a pod, which admission has accepted, asks for a node by its labels and may run there."""
    is_asking = bool(pod.spec.node_selector) and not pod.spec.node_name
    return is_asking and node_affinity.matches_node_affinity(pod, node) and _tolerates(pod, node)


async def _probe(client: Client, claim: Item, selector: Mapping[str, str], tolerated: Node | None = None) -> Pod | str:
    """Create a pod with this node selector in a dry run, and return it as admitted, or admission's reason to refuse it.

    The pod is in the claim's namespace, and tolerates the taints of the node `tolerated`.
    """
    taints = tolerated.spec.taints if tolerated is not None else ()
    tolerations = [{"key": taint.key, "value": taint.value, "effect": taint.effect} for taint in taints]
    spec = {"containers": [_PROBE], "nodeSelector": selector, "tolerations": tolerations}
    pod = {"metadata": {"generateName": "volume-probe-"}, "spec": spec}
    try:
        return decode(
            await client.create(resources.PODS, pod, claim.namespace, options=WriteOptions(dry_run=True)), Pod
        )
    except StatusError as error:
        if error.code not in (400, 403, 422):
            raise
        return error.message


async def _quota_keys(client: Client, claim: Item) -> dict[str, str]:
    """Return the resources that the quotas of a claim's namespace limit, each with the name of such a quota."""
    quotas = (decode(item, Item) for item in (await client.list(RESOURCE_QUOTAS, claim.namespace)).items)
    return {key: quota.name for quota in quotas for key in quota.spec.get("hard") or ()}


async def size_limit(client: Client, claim: Item, size: int) -> int | None:
    """Return the bytes that a transfer may write to a claim, or None for no limit.

    Raise BackupError if `size` is more.
    """
    counted = {f"{prefix}requests.storage" for prefix in ("", f"{class_of(claim)}.storageclass.storage.k8s.io/")}
    if REQUEST_TENANT not in claim.metadata.annotations or counted.isdisjoint(await _quota_keys(client, claim)):
        return None
    # The limit has some slack, because an archive has headers besides its files.
    if size > (limit := requested(claim) * 11 // 10 + _ARCHIVE_PADDING):
        raise BackupError(OVER_QUOTA)
    return limit


async def check_restore(client: Client, claim: Item, backup: Backup) -> None:
    """Raise BackupError if a restore would exceed a tenant's quota.

    Pods can write more to a local volume than its claim requests. So a claim that is as large as the original may get
    any backup of that original.
    """
    if requested(claim) < requested(msgspec.convert(claim_document(claim.name, backup), Item)):
        await size_limit(client, claim, backup.size)


async def check_class(client: Client, claim: Item, kind: Item) -> None:
    """Refuse a conversion to a class that a quota limits, because a conversion keeps the claim's class name."""
    for key, quota in (await _quota_keys(client, claim)).items():
        if key.startswith(f"{kind.name}.storageclass.storage.k8s.io/"):
            raise BackupError(
                f"quota {quota} limits the class {kind.name}, and would not count a converted claim; "
                f"create a claim of that class, and restore into it with --from {claim.name}"
            )


async def check_room_in(client: Client, claims: Sequence[Item], kind: Item) -> None:
    """Refuse to move claims to a class if a quota has no room for all of them.

    A dry run sees only one claim at a time.
    """
    needs = {"requests.storage": sum(map(requested, claims)), "persistentvolumeclaims": len(claims)}
    for quota in (decode(item, Item) for item in (await client.list(RESOURCE_QUOTAS, claims[0].namespace)).items):
        hard, used = quota.spec.get("hard") or {}, quota.status.get("used") or {}
        for resource, amount in needs.items():
            key = f"{kind.name}.storageclass.storage.k8s.io/{resource}"
            if key in hard and quantity.whole(used.get(key, "0")) + amount > quantity.whole(hard[key]):
                raise BackupError(f"quota {quota.name} limits {key} to {hard[key]}, which the move would exceed")
