"""What the masters tell about the requests of sites, on virtual time."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.records.compose.docker_network import STABLE_ADDRESSES
from kybern.api.records.ingress.ingress_annotations import MAINTENANCE, NGINX
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from kybern.client.encrypted import Keyring
from kybern.client.memory_store import MemoryStore
from kybern.clock import rfc3339
from kybern.config.models import Alerts
from kybern.findings import Severity
from kybern.sites import RECENT, Counts, Sample
from master.alerts.alerter import Alerter, Surroundings
from master.alerts.local_copy import LocalCopy
from master.alerts.messages import Message
from master.alerts.setup import Setup
from master.alerts.transport import Outcome
from master.explain.kinds.traffic import is_failing
from master.interface import UsageQuery
from tests.integration.control.findings import TENANT, Checked, checked, service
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
async def test_a_failing_site_is_a_finding_with_its_log_and_an_alert_until_it_recovers(tmp_path: Path):
    async with checked() as cluster, alerting(cluster, tmp_path) as inbox:
        visitors = Visitors(cluster)
        await visitors.open_site()
        # The finding comes latest after good requests have filled the whole time that is judged.
        assert await visitors.come(RECENT, GOOD) == set()
        assert await visitors.come(180, Counts(server_errors=30)) == {"SiteFailing ingress/web"}
        (finding,) = await cluster.monitor.findings()
        assert finding.lines == (), "whoever sees findings may not be allowed to read logs"
        assert await cluster.monitor.output(finding) == ("the log behind ingress/web",)
        explained = (await cluster.why(resources.INGRESSES, "web")).finding
        assert explained is not None
        assert explained.cause.endswith("got a server error (5xx), although its pods are ready.")
        assert (explained.lines, explained.next.command.split()[-2]) == (("a secret",), "logs")
        await visitors.come(60, Counts(server_errors=30))
        assert inbox == ["Critical: SiteFailing ingress/web in default"], "four minutes after the first error"
        await visitors.come(45, GOOD)
        assert await cluster.found() == []
        await visitors.come(60, GOOD)
        assert inbox[1:] == ["Resolved: SiteFailing ingress/web in default"]


@contextlib.asynccontextmanager
async def alerting(cluster: Checked, folder: Path) -> AsyncIterator[list[str]]:
    """Run a master's alerter with the default settings. Yields the titles that its receiver has got."""
    titles: list[str] = []

    async def send(_: str, message: Message | None) -> Outcome:
        titles.extend([message.title.partition("] ")[2]] if message else ())
        return Outcome()

    setup = Setup("c", Alerts("alerts"), {"hook": "json://receiver.example/"})
    world = Surroundings(
        "m1", MemoryStore(), cluster.world.clock, LocalCopy(folder / "alerts", Keyring(())), lambda: setup,
        cluster.monitor.findings, cluster.monitor.output, node=lambda _: None, others=AsyncMock(return_value=[]),
        send=send, ping=AsyncMock(return_value=""), absence=AsyncMock(return_value=0.0),
    )  # fmt: skip
    async with asyncio.TaskGroup() as group:
        task = group.create_task(Alerter(world).run())
        yield titles
        task.cancel()


@virtual
async def test_an_ingress_that_is_not_counted_has_a_warning_and_still_answers():
    async with checked() as cluster:
        await Visitors(cluster).open_site()
        ingress = json.loads(await cluster.client.get(resources.INGRESSES, "web", NAMESPACE))
        about = {"kind": "Ingress", **{name: ingress["metadata"][name] for name in ("namespace", "name", "uid")}}
        event = {"metadata": {"name": "e"}, "involvedObject": about, "type": "Warning", "message": "no room"}
        event |= {"reason": "RequestsNotCounted", "lastTimestamp": rfc3339(cluster.world.clock.now())}
        await cluster.client.create(resources.EVENTS, event, NAMESPACE)
        explained = await cluster.why(resources.INGRESSES, "web")
        assert "answers at 192.0.2.1" in explained.summary
        assert explained.finding is not None
        assert (explained.finding.reason, explained.finding.severity) == ("RequestsNotCounted", Severity.WARNING)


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
    ("change", "cause"),
    [
        ({"selector": {"app": "wep"}}, "has the labels app=wep"),
        ({"ports": [{"port": 8080, "targetPort": "htp"}]}, "targets the port 'htp'"),
    ],
)
@virtual
async def test_a_site_whose_service_leads_nowhere_has_one_critical_finding(change, cause):
    async with checked() as cluster:
        visitors = Visitors(cluster)
        await visitors.open_site()
        await cluster.client.patch(resources.SERVICES, "web", {"spec": change}, NAMESPACE)
        await visitors.come(180, BAD)
        (finding,) = [found for found in await cluster.monitor.findings() if found.severity is Severity.CRITICAL]
        assert (str(finding.object), list(map(str, finding.affected))) == ("service/web", ["ingress/web"])
        assert cause in finding.cause


@virtual
async def test_a_site_that_is_scaled_to_zero_is_not_failing():
    async with checked() as cluster:
        visitors = Visitors(cluster)
        await visitors.open_site()
        await cluster.client.patch(resources.DEPLOYMENTS, "web", {"spec": {"replicas": 0}}, NAMESPACE)
        assert "SiteFailing ingress/web" not in await visitors.come(180, BAD)


@virtual
async def test_no_alert_arrives_after_the_last_error(tmp_path: Path):
    async with checked() as cluster, alerting(cluster, tmp_path) as inbox:
        visitors = Visitors(cluster)
        await visitors.open_site()
        await visitors.come(90, Counts(successes=900))
        await visitors.come(210, Counts(server_errors=30))
        await visitors.come(RECENT)
        assert inbox == []


@pytest.mark.parametrize(
    ("resource", "patch", "reason"),
    [
        (resources.INGRESSES, {"metadata": {"annotations": {MAINTENANCE: "true"}}}, "in maintenance"),
        (resources.DEPLOYMENTS, {"spec": {"replicas": 0}}, "not working"),
    ],
)
@virtual
async def test_planned_work_sends_no_alert(tmp_path: Path, resource, patch, reason):
    async with checked() as cluster, alerting(cluster, tmp_path) as inbox:
        visitors = Visitors(cluster)
        await visitors.open_site()
        await cluster.client.patch(resource, "web", patch, NAMESPACE)
        await visitors.come(RECENT, BAD)
        assert inbox == []
        assert reason in (await cluster.why(resources.INGRESSES, "web")).summary


@pytest.mark.parametrize("is_planned", [True, False])
@virtual
async def test_down_of_one_service_sends_no_alert_and_a_deleted_workload_does(tmp_path: Path, is_planned):
    async with checked() as cluster, alerting(cluster, tmp_path) as inbox:
        visitors, client = Visitors(cluster), cluster.client
        await visitors.open_site()
        marks = {"labels": {LABEL_COMPOSE_PROJECT: "shop"}, "annotations": {STABLE_ADDRESSES: "web-stable-ip"}}
        for resource in (resources.SERVICES, resources.INGRESSES):
            await client.patch(resource, "web", {"metadata": marks}, NAMESPACE)
        if not is_planned:
            await client.create(resources.SERVICES, service("web-stable-ip", "web"), NAMESPACE)
        await client.delete(resources.DEPLOYMENTS, "web", NAMESPACE)
        await visitors.come(RECENT, BAD)
        assert (inbox == []) is is_planned, inbox


async def ask_first(cluster: Checked, url: str) -> None:
    annotations = {f"{NGINX}auth-url": url}
    await cluster.client.patch(resources.INGRESSES, "web", {"metadata": {"annotations": annotations}}, NAMESPACE)


@virtual
async def test_a_login_server_without_ready_pods_is_the_cause_and_not_the_application():
    async with checked() as cluster:
        visitors = Visitors(cluster)
        await visitors.open_site()
        await cluster.deploy("login", 1, "absent")
        await cluster.client.create(resources.SERVICES, service("login", "login"), NAMESPACE)
        await ask_first(cluster, f"http://login.{NAMESPACE}.svc.cluster.local:8080/oauth2/auth")
        assert [text.split()[1] for text in await visitors.come(180, BAD)] == ["deployment/login"]
        explained = await cluster.why(resources.INGRESSES, "web")
        assert "login server" in explained.summary
        assert explained.finding is not None
        assert "absent" in explained.finding.cause


@virtual
async def test_a_failing_site_names_a_login_server_that_it_cannot_examine():
    async with checked() as cluster:
        visitors = Visitors(cluster)
        await visitors.open_site()
        # A Service of that name in its own namespace is another one.
        await cluster.client.create(resources.SERVICES, service("login", "nothing"), NAMESPACE)
        await ask_first(cluster, "http://user:secret@login.shared.svc:4180/auth?key=secret")
        assert "SiteFailing ingress/web" in await visitors.come(180, BAD)
        finding = (await cluster.why(resources.INGRESSES, "web")).finding
        assert finding is not None
        assert finding.cause.endswith("the proxy answers 500 itself if the login server login.shared.svc fails.")
        await ask_first(cluster, f"http://login.{NAMESPACE}.svc:8080/auth")
        await visitors.come(60, BAD)
        (finding,) = await cluster.monitor.findings()
        assert (str(finding.object), finding.severity) == ("service/login", Severity.CRITICAL)
        assert list(map(str, finding.affected)) == ["ingress/web"]


@pytest.mark.parametrize(
    ("quarters", "fails"),
    [
        pytest.param([BAD] * 9, True, id="a redirect before each error"),
        pytest.param([Counts(server_errors=1)] * 19, False, id="a quiet site"),
        pytest.param([Counts(client_errors=500, server_errors=5)] * 20, False, id="a scanner"),
        pytest.param([Counts(server_errors=900)] * 4, False, id="a restart"),
        pytest.param([Counts(successes=20, server_errors=10)] * 20, False, id="one broken page"),
        pytest.param([Counts(server_errors=99)] * 12 + [GOOD], False, id="an outage that has ended"),
        pytest.param(
            [*[Counts(server_errors=99)] * 7, *[GOOD] * 5, Counts(server_errors=99)], False, id="two short ones"
        ),
    ],
)
def test_what_counts_as_failing(quarters: list[Counts], fails: bool):
    assert is_failing([Sample(15 * number, counts) for number, counts in enumerate(quarters)]) is fails
