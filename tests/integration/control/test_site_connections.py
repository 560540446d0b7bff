"""When the health checks ask the nodes about their connections to a site's pods, and what they report."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from dataclasses import replace

from kybern.api import resources
from kybern.api.types.ingresses import OWN_CONTROLLER, SERVING
from kybern.connections import NO_ANSWER, Attempt, Evidence
from kybern.linux import ETIMEDOUT
from tests.integration.control.findings import Checked, checked
from tests.integration.control.visitors import Visitors
from tests.unit.master.cluster import NAMESPACE
from tests.virtual_time import virtual

REACHED = Attempt("n1", "", "10.244.1.5", 8080)
GOOD = Evidence((REACHED,), {"n1": frozenset({""})})
BAD = replace(GOOD, attempts=(replace(REACHED, error=ETIMEDOUT),))
FINDING = "BackendUnreachable ingress/web"


@contextlib.asynccontextmanager
async def site(evidence: Evidence, *, policy: bool) -> AsyncIterator[tuple[Checked, Visitors]]:
    async with checked() as cluster:
        visitors, cluster.evidence = Visitors(cluster), evidence
        status = {"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]}
        await cluster.client.patch(resources.NODES, "n1", {"status": status}, subresource="status")
        await cluster.client.patch(resources.NODES, "n1", {"metadata": {"labels": {SERVING: "true"}}})
        await visitors.open_site(OWN_CONTROLLER)
        if policy:
            await cluster.client.create(resources.NETWORK_POLICIES, {"metadata": {"name": "p"}, "spec": {}}, NAMESPACE)
        yield cluster, visitors


@virtual
async def test_a_site_that_works_is_tried_by_only_two_nodes():
    async with site(GOOD, policy=False) as (cluster, visitors):
        assert await visitors.come(120) == set()
        assert set(cluster.asked) == {2}


@virtual
async def test_a_site_that_stops_working_is_reported_without_any_visitor_or_policy():
    async with site(GOOD, policy=False) as (cluster, visitors):
        cluster.evidence = BAD
        assert FINDING in await visitors.come(60)


@virtual
async def test_one_failed_trial_is_no_finding_unless_all_nodes_confirm_it():
    async with site(GOOD, policy=False) as (cluster, visitors):
        cluster.of_samples = BAD
        assert await visitors.come(120) == set()
        assert None in cluster.asked


@virtual
async def test_a_node_that_restarts_is_no_finding_about_every_site():
    async with site(replace(GOOD, silent={"n2": NO_ANSWER}), policy=False) as (_, visitors):
        assert await visitors.come(120) == set()


@virtual
async def test_a_port_that_the_last_answer_lacks_is_asked_about_at_once():
    async with site(GOOD, policy=False) as (cluster, _):
        await asyncio.sleep(50)
        await cluster.found()
        cluster.evidence = Evidence((replace(REACHED, port_name="new"),), {"n1": frozenset({"new"})})
        ports = {"spec": {"ports": [{"name": "new", "port": 8080}]}}
        await cluster.client.patch(resources.SERVICES, "web", ports, NAMESPACE)
        assert await cluster.watch(20) == {()}


@virtual
async def test_all_ways_to_one_service_share_a_finding():
    async with site(BAD, policy=False) as (cluster, visitors):
        await cluster.client.patch(resources.SERVICES, "web", {"spec": {"type": "NodePort"}}, NAMESPACE)
        await visitors.come(30)
        (finding,) = await cluster.monitor.findings()
        assert [str(ref) for ref in (finding.object, *finding.affected)] == ["ingress/web", "service/web"]


@virtual
async def test_a_blocked_site_is_reported_without_any_visitor_until_the_nodes_get_through():
    async with site(BAD, policy=True) as (cluster, visitors):
        assert FINDING in await visitors.come(15)
        cluster.evidence = GOOD
        await visitors.come(30)
        assert FINDING not in await cluster.found()


@virtual
async def test_all_nodes_are_asked_at_once_when_a_policy_changes():
    async with site(GOOD, policy=True) as (cluster, visitors):
        await visitors.come(120)
        assert cluster.asked.count(None) == 1
        cluster.of_samples = GOOD
        cluster.evidence = BAD
        await cluster.client.patch(resources.NETWORK_POLICIES, "p", {"spec": {"ingress": [{}]}}, NAMESPACE)
        assert FINDING in await visitors.come(15)


@virtual
async def test_a_node_that_cannot_tell_is_reported():
    async with site(replace(GOOD, silent={"n2": NO_ANSWER}), policy=True) as (_, visitors):
        assert "ConnectionsUnchecked ingress/web" in await visitors.come(15)
