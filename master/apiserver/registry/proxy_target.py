"""Where a proxied request goes: a port of a pod, one of a Service's endpoints, or a port of a node."""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import ip_address
from typing import Any, NamedTuple

from kybern.api import errors, resources
from kybern.api.helpers.pods.pod_security import is_confined
from master.apiserver.registry.context import ServerContext
from master.apiserver.registry.pod_location import PodLocator, agent_address
from master.apiserver.registry.service_endpoints import custom_slices, ready
from master.interface import Backend, PodLocation, Target


class ProxyResolver:
    """Finds the backend of the subresource `proxy` of pods, services and nodes."""

    def __init__(self, context: ServerContext, locator: PodLocator) -> None:
        self._context = context
        self._locator = locator
        self._finders = {
            resources.PODS: self._pod,
            resources.SERVICES: self._service,
            resources.NODES: self._node,
        }

    async def reach(self, target: Target, *, own: bool) -> Backend:
        """The backend of a target whose name may be `scheme:name:port`. `own`: the server asks for itself.

        Raises:
            StatusError: 400 for a name that cannot be read or an address that is not proxied to, 404 when there is no
                such object, 503 when nothing stands behind it.
        """
        backend = await self._finders[target.resource](target, parse(target.name))
        if target.resource == resources.SERVICES and backend.location is None and not own:
            # A master would connect from its own address, past the namespace's NetworkPolicies.
            namespace = await self._context.lookup.get(resources.NAMESPACES, "", target.namespace)
            if namespace is None or is_confined(namespace.labels):
                rule = "in a namespace that enforces a Pod Security level, only pods are proxied to"
                raise errors.bad_request(f"the endpoint {backend.host} is not a pod: {rule}")
        return backend

    async def _pod(self, target: Target, requested: SchemeNamePort) -> Backend:
        entry = await self._context.lookup.fresh(resources.PODS, target.namespace, requested.name)
        if entry is None:
            raise errors.not_found("pods", "", requested.name)
        return await self._in_pod(target.namespace, requested, port_of_pod(entry.document(), requested))

    async def _in_pod(self, namespace: str, requested: SchemeNamePort, port: int) -> Backend:
        target = Target(resources.PODS, namespace, requested.name, "portforward")
        return Backend(port, requested.secure, pod=requested.name, location=await self._locator.locate(target, ""))

    async def _service(self, target: Target, requested: SchemeNamePort) -> Backend:
        lookup = self._context.lookup
        service = await lookup.get(resources.SERVICES, target.namespace, requested.name)
        if service is None:
            raise errors.not_found("services", "", requested.name)
        port = port_of_service(service.document(), requested)
        slices = custom_slices(lookup, target.namespace, requested.name)
        # A Service with slices of its own rarely has Endpoints: asking the store for them would slow every call.
        where = resources.ENDPOINTS, target.namespace, requested.name
        endpoints = lookup.cached(*where) if slices else await lookup.get(*where)
        candidates = ready(endpoints.document() if endpoints else {}, slices, port)
        if not candidates:
            raise errors.unavailable(f'no endpoints available for service "{requested.name}"')
        choice = self._context.rng.choice(candidates)
        if choice.pod:
            return await self._in_pod(target.namespace, requested._replace(name=choice.pod), choice.port)
        return Backend(choice.port, requested.secure, host=proxyable(choice.address))

    async def _node(self, target: Target, requested: SchemeNamePort) -> Backend:
        node = await self._context.lookup.get(resources.NODES, "", requested.name)
        if node is None:
            raise errors.not_found("nodes", "", requested.name)
        address = agent_address(node.document())
        host, _, agent_port = address.rpartition(":")
        port = int(requested.port) if requested.port.isdecimal() else int(agent_port)
        if port == int(agent_port):
            return Backend(port, requested.secure, location=PodLocation(requested.name, address, "", ""))
        return Backend(port, requested.secure, host=proxyable(host.strip("[]")))


class SchemeNamePort(NamedTuple):
    """A name as clients write it: `name`, `name:port` or `scheme:name:port`."""

    name: str
    port: str
    secure: bool


def parse(text: str) -> SchemeNamePort:
    """The parts of a name.

    Raises:
        StatusError: 400 when it has other parts.
    """
    parts = text.split(":")
    match parts:
        case [name]:
            scheme, port = "", ""
        case [name, port]:
            scheme = ""
        case [scheme, name, port]:
            pass
        case _:
            name = ""
            scheme = port = ""
    if not name or scheme not in ("", "http", "https") or (port.isdecimal() and not 0 < int(port[:6]) < 65536):
        raise errors.bad_request(f"invalid proxy request {text[:200]!r}: must be NAME, NAME:PORT or SCHEME:NAME:PORT")
    return SchemeNamePort(name, port, scheme == "https")


def port_of_pod(pod: Mapping[str, Any], requested: SchemeNamePort) -> int:
    """The port that is asked for, by number or name; else the first that the pod declares, else that of the scheme.

    Raises:
        StatusError: 400 when the pod has no port of that name.
    """
    declared = [p for c in (pod.get("spec") or {}).get("containers") or () for p in c.get("ports") or ()]
    if requested.port.isdecimal():
        return int(requested.port)
    if not requested.port:
        return int(declared[0]["containerPort"]) if declared else 443 if requested.secure else 80
    for port in declared:
        if port.get("name") == requested.port:
            return int(port["containerPort"])
    raise errors.bad_request(f'pod {requested.name} has no port named "{requested.port}"')


def port_of_service(service: Mapping[str, Any], requested: SchemeNamePort) -> str:
    """The name of the Service's port that is asked for, by number or name; its only one when none is.

    Raises:
        StatusError: 503 when it has no such port, as Kubernetes has it.
    """
    ports = (service.get("spec") or {}).get("ports") or ()
    for port in ports:
        if requested.port in (port.get("name", ""), str(port.get("port"))) or (not requested.port and len(ports) == 1):
            return str(port.get("name", ""))
    raise errors.unavailable(f'no service port "{requested.port}" found for service "{requested.name}"')


def proxyable(host: str) -> str:
    """Check that an address may be proxied to; host-local addresses may not.

    Raises:
        StatusError: 400 when it may not.
    """
    refusal = errors.bad_request(f"the address {host[:200]} is not allowed for proxying")
    try:
        address = ip_address(host)
    except ValueError:
        # A name could resolve to anything by the time of the connection.
        raise refusal from None
    # Linux connects to `::ffff:127.0.0.1` by IPv4.
    address = getattr(address, "ipv4_mapped", None) or address
    if address.is_loopback or address.is_link_local or address.is_multicast or address.is_unspecified:
        raise refusal
    return host
