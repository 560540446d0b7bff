"""The API server does not take what a tenant writes for the word of a node or a controller."""

from __future__ import annotations

from kybern.api import resources
from kybern.api.types.pods import MIRROR
from master.interface import Target
from tests.integration.apiserver.api import Api, node, pod
from tests.integration.apiserver.test_node_restriction import at


async def test_the_mirror_annotation_does_not_lead_to_another_pod(api: Api) -> None:
    await api.create(resources.NODES, node("n1") | at("192.0.2.1"))
    other = await api.create(resources.PODS, pod("other", nodeName="n1"))
    document = pod("a", nodeName="n1")
    document["metadata"]["annotations"] = {MIRROR: other["metadata"]["uid"]}
    created = await api.create(resources.PODS, document)
    await api.patch(resources.PODS, "a", {"status": {"podIP": "192.0.2.7"}}, sub="status")
    backend = await api.handlers.reach(api.user, Target(resources.PODS, "default", "a:80", "proxy"), verb="get")
    assert backend.location is not None
    assert backend.location.pod_uid == created["metadata"]["uid"]
