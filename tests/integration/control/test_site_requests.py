"""What the masters tell about the requests of sites, on virtual time."""

from __future__ import annotations

import json
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.sites import Counts
from master.interface import UsageQuery
from tests.integration.control.findings import TENANT, checked
from tests.integration.control.visitors import Visitors
from tests.unit.master.cluster import NAMESPACE
from tests.virtual_time import virtual


@virtual
async def test_why_and_the_history_show_requests_to_the_sites_namespace_only():
    async with checked() as cluster:

        async def history(namespace: str) -> Any:
            answer = await cluster.world.server.handlers.usage(TENANT, UsageQuery("sites", namespace))
            return json.loads(answer)["items"]

        visitors = Visitors(cluster)
        await visitors.open_site()
        await cluster.let_tenant_view()
        await visitors.come(150, Counts(successes=12, client_errors=3, seconds=0.6))
        summary = (await cluster.why(resources.INGRESSES, "web", TENANT)).summary
        assert summary.endswith("192.0.2.1; 150 requests in 5 minutes (2xx: 120, 4xx: 30, about 40 ms each).")
        (site,) = await history(NAMESPACE)
        assert (site["kind"], site["name"]) == ("Ingress", "web")
        assert [site[name][-1] for name in ("requests", "clientErrors", "serverErrors")] == pytest.approx(
            [1, 0.2, 0], rel=1e-3
        )
        for foreign in ("", "kube-system"):
            with pytest.raises(StatusError, match="forbidden"):
                await history(foreign)

        await cluster.client.delete(resources.INGRESSES, "web", NAMESPACE)
        await visitors.create_ingress()
        await visitors.come(15)
        assert await history(NAMESPACE) == []
        assert "requests" not in (await cluster.why(resources.INGRESSES, "web")).summary
