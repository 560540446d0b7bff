"""Builds the default roles and bindings from `data/roles.toml`, and reconciles stored ones. Pure."""

from __future__ import annotations

import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from importlib import resources as files
from typing import Any

from kybern.api import wellknown
from kybern.api.kind import Resource
from kybern.api.kinds.rbac import CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES
from kybern.api.types.rbac import PolicyRule
from kybern.document import Document
from master.auth.rbac_rules import uncovered

_GROUP = ROLES.group
_VERBS = {"read": "get list watch", "write": "create update patch delete deletecollection"}
_EVENT_RULES = {"create update patch": "events events.events.k8s.io"}
_CONTROLLER = "system:controller:"
_AGGREGATE = f"{_GROUP}/aggregate-to-"
# Setting this to `false` turns reconciliation off for an object.
_AUTOUPDATE = "rbac.authorization.kubernetes.io/autoupdate"
# Keys of an entry that are no verbs.
_RESERVED_KEYS = frozenset({"binding", "bound", "label", "gathers", "events"})


@dataclass(frozen=True, slots=True)
class DefaultObject:
    """An object that every cluster has."""

    resource: Resource
    namespace: str
    document: Document


def default_objects() -> Iterator[DefaultObject]:
    """Every default role and binding, roles before what binds them."""
    table = tomllib.loads(files.files("master.auth.data").joinpath("roles.toml").read_text())
    for name, entry in table.pop("controllers").items():
        rules = {**entry, **({} if entry.get("events") is False else _EVENT_RULES)}
        yield from _objects("", _CONTROLLER + name, {**rules, "bound": f"+{name}"})
    for namespace, entries in table.items():
        for name, entry in entries.items():
            yield from _objects("" if namespace == "cluster" else namespace, name, entry)


def _objects(namespace: str, name: str, entry: Mapping[str, Any]) -> Iterator[DefaultObject]:
    labels = {wellknown.LABEL_BOOTSTRAPPING: "rbac-defaults"}
    labels |= {_AGGREGATE + role: "true" for role in entry.get("label", "").split()}
    role: Document = {"metadata": _metadata(name, labels)}
    if "gathers" in entry:
        selector = {"matchLabels": {_AGGREGATE + entry["gathers"]: "true"}}
        role["aggregationRule"] = {"clusterRoleSelectors": [selector]}
    else:
        role["rules"] = [r for verbs, on in entry.items() if verbs not in _RESERVED_KEYS for r in _rules(verbs, on)]
    yield DefaultObject(ROLES if namespace else CLUSTER_ROLES, namespace, role)
    if "bound" not in entry:
        return
    binding = {
        "metadata": _metadata(entry.get("binding", name), {wellknown.LABEL_BOOTSTRAPPING: "rbac-defaults"}),
        "roleRef": {"apiGroup": _GROUP, "kind": "Role" if namespace else "ClusterRole", "name": name},
        "subjects": [_subject(s) for s in entry["bound"].split()],
    }
    yield DefaultObject(ROLE_BINDINGS if namespace else CLUSTER_ROLE_BINDINGS, namespace, binding)


def _metadata(name: str, labels: Mapping[str, str]) -> Document:
    return {"name": name, "labels": dict(labels), "annotations": {_AUTOUPDATE: "true"}}


def _subject(text: str) -> Document:
    if text.startswith("+"):
        return {"kind": "ServiceAccount", "name": text[1:], "namespace": "kube-system"}
    kind, name = ("Group", text[1:]) if text.startswith("@") else ("User", text)
    return {"kind": kind, "apiGroup": _GROUP, "name": name}


def _rules(verbs: str, on: str) -> Iterator[Document]:
    """A line of the table as rules: one per API group and per set of names."""
    expanded_verbs = [v for word in verbs.split() for v in _VERBS.get(word, word).split()]
    urls = [t for t in on.split() if t.startswith("/")]
    if urls:
        yield {"verbs": expanded_verbs, "nonResourceURLs": ["*" if u == "/*" else u for u in urls]}
    grouped: dict[tuple[str, str], list[str]] = {}
    for text in on.split():
        if not text.startswith("/"):
            path, _, name = text.partition("=")
            path, slash, subresource = path.partition("/")
            plural, _, group = path.partition(".")
            grouped.setdefault((group, name), []).append(plural + slash + subresource)
    for (group, name), plurals in grouped.items():
        names = {"resourceNames": [name]} if name else {}
        yield {"verbs": expanded_verbs, "apiGroups": [group], "resources": plurals, **names}


def reconcile_role(current: Document, desired: Document) -> Document | None:
    """A stored default object with its missing parts added; None if it is complete or has opted out.

    What people have added stays: rules and subjects are only ever added.
    """
    metadata = current["metadata"]
    if (metadata.get("annotations") or {}).get(_AUTOUPDATE) == "false":
        return None
    new = {**current, "metadata": {**metadata}}
    for field in ("labels", "annotations"):
        new["metadata"][field] = {**(metadata.get(field) or {}), **desired["metadata"][field]}
    if "subjects" in desired:
        subjects = current.get("subjects") or []
        new["subjects"] = subjects + [s for s in desired["subjects"] if s not in subjects]
    if "rules" in desired:
        rules = current.get("rules") or []
        owned = [_view(r) for r in rules]
        new["rules"] = rules + [r for r in desired["rules"] if r not in rules and uncovered(owned, [_view(r)])]
    if "aggregationRule" in desired:
        existing_selectors = (current.get("aggregationRule") or {}).get("clusterRoleSelectors") or []
        more = [s for s in desired["aggregationRule"]["clusterRoleSelectors"] if s not in existing_selectors]
        new["aggregationRule"] = {"clusterRoleSelectors": existing_selectors + more}
    # Empty lists are not stored.
    same = {k: v for k, v in new.items() if v} == {k: v for k, v in current.items() if v}
    return None if same else new


def _view(rule: Document) -> PolicyRule:
    return PolicyRule(
        verbs=tuple(rule.get("verbs") or ()),
        api_groups=tuple(rule.get("apiGroups") or ()),
        resources=tuple(rule.get("resources") or ()),
        resource_names=tuple(rule.get("resourceNames") or ()),
        non_resource_urls=tuple(rule.get("nonResourceURLs") or ()),
    )
