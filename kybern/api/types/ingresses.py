"""Views of Ingresses and their classes."""

from __future__ import annotations

import re
from collections.abc import Mapping

import msgspec

from kybern import reasons
from kybern.api import wellknown
from kybern.api.types.base import Object, View
from kybern.api.types.cluster import Node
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
# Stored (0.6.0): on an IngressClass, a value other than `true` switches ingress-nginx's rate limits off. Nothing writes
# it, but one that an administrator has set is kept to.
RATE_LIMITS = "kybern.io/nginx-rate-limits"
OWN_CONTROLLER = "kybern.io/ingress"
SERVING = "kybern.io/ingress"
# That label's value when the masters have set it, to have the node start the proxy; and the declared feature of the
# nodes that obey it.
AUTOSTARTED = "auto"
AUTOSTART = "IngressProxyAutostart"
DEFAULT_PORTS = {"HTTP": 80, "HTTPS": 443}
# Labels with the ports of a node's proxy, by protocol.
PORT_LABELS = {"HTTP": "kybern.io/ingress-http-port", "HTTPS": "kybern.io/ingress-https-port"}
# Marks the default class for Ingresses that name none.
DEFAULT_CLASS = wellknown.ANNOTATION_DEFAULT_INGRESS_CLASS
CLASS_ANNOTATION = wellknown.ANNOTATION_INGRESS_CLASS
# The condition of a node that says whether its proxy listens.
PROXY_READY = "IngressProxyReady"
# That condition's message for the moment before the proxy listens.
STARTING = "HAProxy has not started yet"
# The proxy answers this itself. No rule can take it, or a tenant could have the nodes taken for dead.
HEALTH_PATH = "/.well-known/kybern/healthz"
# The reason of the masters' event about an Ingress that no node serves.
NO_PROXY = reasons.NO_PROXY
# The annotation of a Namespace with the hosts that are reserved for it.
RESERVED_HOSTS = "kybern.io/reserved-hosts"
# The reasons of the proxies' events, the gravest first, and the reason of the event that ends them.
IGNORED = reasons.IGNORED_ANNOTATION
# With these, visitors are served all the same.
WARNING_REASONS = (IGNORED, reasons.REQUESTS_NOT_COUNTED)
PROBLEM_REASONS = (
    reasons.PROXY_REFUSED,
    reasons.TOO_MANY_RULES,
    reasons.UNSUPPORTED_ANNOTATION,
    reasons.AUTHENTICATION_UNUSABLE,
    reasons.HOST_RESERVED,
    reasons.RULE_CONFLICT,
    reasons.INVALID_HOST,
    reasons.UNSUPPORTED_PATH,
    reasons.UNSUPPORTED_BACKEND,
    reasons.CERTIFICATE_CONFLICT,
    reasons.CERTIFICATE_UNUSABLE,
    reasons.CERTIFICATE_NOT_ISSUED,
    reasons.INVALID_ANNOTATION,
    *WARNING_REASONS,
)
SERVED = "Served"
# Seconds after which a proxy repeats an event that still holds.
REPORT_INTERVAL = 300.0
# The start of a path that is plain text, and what may follow it in an expression that means "this prefix".
_LITERAL = re.compile(r"(?:[A-Za-z0-9/_~%@:,=-](?![?*{])|\.(?=well-known)){0,1000}")
_ANY_REST = re.compile(r"\$|\(/\|\$\)\(?\.\*\)?|\(/\.\*\)\?\$?|/\?\(?\.\*\)?")


def is_ours(ingress: Ingress, classes: dict[str, IngressClass]) -> bool:
    """Whether the cluster's own proxies serve the Ingress. `classes` are all, by name."""
    return own_class(ingress, classes) is not None


def own_class(ingress: Ingress, classes: Mapping[str, IngressClass]) -> IngressClass | None:
    """The class by which they serve it, if they do."""
    name = ingress.spec.ingress_class_name or ingress.metadata.annotations.get(CLASS_ANNOTATION)
    if name is None:
        chosen = [c for c in classes.values() if c.metadata.annotations.get(DEFAULT_CLASS) == "true"]
    else:
        chosen = [classes[name]] if name in classes else []
    return min((c for c in chosen if c.spec.controller == OWN_CONTROLLER), key=lambda c: c.name, default=None)


def literal_prefixes(pattern: str) -> list[str]:
    """The path prefixes to close for a regular expression, or a path that cannot be served.

    The last covers all that it may stand for. An older rule may have just that prefix, so its plain start comes too.
    """
    text = pattern.removeprefix("^")
    start = _LITERAL.match(text)
    head = start[0] if start else ""
    rest = text[len(head) :]
    # An alternative outside of parentheses starts anew.
    if not head.startswith("/") or "|" in re.sub(r"\([^()]*\)", "", rest):
        return ["/"]
    return list(dict.fromkeys([head, head if _ANY_REST.fullmatch(rest) else head[: head.rindex("/") + 1]]))


def proxy_listens(node: Node) -> bool:
    """Whether clients can be sent to the node's proxy."""
    # A node that a user has labelled counts until its agent reports a problem.
    listens = next((c.true for c in node.status.conditions if c.type == PROXY_READY), not is_autostarted(node))
    return SERVING in node.metadata.labels and node.ready and bool(node.internal_ip) and listens


def proxy_problem(node: Node) -> str:
    """What the node says keeps its proxy from listening; empty if nothing does."""
    messages = (c.message for c in node.status.conditions if c.type == PROXY_READY and not c.true)
    return next((message for message in messages if message != STARTING), "")


def is_autostarted(node: Object) -> bool:
    """Whether the masters ask the node to run the proxy."""
    return node.metadata.labels.get(SERVING) == AUTOSTARTED


def proxy_ports(node: Object) -> dict[str, int]:
    """The ports of a node's proxy by protocol; the usual ones if it names none."""
    labels = node.metadata.labels
    if SERVING not in labels:
        return {}
    labelled_ports = {protocol: labels.get(label, "") for protocol, label in PORT_LABELS.items()}
    return DEFAULT_PORTS | {protocol: int(text) for protocol, text in labelled_ports.items() if text.isdecimal()}
