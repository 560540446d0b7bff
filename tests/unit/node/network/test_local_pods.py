"""This node's pods, and who waits for their rules."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from ipaddress import IPv4Address
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.types import Pod
from kybern.client import kinds
from kybern.client.fake import FakeClient
from kybern.client.informer import Informer
from kybern.clock import run_virtual
from kybern.key import Key
from node.network.interface import FakePodNetwork, NetworkError
from node.network.local_pods import LocalPods
from node.network.pods.policy_gate import GuardedPodNetwork

WEB = Key("default", "web")


def pod_document(uid: str = "1", address: str = "", **spec: Any) -> dict[str, Any]:
    return {
        "metadata": {"namespace": "default", "name": "web", "uid": uid},
        "spec": {"nodeName": "n1", "containers": [{"name": "c"}], **spec},
        "status": {"phase": "Running", "podIP": address},
    }


def test_an_address_comes_from_the_agent_and_after_a_restart_from_the_status() -> None:
    async def main() -> None:
        client, pods = FakeClient(), LocalPods()
        informer: Informer[Pod] = Informer(client, kinds.PODS)
        pods.follow(informer)
        client.put(resources.PODS, pod_document())
        running = asyncio.create_task(informer.run())
        await pods.synced()
        assert pods.get(WEB) is None
        pod = informer.get(WEB)
        assert pod is not None
        pods.place(pod, IPv4Address("10.244.1.7"))
        # The status is older than what the agent said: of the sandbox before this one.
        client.put(resources.PODS, pod_document(address="10.244.1.3"))
        await asyncio.sleep(0.1)
        assert [p.address for p in pods.all()] == [IPv4Address("10.244.1.7")]
        # Another pod of that name.
        await client.delete(resources.PODS, "web", "default", grace_seconds=0)
        client.put(resources.PODS, pod_document("2", "10.244.1.9"))
        await asyncio.sleep(0.1)
        assert [p.address for p in pods.all()] == [IPv4Address("10.244.1.9")]
        client.put(resources.PODS, pod_document("2", "192.168.7.11", hostNetwork=True))
        await asyncio.sleep(0.1)
        assert not list(pods.all())
        running.cancel()
        with suppress(asyncio.CancelledError):
            await running

    run_virtual(main())


def test_a_pod_whose_rules_are_not_in_force_does_not_start() -> None:
    class Stuck:
        async def enforced(self, pod: Key) -> None:
            await asyncio.sleep(3600)

    async def main() -> None:
        network = GuardedPodNetwork(FakePodNetwork(), LocalPods(), [Stuck()])
        pod = kinds.PODS.view()
        with pytest.raises(NetworkError, match="not in force after 15 s"):
            await network.admit(pod, "10.244.1.5")

    run_virtual(main())
