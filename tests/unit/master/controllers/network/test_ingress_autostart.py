"""When the masters have nodes start the built-in proxy."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.resources import Resource
from kybern.api.types.gateways import TABLE
from kybern.api.types.ingresses import AUTOSTART, AUTOSTARTED, DEFAULT_CLASS, NO_PROXY, PROXY_READY, SERVING
from kybern.client.controller import ControllerContext
from kybern.client.informer import Informers
from kybern.clock import run_virtual
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster, ClusterIngress
from master.controllers.network.ingresses import POD_GRACE, IngressController
from tests.unit.master.cluster import NAMESPACE, World, node

NGINX = {"metadata": {"name": "nginx"}, "spec": {"controller": "k8s.io/ingress-nginx"}}


class Scene(World):
    def __init__(self) -> None:
        super().__init__()
        self.live = LiveSettings(Cluster())
        for number, features in enumerate(([AUTOSTART], [AUTOSTART], []), 1):
            document = node(f"n{number}", self.clock.now())
            addresses = [{"type": "InternalIP", "address": f"192.168.7.{number}"}]
            document["status"] |= {"declaredFeatures": features, "addresses": addresses}
            self.client.put(resources.NODES, document)

    @contextlib.asynccontextmanager
    async def controlled(self) -> AsyncIterator[None]:
        informers = Informers(self.client)
        controller = IngressController(ControllerContext(self.client, informers, clock=self.clock, live=self.live))
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(run()) for run in (informers.run, controller.run)]
            await asyncio.sleep(1)
            yield
            for task in tasks:
                task.cancel()

    async def put(self, resource: Resource, name: str, **fields: Any) -> None:
        self.client.put(resource, {"metadata": {"name": name, "namespace": NAMESPACE}, **fields})
        await asyncio.sleep(1)

    async def remove(self, resource: Resource, name: str, namespace: str = NAMESPACE) -> None:
        await self.client.delete(resource, name, namespace, grace_seconds=0)
        await asyncio.sleep(1)

    def started(self) -> list[str]:
        nodes = [n["metadata"] for n in self.client.all(resources.NODES)]
        return sorted(n["name"] for n in nodes if n["labels"].get(SERVING) == AUTOSTARTED)

    def own_class(self) -> str:
        stored = self.client.read(resources.INGRESS_CLASSES, "kybern")
        return "none" if stored is None else (stored["metadata"].get("annotations") or {}).get(DEFAULT_CLASS, "false")

    def complaints(self) -> str:
        return " ".join(e["message"] for e in self.client.all(resources.EVENTS) if e["reason"] == NO_PROXY)

    def addresses(self) -> object:
        return self.client.all(resources.INGRESSES)[0].get("status", {}).get("loadBalancer", {}).get("ingress")


def test_proxies_run_from_the_first_ingress_to_the_last() -> None:
    async def main() -> None:
        scene = Scene()
        async with scene.controlled():
            assert (scene.started(), scene.own_class()) == ([], "none")
            await scene.put(resources.INGRESSES, "shop", spec={})
            assert (scene.started(), scene.own_class(), scene.addresses()) == (["n1", "n2"], "true", None)
            for status, message in (("False", "port 80 is in use"), ("True", "")):
                conditions = [
                    {"type": "Ready", "status": "True"},
                    {"type": PROXY_READY, "status": status, "message": message},
                ]
                await scene.client.patch(
                    resources.NODES, "n1", {"status": {"conditions": conditions}}, subresource="status"
                )
                await asyncio.sleep(1)
            assert scene.complaints() == "no node serves it: on n1, port 80 is in use"
            assert scene.addresses() == [{"ip": "192.168.7.1"}]
            await scene.remove(resources.INGRESSES, "shop")
            assert scene.started() == []

    run_virtual(main())


def test_a_gateway_starts_proxies_unless_autostart_is_off() -> None:
    async def main() -> None:
        scene = Scene()
        scene.client.put(resources.CONFIG_MAPS, {"metadata": TABLE._asdict()})
        async with scene.controlled():
            assert (scene.started(), scene.own_class()) == (["n1", "n2"], "none")
            scene.live.set(Cluster(ingress=ClusterIngress(autostart=False)))
            await scene.put(resources.INGRESSES, "shop", spec={})
            assert scene.started() == []
            assert "ingress.autostart is off" in scene.complaints()

    run_virtual(main())


@pytest.mark.parametrize("has_class", [True, False])
def test_another_controller_keeps_the_ingresses_without_a_class(has_class: bool) -> None:
    async def main() -> None:
        scene, theirs = Scene(), [{"ip": "192.0.2.1"}]
        if has_class:
            scene.client.put(resources.INGRESS_CLASSES, NGINX)
        async with scene.controlled():
            await scene.put(resources.INGRESSES, "a", spec={}, status={"loadBalancer": {"ingress": theirs}})
            assert (scene.started(), scene.own_class()) == ([], "none")
            await scene.put(resources.INGRESSES, "b", spec={"ingressClassName": "kybern"})
            assert (scene.started(), scene.own_class(), scene.addresses()) == (["n1", "n2"], "false", theirs)

    run_virtual(main())


def test_services_and_pods_keep_their_ports() -> None:
    async def main() -> None:
        scene = Scene()
        async with scene.controlled():
            await scene.put(resources.SERVICES, "edge", spec={"type": "LoadBalancer", "ports": [{"port": 443}]})
            containers = [{"name": "c", "ports": [{"containerPort": 80, "hostPort": 80}]}]
            await scene.put(resources.PODS, "edge", spec={"nodeName": "n1", "containers": containers})
            await scene.put(resources.INGRESSES, "shop", spec={})
            assert (scene.started(), scene.own_class()) == ([], "none")
            assert "on n1, pod default/edge has port 80; on n2, Service default/edge has port 443" in scene.complaints()
            await scene.remove(resources.SERVICES, "edge")
            await scene.remove(resources.PODS, "edge")
            assert scene.started() == ["n2"]
            await asyncio.sleep(2 * POD_GRACE)
            await scene.put(resources.SERVICES, "late", spec={"type": "LoadBalancer", "ports": [{"port": 80}]})
            assert scene.started() == ["n1", "n2"]

    run_virtual(main())


def test_only_configured_nodes_serve_if_there_are_any() -> None:
    async def main() -> None:
        scene = Scene()
        async with scene.controlled():
            await scene.put(resources.INGRESSES, "shop", spec={})
            await scene.client.patch(resources.NODES, "n1", {"metadata": {"labels": {SERVING: "true"}}})
            await asyncio.sleep(1)
            assert (scene.started(), scene.addresses()) == ([], [{"ip": "192.168.7.1"}])

    run_virtual(main())


def test_a_status_that_somebody_else_has_just_written_is_replaced_only_after_a_pause() -> None:
    async def main() -> None:
        scene, foreign = Scene(), [{"ip": "192.0.2.1"}]
        async with scene.controlled():
            await scene.put(resources.INGRESSES, "web", spec={})
            patch = {"status": {"loadBalancer": {"ingress": foreign}}}
            await scene.client.patch(resources.INGRESSES, "web", patch, NAMESPACE, subresource="status")
            await asyncio.sleep(1)
            assert scene.addresses() == foreign
            await asyncio.sleep(5)
            assert not scene.addresses()

    run_virtual(main())
