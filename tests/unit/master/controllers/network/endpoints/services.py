"""A Service, and the EndpointSlices and Endpoints that it gets."""

from __future__ import annotations

from kybern.api import resources
from kybern.document import Document
from tests.unit.master.cluster import NAMESPACE, World

SERVICE: Document = {
    "metadata": {"name": "web", "namespace": NAMESPACE, "labels": {"team": "a"}},
    "spec": {
        "selector": {"app": "web"},
        "clusterIP": "10.96.0.77",
        "clusterIPs": ["10.96.0.77"],
        "ports": [{"name": "http", "port": 80, "targetPort": 8080, "protocol": "TCP"}],
    },
}


def slices(world: World) -> list[Document]:
    return world.client.all(resources.ENDPOINT_SLICES)


def endpoints(world: World, condition: str = "ready") -> set[str]:
    return {
        e["targetRef"]["name"] for s in slices(world) for e in s["endpoints"] if e["conditions"].get(condition) is True
    }
