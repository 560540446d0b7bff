"""What pods that ask for Docker's names are told, and that no other pod is told the same."""

from __future__ import annotations

import asyncio

import dnslib
import pytest

from kybern.api import resources, wellknown
from kybern.api.records.compose.docker_network import (
    DOCKER_DNS,
    HOST_GATEWAY_NAMES,
    HOST_GATEWAY_SERVICE,
    SHARED_NETWORK,
    STABLE_ADDRESSES,
)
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
from tests.unit.node.dns.responding import World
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
        ("host.docker.internal", {FRONT: [APP], FOREIGN: [str(SETTINGS.address)], ORDINARY: []}),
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
                    HOST_GATEWAY_SERVICE: "dnsrr",
                },
            }
            world.client.put(
                resources.PODS, {"metadata": metadata, "spec": {"containers": []}, "status": {"podIP": address}}
            )
        world.informers = Informers(world.client)
        directory, pods = InformerDirectory(NetworkInformers(world.informers)), LocalPods()
        pods.follow(world.informers.of(kinds.PODS))
        responder = Responder(
            Zone(SETTINGS, directory),
            directory,
            world.forwarder,
            DockerNames(SETTINGS, directory, pods, world.informers.of(kinds.NAMESPACES).get),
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


def test_a_name_on_a_shared_network_resolves_only_between_namespaces_that_are_on_it() -> None:
    async def main() -> None:
        network = {f"{SHARED_NETWORK}proxy": "true"}
        world = World([], [])
        # The tenant labels its own pod and Service, and cannot label its namespace.
        for namespace, labels in (("a-tenant", {}), ("data", network), ("shop", network)):
            world.client.put(resources.NAMESPACES, {"metadata": {"name": namespace, "labels": labels}})
        for namespace, name, labels, address in (
            ("a-tenant", "db", network, "10.96.0.66"),
            ("data", "db", network, STABLE),
            ("data", "private", {}, "10.96.0.21"),
        ):
            service = service_document(name, address)
            service["metadata"] |= {"namespace": namespace, "labels": labels}
            world.client.put(resources.SERVICES, service)
        for address, namespace, labels in ((APP, "shop", network), (FRONT, "shop", {}), (FOREIGN, "other", network)):
            metadata = {"name": address, "namespace": namespace, "labels": labels, "annotations": {DOCKER_DNS: "true"}}
            pod = {"metadata": metadata, "spec": {"containers": []}, "status": {"podIP": address}}
            world.client.put(resources.PODS, pod)
        world.informers = Informers(world.client)
        directory, pods = InformerDirectory(NetworkInformers(world.informers)), LocalPods()
        pods.follow(world.informers.of(kinds.PODS))
        names = DockerNames(SETTINGS, directory, pods, world.informers.of(kinds.NAMESPACES).get)

        def target(client: str, name: str) -> str:
            answer = names.lookup(client, tuple(name.split(".")), 1)
            return ".".join(answer.alias or ()) if answer is not None else ""

        async with world.running():
            await asyncio.sleep(1)
            assert target(APP, "db") == target(APP, "db.shop.svc.cluster.local") == "db.data.svc.cluster.local"
            assert [target(APP, "private"), target(FRONT, "db"), target(FOREIGN, "db")] == ["", "", ""]

    run_virtual(main())
