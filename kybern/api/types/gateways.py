"""Views of the Gateway API's objects, and the routing table that the masters make of them for the nodes.

The types of a rule say exactly what the proxies support. Masters and nodes both decode by them, so whatever reaches a
proxy's configuration has been checked on that node.
"""

from __future__ import annotations

from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta

from kybern.api.types.base import Object, View
from kybern.key import Key

GROUP = "gateway.networking.k8s.io"
CONTROLLER = "kybern.io/gateway"
# The ConfigMap with the `RoutingTable`, and its entry.
TABLE = Key("kube-system", "kybern-gateways")
ENTRY = "table.json"
# Stored (0.1.0): the table that it has stored has no times, so its routes count as newer than every Ingress.
_UNKNOWN_AGE = 1e12

Name = Annotated[str, Meta(pattern=r"\A[A-Za-z0-9_.-]{1,256}\Z")]
Text = Annotated[str, Meta(pattern=r"\A[^\x00-\x1f\x7f]{1,4096}\Z")]
UrlPath = Annotated[str, Meta(pattern=r"\A(/[!-~]{0,1023})?\Z")]
Hostname = Annotated[str, Meta(pattern=r"\A((\*\.)?[a-z0-9][a-z0-9.-]{0,252})?\Z")]
Duration = Annotated[str, Meta(pattern=r"\A([0-9]{1,5}(h|ms|m|s)){0,4}\Z")]
Port = Annotated[int, Meta(ge=0, le=65535)]


class Reference(View):
    """Another object. What an absent group or kind means depends on the place."""

    group: str | None = None
    kind: str = ""
    namespace: str = ""
    name: str = ""
    section_name: str = ""
    port: Port = 0


class Pair(View):
    """A header or a parameter of the query."""

    name: Name
    value: Text
    type: Literal["Exact"] = "Exact"


class PathMatch(View):
    """A whole path, or its first segments."""

    type: Literal["Exact", "PathPrefix"] = "PathPrefix"
    value: UrlPath = "/"


class Match(View):
    """Requests for which all of this holds."""

    path: PathMatch = PathMatch()
    method: Name | None = None
    headers: Annotated[tuple[Pair, ...], Meta(max_length=16)] = ()
    query_params: Annotated[tuple[Pair, ...], Meta(max_length=16)] = ()


class HeaderChanges(View):
    """Headers to replace, add and remove."""

    set: tuple[Pair, ...] = ()
    add: tuple[Pair, ...] = ()
    remove: tuple[Name, ...] = ()


class PathChange(View):
    """What replaces the path, or the prefix that matched."""

    replace_full_path: UrlPath | None = None
    replace_prefix_match: UrlPath = ""


class UrlChange(View):
    """The parts of a URL that a redirect or a rewrite replaces."""

    scheme: Literal["", "http", "https"] = ""
    hostname: Hostname = ""
    port: Port = 0
    path: PathChange | None = None
    status_code: Literal[301, 302, 303, 307, 308] = 302


class Filter(View):
    """One change to a request or its response."""

    type: Literal["RequestHeaderModifier", "ResponseHeaderModifier", "RequestRedirect", "URLRewrite"]
    request_header_modifier: HeaderChanges = HeaderChanges()
    response_header_modifier: HeaderChanges = HeaderChanges()
    request_redirect: UrlChange | None = None
    url_rewrite: UrlChange | None = None


class Backend(Reference):
    """A Service's port and its share of the requests. In the table, one that is invalid has no name."""

    weight: Annotated[int, Meta(ge=0, le=1_000_000)] = 1
    filters: tuple[Filter, ...] = ()


class Timeouts(View):
    """How long to wait for a backend; zero is no limit."""

    request: Duration = ""
    backend_request: Duration = ""


class Rule(View, forbid_unknown_fields=True):
    """What happens to the requests that one of `matches` fits."""

    name: str = ""
    matches: tuple[Match, ...] = ()
    filters: tuple[Filter, ...] = ()
    backend_refs: tuple[Backend, ...] = ()
    timeouts: Timeouts = Timeouts()


class RouteSpec(View):
    """Rules stay documents here: one that is not supported must not hide the route."""

    parent_refs: tuple[Reference, ...] = ()
    hostnames: tuple[str, ...] = ()
    rules: tuple[dict[str, Any], ...] = ({},)


class Reported(Object):
    """An object whose status the controller writes."""

    status: dict[str, Any] = {}


class HttpRoute(Reported):
    """Leads requests from Gateways to Services."""

    spec: RouteSpec = RouteSpec()


class RouteNamespaces(View):
    """Where a listener's routes may come from."""

    source: str = msgspec.field(default="Same", name="from")
    selector: dict[str, Any] | None = None


class AllowedRoutes(View):
    """Which routes may attach to a listener."""

    namespaces: RouteNamespaces = RouteNamespaces()
    kinds: tuple[Reference, ...] = ()


class ListenerTls(View):
    """A listener's certificates."""

    certificate_refs: tuple[Reference, ...] = ()
    # These three are read only to refuse them.
    frontend_validation: dict[str, Any] | None = None
    mode: str = "Terminate"
    options: dict[str, Any] = {}


class Listener(View):
    """A port and the hosts that are served on it."""

    name: str = ""
    port: int = 0
    protocol: str = ""
    hostname: str = ""
    tls: ListenerTls = ListenerTls()
    allowed_routes: AllowedRoutes = AllowedRoutes()


class GatewaySpec(View):
    """A class and listeners; `addresses` and `tls` are read only to refuse them."""

    gateway_class_name: str = ""
    listeners: tuple[Listener, ...] = ()
    addresses: tuple[dict[str, Any], ...] = ()
    tls: dict[str, Any] = {}


class Gateway(Reported):
    """A way into the cluster."""

    spec: GatewaySpec = GatewaySpec()


class GatewayClassSpec(View):
    """The controller that implements the class."""

    controller_name: str = ""


class GatewayClass(Reported):
    """A program that serves Gateways."""

    spec: GatewayClassSpec = GatewayClassSpec()


class GrantSpec(View):
    """Who may refer to what."""

    sources: tuple[Reference, ...] = msgspec.field(default=(), name="from")
    to: tuple[Reference, ...] = ()


class ReferenceGrant(Object):
    """Lets objects of other namespaces refer to objects of its own."""

    spec: GrantSpec = GrantSpec()


class ServedListener(View):
    """A valid listener; it speaks HTTPS if it has certificates. An empty hostname stands for all."""

    port: Port
    hostname: Hostname = ""
    certificates: tuple[Key, ...] = ()
    # The hostnames that each attached route has here, by the route's name in the table.
    routes: dict[str, tuple[Hostname, ...]] = {}
    closed_routes: dict[str, tuple[Hostname, ...]] = {}
    # Set for an HTTPS listener without certificates: it is closed, or they come by ACME.
    secure: bool = False
    gateway: Key = Key("", "")
    uid: str = ""
    # Since when the Gateway has had this listener, and since when routes have named it that did not from their start.
    since: float = _UNKNOWN_AGE
    attached: dict[str, float] = {}


class Origin(View):
    """Of a route: what events need, and what `route_claims.ClaimTimes` is made of."""

    uid: str = ""
    created: float = _UNKNOWN_AGE
    claimed_at: str = ""
    # The beginnings of the annotations that ask for an access log and for a rate limit.
    access_log: str = ""
    rate_limit: str = ""


class RoutingTable(View):
    """All that nodes know of Gateways. Routes are in order of precedence, oldest first."""

    listeners: tuple[ServedListener, ...] = ()
    routes: dict[str, tuple[Rule, ...]] = {}
    origins: dict[str, Origin] = {}
    # What is refused for something that may restrict access. It holds its requests, so that no other rule gets them.
    closed_listeners: tuple[ServedListener, ...] = ()
    closed_routes: dict[str, tuple[Rule, ...]] = {}

    @property
    def certificates(self) -> set[Key]:
        """The Secrets that proxies need."""
        return {key for listener in self.listeners for key in listener.certificates}
