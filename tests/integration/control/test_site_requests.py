"""What the masters tell about the requests of sites, on virtual time."""

from __future__ import annotations

import json
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.explain.kinds.traffic import is_failing
from kybern.sites import Counts, Sample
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


GOOD, BAD = Counts(successes=30), Counts(redirects=15, server_errors=15)


@virtual
async def test_a_failing_site_is_a_finding_with_its_log_until_it_recovers():
    async with checked() as cluster:
        visitors = Visitors(cluster)
        await visitors.open_site()
        assert await visitors.come(300, GOOD) == set()
        # With the alerts' delay, that is within four minutes.
        assert await visitors.come(180, Counts(server_errors=30)) == {"SiteFailing ingress/web"}
        (finding,) = await cluster.monitor.findings()
        assert finding.lines == (), "whoever sees findings may not be allowed to read logs"
        assert await cluster.monitor.output(finding) == ("the log behind ingress/web",)
        explained = (await cluster.why(resources.INGRESSES, "web")).finding
        assert explained is not None
        assert explained.cause.endswith("got a server error (5xx), although its pods are ready.")
        assert (explained.lines, explained.next.command.split()[-2]) == (("a secret",), "logs")
        await visitors.come(45, GOOD)
        assert await cluster.found() == []


@virtual
async def test_a_site_without_ready_pods_leaves_the_finding_to_them():
    async with checked() as cluster:
        visitors, client = Visitors(cluster), cluster.client
        await visitors.open_site()

        async def roll_out(image: str) -> None:
            template = {"spec": {"containers": [{"name": "c", "image": image}]}}
            spec = {"strategy": {"type": "Recreate", "rollingUpdate": None}, "template": template}
            await client.patch(resources.DEPLOYMENTS, "web", {"spec": spec}, NAMESPACE)

        await roll_out("absent")
        found = await visitors.come(180, BAD)
        assert [text.split()[1] for text in found] == ["deployment/web"]
        await roll_out("v2")
        # Nobody comes to see that it works again, and the errors are still the latest requests.
        assert "SiteFailing ingress/web" not in await visitors.come(90)


@pytest.mark.parametrize(
    ("quarters", "fails"),
    [
        pytest.param([BAD] * 9, True, id="a redirect before each error"),
        pytest.param([Counts(server_errors=1)] * 19, False, id="a quiet site"),
        pytest.param([Counts(client_errors=500, server_errors=5)] * 20, False, id="a scanner"),
        pytest.param([Counts(server_errors=900)] * 5, False, id="a restart"),
        pytest.param([Counts(successes=20, server_errors=10)] * 20, False, id="one broken page"),
    ],
)
def test_what_counts_as_failing(quarters: list[Counts], fails: bool):
    assert is_failing([Sample(15 * number, counts) for number, counts in enumerate(quarters)]) is fails
