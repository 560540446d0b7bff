"""Whether a new pod may start while its node cannot read the network policies."""

from __future__ import annotations

import asyncio
from ipaddress import IPv4Address

import pytest

from kybern.api import errors, resources
from kybern.client import kinds
from kybern.client.fake import FakeClient
from kybern.client.informer import Informers
from kybern.clock import LoopClock, run_virtual
from kybern.key import Key
from node.network.linux.nft import Table
from node.network.local_pods import LocalPods
from node.network.policies.compiler import HOOKS, POLICY_TABLE
from node.network.policies.enforcer import PolicyEnforcer


class WithoutPolicies(FakeClient):
    error: Exception | None = None

    async def list(self, resource, *arguments, **options):
        if self.error and resource == kinds.NETWORK_POLICIES.resource:
            raise self.error
        return await super().list(resource, *arguments, **options)


@pytest.mark.parametrize(
    ("name", "error", "starts"),
    [
        ("web", errors.unavailable("busy"), False),
        ("web", errors.forbidden("networkpolicies", "networking.k8s.io", "", "no role"), False),
        ("static", errors.unavailable("busy"), True),
    ],
    ids=["API unavailable", "not allowed", "static pod"],
)
def test_a_pod_waits_for_policies_that_may_exist(name, error, starts):
    async def steps():
        client, local = WithoutPolicies(LoopClock()), LocalPods()
        client.error = error
        client.put(resources.PODS, {"metadata": {"name": "web", "namespace": "shop"}})
        informers = Informers(client)
        pods = informers.of(kinds.PODS)
        local.follow(pods)
        enforcer = PolicyEnforcer(informers, local, Table("inet", POLICY_TABLE, HOOKS), LoopClock())
        following = asyncio.create_task(informers.run())
        await asyncio.sleep(1)
        (pod,) = pods.all()
        local.place(pod, IPv4Address("10.244.1.2"))

        waiting = asyncio.create_task(enforcer.enforced(Key("shop", name)))
        await asyncio.sleep(600)
        assert waiting.done() is starts
        client.error = None
        await asyncio.wait_for(waiting, 60)
        following.cancel()

    run_virtual(steps())
