"""Views of Ingresses and their classes."""

from __future__ import annotations

import msgspec

from kybern.api.types.base import Object, View
from kybern.api.types.network import LoadBalancerStatus


class BackendPort(View):
    """A port of a Service, by number or name."""

    number: int = 0
    name: str = ""


class ServiceBackend(View):
    """A port of a Service of the Ingress's namespace."""

    name: str
    port: BackendPort = msgspec.field(default_factory=BackendPort)


class IngressBackend(View):
    """The target of requests; `service` is absent for a resource backend."""

    service: ServiceBackend | None = None


class IngressPath(View):
    """An exact path or a path prefix, and its backend."""

    backend: IngressBackend
    path: str = "/"
    path_type: str = "ImplementationSpecific"


class HttpPaths(View):
    """The paths of a host."""

    paths: tuple[IngressPath, ...] = ()


class IngressRule(View):
    """One host, or all of them when it is empty."""

    host: str = ""
    http: HttpPaths | None = None


class IngressTls(View):
    """The Secret with the certificate for these hosts."""

    hosts: tuple[str, ...] = ()
    secret_name: str = ""


class IngressSpec(View):
    """Rules that route HTTP requests to Services."""

    ingress_class_name: str | None = None
    default_backend: IngressBackend | None = None
    tls: tuple[IngressTls, ...] = ()
    rules: tuple[IngressRule, ...] = ()


class IngressStatus(View):
    """Where clients reach it."""

    load_balancer: LoadBalancerStatus = msgspec.field(default_factory=LoadBalancerStatus)


class Ingress(Object):
    """A way in for HTTP."""

    spec: IngressSpec = msgspec.field(default_factory=IngressSpec)
    status: IngressStatus = msgspec.field(default_factory=IngressStatus)


class IngressClassSpec(View):
    """The controller that implements the class."""

    controller: str = ""


class IngressClass(Object):
    """A program that serves Ingresses."""

    spec: IngressClassSpec = msgspec.field(default_factory=IngressClassSpec)


# The class that this cluster's own proxies serve, and the label of the nodes that run one.
OWN_CLASS = "kybern"
OWN_CONTROLLER = "kybern.io/ingress"
SERVING = "kybern.io/ingress"
# Labels with the ports of a node's proxy, by protocol.
PORT_LABELS = {"HTTP": "kybern.io/ingress-http-port", "HTTPS": "kybern.io/ingress-https-port"}
# Marks the default class for Ingresses that name none.
DEFAULT_CLASS = "ingressclass.kubernetes.io/is-default-class"
_OLD_NAME = "kubernetes.io/ingress.class"


def is_ours(ingress: Ingress, classes: dict[str, IngressClass]) -> bool:
    """Whether the cluster's own proxies serve the Ingress. `classes` are all, by name."""
    name = ingress.spec.ingress_class_name or ingress.metadata.annotations.get(_OLD_NAME)
    if name is None:
        chosen = [c for c in classes.values() if c.metadata.annotations.get(DEFAULT_CLASS) == "true"]
        return any(c.spec.controller == OWN_CONTROLLER for c in chosen)
    return name in classes and classes[name].spec.controller == OWN_CONTROLLER


def proxy_ports(node: Object) -> dict[str, int]:
    """The ports of a node's proxy by protocol; the usual ones if it names none."""
    labels = node.metadata.labels
    if SERVING not in labels:
        return {}
    named = {protocol: labels.get(label, "") for protocol, label in PORT_LABELS.items()}
    return {"HTTP": 80, "HTTPS": 443} | {protocol: int(text) for protocol, text in named.items() if text.isdecimal()}
