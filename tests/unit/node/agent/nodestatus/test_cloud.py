"""What an agent does for a cloud's controller, on virtual time."""

import asyncio

from kybern.api import resources
from kybern.api.helpers.cloud import PROVIDED_NODE_IP
from kybern.api.types.cluster import CLOUD_UNINITIALIZED
from kybern.config.models import Cluster
from kybern.struct import replace
from tests.unit.node.agent.bench import scenario


def test_a_new_node_waits_for_the_cloud_with_its_address(tmp_path):
    async def steps(node):
        node.config = replace(node.config, cluster=Cluster(cloud_provider="external"))
        await node.start().ready()
        stored = node.client.read(resources.NODES, "n1")
        assert stored["spec"]["taints"] == [{"key": CLOUD_UNINITIALIZED, "value": "true", "effect": "NoSchedule"}]
        assert stored["metadata"]["annotations"][PROVIDED_NODE_IP] == "192.168.7.11"

    scenario(tmp_path, steps)


def test_a_report_keeps_an_address_that_the_cloud_has_added_just_before(tmp_path, monkeypatch):
    public = {"type": "ExternalIP", "address": "203.0.113.1"}

    async def steps(node):
        agent, patch = node.start(), node.client.patch
        await agent.ready()
        await asyncio.sleep(30)
        own = node.client.read(resources.NODES, "n1")["status"]["addresses"]

        async def after_the_cloud(resource, *arguments, **options):
            if resource == resources.NODES and options.get("subresource") == "status":
                monkeypatch.undo()
                await patch(resources.NODES, "n1", {"status": {"addresses": [*own, public]}}, subresource="status")
            return await patch(resource, *arguments, **options)

        monkeypatch.setattr(node.client, "patch", after_the_cloud)
        agent.registration.has_drbd = lambda: True
        await asyncio.sleep(30)
        assert node.client.read(resources.NODES, "n1")["status"]["addresses"] == [*own, public]

    scenario(tmp_path, steps)
