"""When the health checks ask the nodes about their connections to a site's pods, and what they report."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from dataclasses import replace

from kybern.api import resources
from kybern.api.types.ingresses import OWN_CONTROLLER, SERVING
from kybern.connections import NO_ANSWER, Attempt, Evidence
from kybern.linux import ETIMEDOUT
from kybern.sites import Counts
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
async def test_no_node_is_asked_about_a_site_without_policies_and_errors():
    async with site(GOOD, policy=False) as (cluster, visitors):
        await visitors.come(60, Counts(successes=5))
        assert cluster.asked == []


@virtual
async def test_errors_of_visitors_have_the_nodes_asked():
    async with site(BAD, policy=False) as (_, visitors):
        assert FINDING in await visitors.come(45, Counts(server_errors=1))


@virtual
async def test_a_blocked_site_is_reported_without_any_visitor_until_the_nodes_get_through():
    async with site(BAD, policy=True) as (cluster, visitors):
        assert FINDING in await visitors.come(15)
        cluster.evidence = GOOD
        await visitors.come(30)
        assert FINDING not in await cluster.found()


@virtual
async def test_a_good_answer_is_kept_until_a_policy_changes():
    async with site(GOOD, policy=True) as (cluster, visitors):
        await visitors.come(120)
        assert len(cluster.asked) == 1
        cluster.evidence = BAD
        await cluster.client.patch(resources.NETWORK_POLICIES, "p", {"spec": {"ingress": [{}]}}, NAMESPACE)
        assert FINDING in await visitors.come(15)


@virtual
async def test_a_node_that_cannot_tell_is_reported():
    async with site(replace(GOOD, silent={"n2": NO_ANSWER}), policy=True) as (_, visitors):
        assert "ConnectionsUnchecked ingress/web" in await visitors.come(15)
