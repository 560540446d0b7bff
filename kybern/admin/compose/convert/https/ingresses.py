"""Reads the routes back from a project's Ingresses. Pure."""

from __future__ import annotations

import copy
import json
import re
from collections.abc import Iterable, Mapping
from typing import Any

from kybern.admin.compose.convert.https.routes import RESTRICTIONS, STATED, Place
from kybern.admin.compose.ownership import Document
from kybern.api.helpers.ingress_annotations import MAINTENANCE, MAINTENANCE_EXCEPT, NGINX, auth_secret, options_of

_REWRITE = f"{NGINX}rewrite-target"
# The end of the expression of a path that is stripped.
_REST = re.compile(r"(?:/\?|\(/\|\$\))?\(\.\*\)$")


def _rule(ingress: Document) -> tuple[str, Any]:
    """An apply writes one rule with one path, but somebody may have edited them."""
    rule = (ingress.get("spec", {}).get("rules") or [{}])[0]
    return rule.get("host", ""), rule.get("http", {}).get("paths", [{}])[0]


def place_of(ingress: Document) -> Place:
    """The host and the path, as the file has them."""
    host, entry = _rule(ingress)
    return Place(host, _REST.sub("", entry.get("path", "/")).replace("\\.", "."), entry.get("pathType") == "Exact")


def backend_of(ingress: Document) -> str:
    """The DNS label of its service."""
    return str(_rule(ingress)[1].get("backend", {}).get("service", {}).get("name", ""))


def secrets_of(ingress: Document) -> set[str]:
    """The names of the Secrets with its users and certificates."""
    users = auth_secret(ingress["metadata"].get("annotations", {}), ingress["metadata"].get("namespace", ""))
    return {users, *(entry.get("secretName", "") for entry in ingress["spec"].get("tls", ()))} - {""}


def certified_hosts(objects: Iterable[Document]) -> dict[str, set[str]]:
    """By the name of each Secret with a certificate, the hosts for which the Ingresses among these objects name it."""
    hosts: dict[str, set[str]] = {}
    for entry in (entry for each in objects if each["kind"] == "Ingress" for entry in each["spec"].get("tls", ())):
        hosts.setdefault(entry.get("secretName", ""), set()).update(entry.get("hosts", ()))
    return hosts


def restrictions_in(annotations: Mapping[str, str]) -> set[str]:
    """The keys of `x-kybern.https` that would give these restrictions."""
    kinds = {kind for kind, keys in RESTRICTIONS.items() if annotations.get(keys[0])}
    return kinds | ({"allow"} if options_of(annotations).allowed else set())


def has_stated_guard(document: Document) -> bool:
    """Whether it is an Ingress at which `x-kybern.https` keeps somebody out."""
    annotations = document["metadata"].get("annotations", {})
    return document["kind"] == "Ingress" and STATED in annotations and options_of(annotations).guarded


def with_maintenance_of(ingress: Document, other: Document) -> Document:
    """Return an Ingress that is in maintenance exactly if the other one is, and for the same clients."""
    keys = (MAINTENANCE, MAINTENANCE_EXCEPT)
    annotations = {key: value for key, value in ingress["metadata"].get("annotations", {}).items() if key not in keys}
    annotations |= {key: value for key, value in other["metadata"].get("annotations", {}).items() if key in keys}
    return {**ingress, "metadata": {**ingress["metadata"], "annotations": annotations}}


def as_entry(place: Place, annotations: Mapping[str, str], kinds: Iterable[str]) -> str:
    """The item of `x-kybern.https` that has these restrictions of an Ingress, as YAML."""
    values: dict[str, object] = {kind: annotations.get(keys[0]) for kind, keys in RESTRICTIONS.items()}
    values |= {"password": "SECRET", "allow": next(iter(options_of(annotations).allowed), ())}
    keys = {"host": place.host, **({} if place.path == "/" else {"path": place.path}), **{k: values[k] for k in kinds}}
    return "{" + ", ".join(f"{key}: {json.dumps(value)}" for key, value in keys.items()) + "}"


def moved(ingress: Document, place: Place, annotations: Mapping[str, str]) -> dict[str, Any]:
    """An Ingress with other annotations for a part of its requests, which reach the service as they did."""
    result, old = copy.deepcopy(dict(ingress)), place_of(ingress)
    result["metadata"] |= {"name": place.ingress, "annotations": dict(annotations)}
    if place != old:
        result["spec"]["rules"][0]["host"] = place.host
        entry = _rule(result)[1]
        entry |= {"path": place.path, "pathType": "Exact" if place.exact else "ImplementationSpecific"}
        if _REWRITE in annotations:
            entry["path"] = place.path.replace(".", r"\.") + "(.*)"
            result["metadata"]["annotations"][_REWRITE] = f"/{place.path.removeprefix(old.path).lstrip('/')}$1"
    return result


def ports_of(objects: Iterable[Document], service: str) -> set[int]:
    """The ports of a service, named by its DNS label, to which the Ingresses among these objects lead."""
    rules = (rule for each in objects if each["kind"] == "Ingress" for rule in each["spec"]["rules"])
    backends = (path["backend"]["service"] for rule in rules for path in rule["http"]["paths"])
    return {backend["port"]["number"] for backend in backends if backend["name"] == service}
