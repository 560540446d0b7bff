"""Services, their endpoints and the API's proxy, with pods that answer."""

from __future__ import annotations

import json
from typing import Any

from kybern.document import Document
from tests.lab.conformance.spaces import Space
from tests.lab.conformance.specs import WAIT, container, listening, pod, python_pod

_OWNER = "kubernetes.io/service-name"


def _slices(space: Space, service: str) -> list[Document]:
    return space.items("EndpointSlice", labelSelector=f"{_OWNER}={service}")


def _web(space: Space, name: str, node: str, *ports: int) -> str:
    """The address of a pod that answers with its name and the port."""
    servers = "".join(
        f"mkdir /{port}; echo {name}:{port} >/{port}/index.html; httpd -p {port} -h /{port}; " for port in ports
    )
    return str(space.start(name, pod(container(servers + WAIT), nodeName=node))["status"]["podIP"])


def test_a_service_without_pods_has_empty_endpoints_until_it_is_deleted(space: Space) -> None:
    space.create("Service", "none", spec={"selector": {"app": "none"}, "ports": [{"port": 80}]})
    assert not space.wait("Endpoints", "none", bool).get("subsets")
    (empty,) = space.until(lambda: _slices(space, "none"), "it has a slice")
    assert empty["metadata"]["labels"]["endpointslice.kubernetes.io/managed-by"] == "endpointslice-controller.k8s.io"
    assert not empty.get("endpoints")
    space.delete("Service", "none")
    space.gone("Endpoints", "none")
    space.until(lambda: not _slices(space, "none"), "its slice is gone")


def test_endpoints_and_slices_name_the_pods_and_their_ports(space: Space) -> None:
    pods = {}
    for name, port in (("a", 3000), ("b", 3001)):
        spec = pod(container(ports=[{"name": "web", "containerPort": port}]))
        pods[name] = space.start(name, spec, labels={"app": name, "both": "yes"})
    services: dict[str, tuple[Document, Any, Document]] = {
        "number": ({"app": "a"}, 3000, {"a": 3000}),
        "named": ({"both": "yes"}, "web", {"a": 3000, "b": 3001}),
        "none": ({"app": "c"}, "web", {}),
    }
    for name, (selector, target, _) in services.items():
        ports = [{"name": "http", "port": 80, "targetPort": target}]
        space.create("Service", name, spec={"selector": selector, "ports": ports, "publishNotReadyAddresses": True})

    def as_expected(name: str) -> bool:
        ports = services[name][2]
        expected = {(pods[p]["status"]["podIP"], pods[p]["metadata"]["uid"], port) for p, port in ports.items()}
        subsets = space.get("Endpoints", name).get("subsets", ())
        old = {(a["ip"], a["targetRef"]["uid"], s["ports"][0]["port"]) for s in subsets for a in s["addresses"]}
        endpoints = [(s, e) for s in _slices(space, name) for e in s.get("endpoints") or ()]
        assert (
            old == expected == {(*e["addresses"], e["targetRef"]["uid"], s["ports"][0]["port"]) for s, e in endpoints}
        )
        for _, endpoint in endpoints:
            assert endpoint["conditions"]["ready"]
            assert endpoint["nodeName"] == pods[endpoint["targetRef"]["name"]]["spec"]["nodeName"]
        return True

    space.until(lambda: all(map(as_expected, services)), "the endpoints are those of the pods")
    space.delete("EndpointSlice", labelSelector=f"{_OWNER}=named")
    space.until(lambda: as_expected("named"), "deleted slices are made again")


def test_each_port_of_a_service_may_have_its_own_slice_with_the_same_pod_or_another(space: Space) -> None:
    addresses = {"a": _web(space, "a", "n1", 8090, 8091), "b": _web(space, "b", "n2", 8091)}
    space.start("client", pod())
    for service, backends in (("same", "aa"), ("other", "ab")):
        ports = [{"name": f"p{n}", "port": 80 + n} for n in range(2)]
        address = space.create("Service", service, spec={"ports": ports})["spec"]["clusterIP"]
        for n, backend in enumerate(backends):
            endpoints = [{"addresses": [addresses[backend]], "conditions": {"ready": True}}]
            fields = {"addressType": "IPv4", "endpoints": endpoints, "ports": [{"name": f"p{n}", "port": 8090 + n}]}
            space.create("EndpointSlice", f"{service}-{n}", {"labels": {_OWNER: service}}, **fields)
        script = "; ".join(f"timeout 10 wget -qO- http://{host}/" for host in (address, f"{service}:81"))
        answers = space.until(lambda script=script: space.run("client", f"set -e; {script}"), script)  # type: ignore[misc]
        assert answers.split() == [f"{backend}:{8090 + n}" for n, backend in enumerate(backends)]


def test_one_port_serves_tcp_and_udp_and_each_can_be_taken_away(space: Space) -> None:
    ports = {protocol: {"name": protocol.lower(), "port": 80, "protocol": protocol} for protocol in ("TCP", "UDP")}
    service = space.create("Service", "both", spec={"selector": {"app": "a"}, "ports": list(ports.values())})
    space.start("a", python_pod("echo", readinessProbe=listening(80)) | {"nodeName": "n1"})
    space.start("client", python_pod("protocols", service["spec"]["clusterIP"]) | {"nodeName": "n2"})

    def serve(*protocols: str) -> None:
        space.update("Service", "both", lambda found: found["spec"].update(ports=[ports[each] for each in protocols]))
        expected = [" ".join(("answered:", *protocols))] * 2
        space.until(lambda: space.log("client").splitlines()[-2:] == expected, lambda: space.log("client")[-200:])

    serve("TCP", "UDP")
    serve("TCP")
    serve("UDP")


def test_the_proxy_passes_each_method_to_a_pod_and_to_a_service(space: Space) -> None:
    space.create("Service", "a", spec={"selector": {"app": "a"}, "ports": [{"port": 80}]})
    space.start("a", python_pod("echo", readinessProbe=listening(80)))
    space.until(lambda: space.text("GET", space.path("Service", "a", "proxy/")), "the Service has its endpoint")
    for kind in ("Pod", "Service"):
        proxy = space.path(kind, "a", "proxy")
        for method in ("DELETE", "GET", "OPTIONS", "PATCH", "POST", "PUT"):
            assert json.loads(space.text(method, f"{proxy}/some/path")) == [method, "/some/path"]
        assert space.request("HEAD", f"{proxy}/some/path") == (200, "")
        for method in ("DELETE", "OPTIONS", "PATCH", "POST", "PUT"):
            assert json.loads(space.text(method, proxy, a="b")) == [method, "/?a=b"]
        assert [space.request(method, proxy, a="b")[0] for method in ("GET", "HEAD")] == [301, 301]
