"""A published port that is taken, for a user who may see only the project's namespace."""

from kybern.admin.compose.cluster.status import project_status
from kybern.admin.compose.observe import exposure
from kybern.api.errors import forbidden
from kybern.api.resources import NODES
from tests.integration.control.compose_shop import open_shop
from tests.waiting import eventually_async


async def test_a_port_that_cannot_be_checked_gets_a_note_and_ps_marks_it(tmp_path, monkeypatch):
    async def refuse(*_):
        raise forbidden("services", "", "", "no")

    monkeypatch.setattr(exposure, "_read_others", refuse)
    async with open_shop(tmp_path, monkeypatch) as shop:
        addresses = [{"type": "InternalIP", "address": "10.0.0.11"}]
        await shop.world.client.patch(NODES, "n1", {"status": {"addresses": addresses}}, subresource="status")
        await shop.apply("ports: ['22:22', '8000:80'], x-kybern: {https: a.test}")
        assert "may not see whether another project has them" in shop.said
        assert "may not see whether another project has a.test" in shop.said

        async def is_marked():
            (status,) = await project_status(shop.client, ())
            return status.ports == ["22:22 (not served)", "8000:80"]

        await eventually_async(is_marked, "ps marks the port of ssh")
