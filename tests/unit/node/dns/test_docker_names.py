"""What pods that ask for Docker's names are told, and that no other pod is told the same."""

from __future__ import annotations

import asyncio

import dnslib
import pytest

from kybern.api import resources, wellknown
from kybern.api.helpers.docker_network import DOCKER_DNS, HOST_GATEWAY_NAMES, STABLE_ADDRESSES
from kybern.client import kinds
from kybern.client.informer import Informers
from kybern.clock import run_virtual
from node.dns import wire
from node.dns.docker_names import DockerNames
from node.dns.responder import Responder
from node.dns.services import InformerDirectory
from node.dns.zone import Zone
from node.network.informers import NetworkInformers
from node.network.local_pods import LocalPods
from tests.unit.node.dns.test_responder import World
from tests.unit.node.proxy.objects import SETTINGS, endpoint, service_document, slice_document

APP = "10.244.1.2"
FRONT = "10.244.1.3"
ORDINARY = "10.244.1.4"
FOREIGN = "10.244.1.5"
STABLE = "10.96.0.20"


@pytest.mark.parametrize(
    ("name", "answers"),
    [
        ("app.default.svc.cluster.local", {ORDINARY: [APP], FRONT: [STABLE], APP: [APP], FOREIGN: [STABLE]}),
        ("app", {FRONT: [STABLE], APP: [APP], ORDINARY: [], FOREIGN: []}),
        ("My_App.example", {FRONT: [STABLE], ORDINARY: []}),
        ("dnsrr", {FRONT: [APP]}),
        ("host.docker.internal", {FRONT: [str(SETTINGS.address)], ORDINARY: []}),
        ("www.example.org", {FRONT: ["192.0.2.1"]}),
        ("svc.cluster.local", {FRONT: []}),
    ],
)
def test_addresses_of_a_name_by_client(name: str, answers: dict[str, list[str]]) -> None:
    async def main() -> None:
        names = {STABLE_ADDRESSES: "gone,app-ip", wellknown.DNS_NAMES: "my_app.example"}
        services = [
            service_document("app", "None", annotations=names),
            service_document("app-ip", STABLE, selector={"app": "true"}),
            service_document("dnsrr", "None"),
        ]
        world = World(services, [slice_document([endpoint(APP)], service=service) for service in ("app", "dnsrr")])
        for address in (APP, FRONT, ORDINARY, FOREIGN):
            metadata = {
                "name": address,
                "namespace": "other" if address == FOREIGN else "default",
                "labels": {"app": str(address in (APP, FOREIGN)).lower()},
                "annotations": {
                    DOCKER_DNS: str(address != ORDINARY).lower(),
                    HOST_GATEWAY_NAMES: "host.docker.internal",
                },
            }
            world.client.put(
                resources.PODS, {"metadata": metadata, "spec": {"containers": []}, "status": {"podIP": address}}
            )
        world.informers = Informers(world.client)
        directory, pods = InformerDirectory(NetworkInformers(world.informers)), LocalPods()
        pods.follow(world.informers.of(kinds.PODS))
        responder = Responder(
            Zone(SETTINGS, directory), directory, world.forwarder, DockerNames(SETTINGS, directory, pods)
        )
        async with world.running():
            await asyncio.sleep(1)
            for client, addresses in answers.items():
                answer = responder.answer_now(bytes(dnslib.DNSRecord.question(name).pack()), tcp=False, client=client)
                if isinstance(answer, wire.Query):
                    answer = await responder.answer_later(answer, tcp=False, client=client)
                assert answer is not None
                assert [str(r.rdata) for r in dnslib.DNSRecord.parse(answer).rr if r.rtype == 1] == addresses, client

    run_virtual(main())
