"""Reads the routes back from a project's Ingresses. Pure.

A *route* leads one host and path, its *place*, to a service, and `routes.py` writes one Ingress for each. The planners
and guards use these functions to compare the Ingresses in the cluster with those of a deploy.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from cli.compose.convert.https.routes import REDIRECT, RESTRICTIONS, Place
from cli.compose.ownership import Document
from kybern.api.records.ingress.ingress_annotations import (
    MAINTENANCE,
    MAINTENANCE_EXCEPT,
    auth_secret,
    in_maintenance,
    options_of,
)
from kybern.api.records.ingress.ingress_order import wildcard_of

# Matches the regular expression that `routes.py` appends to a path whose prefix is stripped.
_REST = re.compile(r"(?:/\?|\(/\|\$\))?\(\.\*\)$")


class StoredRoute(NamedTuple):
    """A route as it is read back from an Ingress: its host and path, its backend, and its restrictions."""

    name: str
    place: Place
    service: str
    port: int
    is_redirect: bool
    # False for a redirect, and for a site in maintenance.
    leads_to_pods: bool
    # The annotations that restrict access, with their values.
    restrictions: frozenset[tuple[str, str]]


def routes_in(objects: Iterable[Document]) -> list[StoredRoute]:
    """Return the routes of the Ingresses among these objects: exact paths first, then the longest paths."""
    routes = []
    for ingress in (each for each in objects if each["kind"] == "Ingress"):
        annotations = ingress["metadata"].get("annotations", {})
        port = _rule(ingress)[1].get("backend", {}).get("service", {}).get("port", {}).get("number", 0)
        is_redirect = REDIRECT in annotations
        leads_to_pods = bool(port) and not is_redirect and not in_maintenance(annotations)
        keys = (keys[0] for keys in RESTRICTIONS.values() if keys[0] in annotations)
        restrictions = frozenset((key, annotations[key]) for key in keys)
        name, place, service = ingress["metadata"]["name"], place_of(ingress), backend_of(ingress)
        routes.append(StoredRoute(name, place, service, port, is_redirect, leads_to_pods, restrictions))
    return sorted(routes, key=lambda route: (not route.place.exact, -len(route.place.path)))


def route_for(place: Place, routes: Sequence[StoredRoute]) -> StoredRoute | None:
    """Return the route that gets the requests for a host and path. `routes` are sorted as by `routes_in`."""
    places = (place, place._replace(host=wildcard_of(place.host)))
    return next((route for each in places for route in routes if route.place.covers(each)), None)


def _rule(ingress: Document) -> tuple[str, Any]:
    """Return the host and the path entry of an Ingress. We write exactly one, but a user may have edited it."""
    rule = (ingress.get("spec", {}).get("rules") or [{}])[0]
    return rule.get("host", ""), rule.get("http", {}).get("paths", [{}])[0]


def place_of(ingress: Document) -> Place:
    """Return the host and the path of an Ingress, as the Compose file wrote them."""
    host, entry = _rule(ingress)
    return Place(host, _REST.sub("", entry.get("path", "/")).replace("\\.", "."), entry.get("pathType") == "Exact")


def backend_of(ingress: Document) -> str:
    """Return the name of the Service that an Ingress leads to, which is its Compose service's DNS label."""
    return str(_rule(ingress)[1].get("backend", {}).get("service", {}).get("name", ""))


def secrets_of(ingress: Document) -> set[str]:
    """Return the names of the Secrets with an Ingress's users and certificates."""
    users = auth_secret(ingress["metadata"].get("annotations", {}), ingress["metadata"].get("namespace", ""))
    return {users, *(entry.get("secretName", "") for entry in ingress["spec"].get("tls", ()))} - {""}


def certified_hosts(objects: Iterable[Document]) -> dict[str, set[str]]:
    """Return the hosts that the Ingresses among these objects serve with each TLS Secret, by the Secret's name."""
    hosts: dict[str, set[str]] = {}
    for entry in (entry for each in objects if each["kind"] == "Ingress" for entry in each["spec"].get("tls", ())):
        hosts.setdefault(entry.get("secretName", ""), set()).update(entry.get("hosts", ()))
    return hosts


def restrictions_in(annotations: Mapping[str, str]) -> set[str]:
    """Return the restrictions in an Ingress's annotations, as keys of `x-kybern.https` such as `password`."""
    kinds = {kind for kind, keys in RESTRICTIONS.items() if annotations.get(keys[0])}
    return kinds | ({"allow"} if options_of(annotations).allowed else set())


def with_maintenance_of(ingress: Document, other: Document) -> Document:
    """Return a copy of an Ingress with the maintenance annotations of the `other` one instead of its own."""
    keys = (MAINTENANCE, MAINTENANCE_EXCEPT)
    annotations = {key: value for key, value in ingress["metadata"].get("annotations", {}).items() if key not in keys}
    annotations |= {key: value for key, value in other["metadata"].get("annotations", {}).items() if key in keys}
    return {**ingress, "metadata": {**ingress["metadata"], "annotations": annotations}}


def as_entry(place: Place, annotations: Mapping[str, str], kinds: Iterable[str]) -> str:
    """Return the YAML of an `x-kybern.https` item with an Ingress's restrictions of these `kinds`, for a message."""
    values: dict[str, object] = {kind: annotations.get(keys[0]) for kind, keys in RESTRICTIONS.items()}
    values |= {"password": "SECRET", "allow": next(iter(options_of(annotations).allowed), ())}
    keys = {"host": place.host, **({} if place.path == "/" else {"path": place.path}), **{k: values[k] for k in kinds}}
    return "{" + ", ".join(f"{key}: {json.dumps(value)}" for key, value in keys.items()) + "}"
