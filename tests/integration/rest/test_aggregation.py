"""Another API server behind this one: an APIService leads to a pod, through the agent of its node."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import json
import ssl
from collections.abc import AsyncIterator, Callable
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from aiohttp import web
from cryptography import x509
from yarl import URL

from kybern import pki
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds.apiregistration import API_SERVICES
from kybern.client.controller import ControllerContext
from kybern.client.informer import Informers
from kybern.client.memory_store import MemoryStore
from kybern.config.models import Cluster
from master.apiserver.bootstrap.front_proxy import ClusterAuthenticationTrustController
from master.apiserver.local_client import LocalClient
from master.apiserver.server import ApiServer
from master.auth import users
from master.controllers.api.namespaces import NamespaceController
from master.rest.aggregation import availability
from master.rest.aggregation.namespace_cleanup import sweep
from master.rest.server import RestServer
from tests.integration.apiserver.bootstrapping import bootstrap
from tests.integration.rest.agent import FakeAgent, start_agent
from tests.integration.rest.serving import Served, make_config, tls
from tests.ports import free_port

NOW = datetime.now(UTC)
AUTHORITY = pki.new_ca("extensions", NOW)
GROUP = "tastes.example.com"
BASE = f"/apis/{GROUP}/v1"
RESOURCES = [
    {"name": "fruits", "kind": "Fruit", "namespaced": True, "verbs": ["get", "list", "delete"], "shortNames": ["fr"]},
    {"name": "fruits/peel", "kind": "Peel", "namespaced": True, "verbs": ["create"]},
]


class Extension:
    """An extension server that tells what it was asked, and by whom."""

    def __init__(self) -> None:
        self.certificates: set[str] = set()
        # What it stores in the namespace `bowl`, with finalizers.
        self.bowl: dict[str, list[str]] = {"kiwi": [], "plum": ["stone"]}

    async def answer(self, request: web.BaseRequest) -> web.StreamResponse:
        assert request.transport is not None
        der = request.transport.get_extra_info("ssl_object").getpeercert(True)
        self.certificates.add(pki.identity_of(x509.load_der_x509_certificate(der)).name)
        match request.path:
            case "/apis/tastes.example.com/v1" | "/apis/metrics.k8s.io/v1beta1":
                return web.json_response({"kind": "APIResourceList", "resources": RESOURCES})
            case "/openapi/v3":
                where = {"serverRelativeURL": f"/openapi/v3{BASE}?hash=AB12"}
                return web.json_response({"paths": {BASE.strip("/"): where}})
            case "/openapi/v3/apis/tastes.example.com/v1":
                return web.json_response({"openapi": "3.0.0", "components": {"schemas": {"Fruit": {}}}})
        if request.path.startswith(f"{BASE}/namespaces/bowl/fruits"):
            if request.method == "DELETE" and not self.bowl[request.url.name]:
                del self.bowl[request.url.name]
            return web.json_response(
                {"items": [{"metadata": {"name": n, "finalizers": f}} for n, f in self.bowl.items()]}
            )
        if request.path.endswith("/moved"):
            return web.Response(status=307, headers={"Location": "/version"})
        if request.query.get("watch"):
            stream = web.StreamResponse(headers={"Content-Type": "application/json"})
            await stream.prepare(request)
            await stream.write(b'{"type":"ADDED"}\n')
            await asyncio.Event().wait()
        if request.path.endswith("/talk"):
            socket = web.WebSocketResponse(protocols=("plain",))
            await socket.prepare(request)
            await socket.send_str(", ".join(request.headers.getall("Sec-WebSocket-Protocol")))
            return socket
        headers = [[k, v] for k, v in request.headers.items() if k.lower().startswith(("x-remote", "auth", "imperson"))]
        return web.json_response({"path": request.rel_url.raw_path_qs, "headers": headers})


class World:
    """An API server with its doors, a node's agent, and an extension server in a pod there."""

    def __init__(self, served: Served, client: LocalClient, extension: Extension, port: int) -> None:
        self.served = served
        self.client = client
        self.extension = extension
        self.port = port

    async def expose(self) -> None:
        """The pod becomes the Service's endpoint."""
        target = {"kind": "Pod", "name": "taster", "namespace": "team"}
        subsets = [{"addresses": [{"ip": "10.244.0.9", "targetRef": target}], "ports": [{"port": self.port}]}]
        await self.client.create(resources.ENDPOINTS, {"metadata": {"name": "taster"}, "subsets": subsets}, "team")

    async def register(self, **spec: Any) -> None:
        """Somebody applies the APIService."""
        service = {"namespace": "team", "name": "taster"}
        bundle = base64.b64encode(AUTHORITY.cert_pem).decode()
        spec = {
            "group": GROUP, "version": "v1", "service": service, "caBundle": bundle, "groupPriorityMinimum": 100,
            "versionPriority": 10, **spec,
        }  # fmt: skip
        name = f"{spec['version']}.{spec['group']}"
        await self.client.create(API_SERVICES, {"metadata": {"name": name}, "spec": spec})

    async def condition(self, reason: str) -> str:
        """Wait until the APIService says so; the condition's message."""
        async with asyncio.timeout(30):
            while True:
                api_service = await self.get(f"/apis/apiregistration.k8s.io/v1/apiservices/v1.{GROUP}")
                for condition in (api_service.get("status") or {}).get("conditions") or ():
                    if condition["reason"] == reason:
                        return str(condition["message"])
                await asyncio.sleep(0.02)

    async def get(self, path: str, expected: int = 200, headers: dict[str, str] | None = None) -> Any:
        """What an administrator is answered."""
        async with self.served.session() as session, session.get(path, headers=headers) as response:
            assert response.status == expected, await response.text()
            return await response.json(content_type=None)


@contextlib.asynccontextmanager
async def listening(answer: Callable[..., Any], port: int, folder: Path) -> AsyncIterator[None]:
    leaf = pki.issue(AUTHORITY, pki.Identity("x"), NOW, hosts=["taster.team.svc"], server=True)
    leaf.write(folder / "x.crt", folder / "x.key")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(folder / "ca.crt"))
    context.load_cert_chain(folder / "x.crt", folder / "x.key")
    context.verify_mode = ssl.CERT_REQUIRED
    runner = web.ServerRunner(web.Server(answer, handler_cancellation=True), shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", port, ssl_context=context).start()
    yield
    await runner.cleanup()


@pytest.fixture
async def world(tmp_path: Path) -> AsyncIterator[World]:
    config, store, extension, port = make_config(tmp_path), MemoryStore(), Extension(), free_port()
    agent_port = free_port()
    agent = await start_agent(FakeAgent(), f"127.0.0.1:{agent_port}", tls(tmp_path, "node"))
    async with ApiServer(store, cluster=Cluster()) as server, listening(extension.answer, port, tmp_path):
        client = LocalClient(server.handlers, users.APISERVER)
        await bootstrap(server)
        await ClusterAuthenticationTrustController(client, config.client_tls, server.lookup).write()
        node = {"addresses": [{"type": "InternalIP", "address": "127.0.0.1"}]}
        node["daemonEndpoints"] = {"kubeletEndpoint": {"Port": agent_port}}  # type: ignore[assignment]
        await client.create(resources.NODES, {"metadata": {"name": "n1"}})
        await client.patch(resources.NODES, "n1", {"status": node}, subresource="status")
        await client.create(resources.NAMESPACES, {"metadata": {"name": "team"}})
        await client.create(resources.SERVICE_ACCOUNTS, {"metadata": {"name": "default"}}, "team")
        spec = {"nodeName": "n1", "containers": [{"name": "c", "image": "i"}]}
        await client.create(resources.PODS, {"metadata": {"name": "taster"}, "spec": spec}, "team")
        await client.create(
            resources.SERVICES, {"metadata": {"name": "taster"}, "spec": {"ports": [{"port": 443}]}}, "team"
        )
        rest = RestServer(server.handlers, server.authenticator, config, lookup=server.lookup, client=client)
        await rest.start()
        assert rest.extensions is not None
        running = asyncio.create_task(rest.extensions.run())
        yield World(Served(rest, config, tmp_path), client, extension, port)
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
        await rest.stop()
    await agent.stop(0)


async def test_requests_are_proxied_with_identity_headers(world: World) -> None:
    await world.expose()
    await world.register()
    await world.condition("Passed")
    acting = {"Impersonate-User": "ann", "Impersonate-Group": "system:masters", "Impersonate-Extra-A%2FB": "1"}
    path = f"{BASE}/namespaces/team/fruits/kiwi/peel/deep%2Fer?x=1"
    echoed = await world.get(path, headers={"X-Remote-User": "mallory", "x-remote-group": "liars", **acting})
    assert echoed["path"] == path
    assert echoed["headers"] == [
        ["X-Remote-User", "ann"], ["X-Remote-Group", "system:masters"], ["X-Remote-Group", "system:authenticated"],
        ["X-Remote-Extra-a%2Fb", "1"],
    ]  # fmt: skip
    # Extension servers are told to believe this certificate's name, and no other client's.
    trusted = await world.get("/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication")
    assert trusted["data"]["requestheader-allowed-names"] == '["system:kybern:master:m1"]'
    assert trusted["data"]["requestheader-client-ca-file"] == (world.served.folder / "ca.crt").read_text()
    assert world.extension.certificates == {"system:kybern:master:m1"}
    # yarl would clean the path of a request, so this one is written by hand.
    async with world.served.session() as session:
        url = URL(f"{world.served.url}{BASE}/namespaces/team/%2e%2e/other/fruits", encoded=True)
        async with session.get(url) as response:
            assert response.status == 400
    refused = await world.get(f"{BASE}/fruits", 403, {"Impersonate-User": "ben"})
    assert 'User "ben" cannot list resource "fruits" in API group "tastes.example.com"' in refused["message"]


async def test_a_service_with_only_an_endpoint_slice_is_reached(world: World) -> None:
    await world.register()
    await world.condition("EndpointsNotFound")
    endpoint = {"addresses": ["10.244.0.9"], "targetRef": {"kind": "Pod", "name": "taster"}}
    by_hand = {
        "metadata": {"name": "by-hand", "labels": {"kubernetes.io/service-name": "taster"}}, "addressType": "IPv4",
        "endpoints": [{**endpoint, "conditions": {"ready": False}}], "ports": [{"port": world.port}],
    }  # fmt: skip
    await world.client.create(resources.ENDPOINT_SLICES, by_hand, "team")
    await world.condition("MissingEndpoints")
    await world.client.patch(resources.ENDPOINT_SLICES, "by-hand", {"endpoints": [endpoint]}, "team")
    await world.condition("Passed")
    await world.get(f"{BASE}/fruits")


async def test_cve_2022_3172_a_redirect_is_not_passed_on(world: World) -> None:
    await world.expose()
    await world.register()
    await world.condition("Passed")
    for headers in ({}, {"Connection": "Upgrade", "Upgrade": "websocket"}):
        assert "redirect" in (await world.get(f"{BASE}/fruits/moved", 502, headers))["message"]


async def test_watches_and_upgrades_stream_through(world: World) -> None:
    await world.expose()
    await world.register()
    await world.condition("Passed")
    async with world.served.session() as session:
        async with session.get(f"{BASE}/fruits?watch=1") as response:
            assert await response.content.readline() == b'{"type":"ADDED"}\n'
        # A browser's token is for this server alone.
        async with session.ws_connect(f"{BASE}/namespaces/team/fruits/kiwi/talk", protocols=("plain",)) as socket:
            assert await socket.receive_str(timeout=10) == "plain"


async def test_discovery_includes_extension_server_and_survives_its_outage(world: World) -> None:
    await world.register()
    assert await world.condition("EndpointsNotFound") == 'cannot find endpoints for service/taster in "team"'
    # Nobody waits for it, and everything else is as ever.
    assert "is not responding" in (await world.get(f"{BASE}/fruits", 503))["message"]
    form = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"

    async def told() -> Any:
        items = (await world.get("/apis", headers={"Accept": form}))["items"]
        assert {"apps", GROUP} <= {i["metadata"]["name"] for i in items}
        return next(i for i in items if i["metadata"]["name"] == GROUP)["versions"]

    assert await told() == [{"version": "v1", "freshness": "Stale"}]
    await world.expose()
    await world.condition("Passed")
    [version] = await told()
    assert (version["freshness"], [r["resource"] for r in version["resources"]]) == ("Current", ["fruits"])
    assert version["resources"][0]["subresources"][0]["subresource"] == "peel"
    assert (await world.get(f"/apis/{GROUP}"))["preferredVersion"]["groupVersion"] == f"{GROUP}/v1"
    where = (await world.get("/openapi/v3"))["paths"][BASE.strip("/")]["serverRelativeURL"]
    assert where.endswith("?hash=AB12")
    assert "Fruit" in (await world.get(where))["components"]["schemas"]


async def test_an_api_service_overrides_a_built_in_version(world: World) -> None:
    await world.expose()
    spec = {"group": "batch", "version": "v1"}
    await world.register(**spec)
    path = "/apis/batch/v1/namespaces/team/jobs"
    assert "batch" in (await world.get(path, 503))["message"]
    await world.client.delete(API_SERVICES, "v1.batch")
    assert (await world.get(path))["kind"] == "JobList"


async def test_a_certificate_of_another_service(world: World) -> None:
    await world.expose()
    other = base64.b64encode(pki.new_ca("others", NOW).cert_pem).decode()
    await world.register(caBundle=other)
    assert "certificate verify failed" in await world.condition("FailedDiscoveryCheck")
    patch = {"spec": {"caBundle": None, "insecureSkipTLSVerify": True}}
    await world.client.patch(API_SERVICES, f"v1.{GROUP}", patch)
    await world.condition("Passed")


async def test_a_metrics_server_takes_over_once_it_answers(world: World) -> None:
    nodes = "/apis/metrics.k8s.io/v1beta1/nodes"
    await world.register(group="metrics.k8s.io", version="v1beta1")
    assert (await world.get(nodes))["kind"] == "NodeMetricsList"
    assert any(r["name"] == "nodes" for r in (await world.get("/apis/metrics.k8s.io/v1beta1"))["resources"])
    await world.expose()
    async with asyncio.timeout(30):
        while True:
            node_metrics = await world.get(nodes)
            if node_metrics.get("path") == nodes:
                break
            await asyncio.sleep(0.02)


async def test_autoscaler_requests_use_its_own_identity(world: World) -> None:
    extensions = world.served.server.extensions
    assert extensions is not None
    with pytest.raises(StatusError) as refused:
        await extensions.get(users.AUTOSCALER, "/apis/custom.metrics.k8s.io/v1beta2/namespaces/team/pods/*/hits")
    assert refused.value.code == 404
    await world.register()
    await world.expose()
    await world.condition("Passed")
    answer = json.loads(
        await extensions.get(users.AUTOSCALER, f"{BASE}/namespaces/team/pods/*/hits?labelSelector=a%3Db")
    )
    assert answer["path"] == f"{BASE}/namespaces/team/pods/*/hits?labelSelector=a%3Db"
    assert ["X-Remote-User", "system:serviceaccount:kube-system:horizontal-pod-autoscaler"] in answer["headers"]


@pytest.mark.parametrize(("group", "holds"), [(GROUP, True), ("external.metrics.k8s.io", False)])
async def test_an_api_service_without_its_service_holds_namespaces_as_its_finding_says(
    group: str, holds: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    spec = {"group": group, "version": "v1", "service": {"namespace": "add-on", "name": "api"}}
    server = availability.ExtensionServer(f"v1.{group}", "uid", spec, state=("ServiceNotFound", "it is not present"))
    extensions = Mock(all=lambda: [server])
    assert bool((await sweep(extensions, "team"))[1]) == holds
    assert not (await sweep(extensions, "add-on"))[1]
    monkeypatch.setattr(availability, "problems", reported := Mock())
    availability._report(server)
    assert ("keeps namespaces" in reported().report.call_args.args[0].cause) == holds


async def test_namespace_deletion_deletes_aggregated_objects(world: World) -> None:
    assert world.served.server.extensions is not None
    await world.register()
    await world.register(group="custom.metrics.k8s.io")
    await world.condition("EndpointsNotFound")
    await world.client.create(resources.NAMESPACES, {"metadata": {"name": "bowl"}})
    await world.client.delete(resources.NAMESPACES, "bowl")
    context = ControllerContext(world.client, Informers(world.client))
    controller = NamespaceController(context, sweep=partial(sweep, world.served.server.extensions))

    async def namespaces_say(text: str, *, present: bool = True) -> None:
        while True:
            if (text in json.dumps(await world.get("/api/v1/namespaces"))) == present:
                return
            await asyncio.sleep(0.1)

    async with asyncio.timeout(60), asyncio.TaskGroup() as group:
        tasks = [group.create_task(context.informers.run()), group.create_task(controller.run())]
        await namespaces_say(f"APIService v1.{GROUP} does not answer")
        await world.expose()
        await namespaces_say("stone in 1 resource instances")
        world.extension.bowl["plum"].clear()
        # The metrics server, which never answers, does not hold it up.
        await namespaces_say("bowl", present=False)
        assert world.extension.bowl == {}
        for task in tasks:
            task.cancel()
