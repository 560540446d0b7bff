"""A published port that is taken, for a user who may see only the project's namespace."""

from functools import partial
from unittest.mock import AsyncMock

from cli.compose.observe import exposure
from kybern.api.errors import forbidden
from kybern.api.resources import CONFIG_MAPS, NODES, SERVICES
from kybern.config import settings
from master.controllers.network.load_balancers import FINALIZER, LoadBalancerController
from tests.integration.control.compose_shop import open_shop
from tests.waiting import eventually_async


async def test_a_port_that_cannot_be_checked_gets_a_note_and_ps_marks_it(tmp_path, monkeypatch):
    async def refuse(*_):
        raise forbidden("services", "", "", "no")

    monkeypatch.setattr(exposure, "read_others", refuse)
    async with open_shop(tmp_path, monkeypatch) as shop:
        addresses = [{"type": "InternalIP", "address": "10.0.0.11"}]
        await shop.world.client.patch(NODES, "n1", {"status": {"addresses": addresses}}, subresource="status")
        await shop.apply("ports: ['22:22', '8000:80'], x-kybern: {https: a.test}")
        assert "may not see whether another project has them" in shop.said
        assert "may not see whether another project has a.test" in shop.said

        async def is_marked():
            (status,) = await shop.status()
            return status.ports == ["22:22 (not served)", "8000:80"]

        await eventually_async(is_marked, "ps marks the port of ssh")


async def test_up_and_ps_name_a_clouds_load_balancer(tmp_path, monkeypatch):
    async def ports():
        (status,) = await shop.status()
        return status.ports

    # The rig's masters do not follow the stored settings, and would give the Service the nodes' addresses.
    monkeypatch.setattr(LoadBalancerController, "reconcile", AsyncMock(return_value=None))
    async with open_shop(tmp_path, monkeypatch) as shop:
        stored = {"metadata": {"name": settings.NAME}, "data": {settings.KEY: "cloud_provider: external"}}
        await shop.world.client.create(CONFIG_MAPS, stored, settings.NAMESPACE)
        await shop.apply("ports: ['8000:80']")
        assert "the cloud makes a load balancer" in shop.said
        patch = partial(shop.world.client.patch, SERVICES, "db-published", namespace="shop")
        await patch({"metadata": {"finalizers": [FINALIZER]}})
        assert await ports() == ["8000:80 (not served)"]
        await patch({"status": {"loadBalancer": {"ingress": [{"hostname": "lb.test"}]}}}, subresource="status")
        assert await ports() == ["lb.test:8000:80"]
