"""Workloads for tests that lose a node, and the taints that the node gets."""

from __future__ import annotations

from kybern.api import resources
from kybern.document import Document
from tests.unit.master.cluster import NAMESPACE, World, deployment


def patient(seconds: int | None) -> list[Document]:
    """Tolerations for lost nodes; without a limit when `seconds` is None."""
    limit = {} if seconds is None else {"tolerationSeconds": seconds}
    keys = ("node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable")
    return [{"key": key, "operator": "Exists", "effect": "NoExecute", **limit} for key in keys]


async def deployed(world: World, replicas: int, tolerations: list[Document]) -> None:
    manifest = deployment(replicas=replicas)
    manifest["spec"]["template"]["spec"]["tolerations"] = tolerations
    await world.client.create(resources.DEPLOYMENTS, manifest, NAMESPACE)
    await world.until(lambda: world.rolled_out("web"))


def taints(world: World, node: str) -> set[tuple[str, str]]:
    stored_node = world.client.read(resources.NODES, node)
    assert stored_node is not None
    return {(t["key"].rpartition("/")[2], t["effect"]) for t in stored_node["spec"].get("taints") or ()}
