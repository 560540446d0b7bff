"""Classifies requests into priority levels and flows, according to the FlowSchemas.

Follows both kinds in the watch cache, or uses the defaults if there is no cache.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from kybern.api.kinds.flowcontrol import FLOW_SCHEMAS, PRIORITY_LEVELS
from master.apiserver import flow_defaults
from master.apiserver.seen import Seen
from master.auth.users import account_of
from master.interface import SYSTEM_MASTERS, User
from master.storage.entry import Entry
from master.storage.lookup import Lookup

Document = Mapping[str, Any]

# Always exempt, so that administrators can repair a broken configuration.
_NEVER_WAITING = frozenset({SYSTEM_MASTERS, "kybern:masters"})
EXEMPT, CATCH_ALL = "exempt", "catch-all"
_REMEMBERED = 4096


class Flow(NamedTuple):
    """A request's priority level and its flow within that level."""

    level: str
    client: str


class Flows:
    """The flow schemas and levels in force. `generation` moves when they change."""

    def __init__(self, lookup: Lookup | None = None) -> None:
        self.generation = 0
        self._schemas = {_name(d): d for d in flow_defaults.schemas()}
        self._levels = {_name(d): d for d in flow_defaults.levels()}
        self._ordered: list[Document] = []
        self._known: dict[tuple[object, ...], Flow] = {}
        if lookup is not None:
            lookup.follow(FLOW_SCHEMAS, lambda old, new: self._changed(self._schemas, old, new))
            lookup.follow(PRIORITY_LEVELS, lambda old, new: self._changed(self._levels, old, new))

    def _changed(self, known: dict[str, dict[str, Any]], old: Entry | None, new: Entry | None) -> None:
        if new is not None:
            known[new.name] = new.document()
        elif old is not None:
            known.pop(old.name, None)
        self.generation += 1
        self._ordered = []
        self._known.clear()

    def levels(self) -> Mapping[str, Document]:
        """The specs of the priority levels by name."""
        return {name: document.get("spec") or {} for name, document in self._levels.items()}

    def of(self, seen: Seen) -> Flow:
        """The flow of a request."""
        if not _NEVER_WAITING.isdisjoint(seen.user.groups):
            return Flow(EXEMPT, "")
        resource = seen.resource
        about = (resource.group, resource.plural) if resource is not None else None
        key = (seen.user.name, seen.user.groups, seen.verb, about, seen.subresource, seen.namespace)
        flow = self._known.get(key)
        if flow is None:
            if len(self._known) >= _REMEMBERED:
                self._known.clear()
            flow = self._known[key] = self._find(seen)
        return flow

    def _find(self, seen: Seen) -> Flow:
        if not self._ordered:
            self._ordered = sorted(self._schemas.values(), key=_precedence)
        for schema in self._ordered:
            spec = schema.get("spec") or {}
            level = (spec.get("priorityLevelConfiguration") or {}).get("name", "")
            # A schema is skipped while its priority level is missing.
            if level in self._levels and any(_fits(rule, seen) for rule in spec.get("rules") or ()):
                by = (spec.get("distinguisherMethod") or {}).get("type", "")
                client = {"ByUser": seen.user.name, "ByNamespace": seen.namespace}.get(by, "")
                return Flow(level, f"{_name(schema)}/{client}")
        return Flow(CATCH_ALL, seen.user.name)


def _name(document: Document) -> str:
    return str(document["metadata"]["name"])


def _precedence(schema: Document) -> tuple[int, str]:
    return (schema.get("spec") or {}).get("matchingPrecedence", 1000), _name(schema)


def _fits(rule: Document, seen: Seen) -> bool:
    if not any(_is(subject, seen.user) for subject in rule.get("subjects") or ()):
        return False
    if seen.resource is None:
        return any(
            _among(r.get("verbs"), seen.method.lower()) and "*" in (r.get("nonResourceURLs") or ())
            for r in rule.get("nonResourceRules") or ()
        )
    return any(_about(r, seen) for r in rule.get("resourceRules") or ())


def _about(rule: Document, seen: Seen) -> bool:
    resource = seen.resource
    if resource is None:
        return False
    name = f"{resource.plural}/{seen.subresource}" if seen.subresource else resource.plural
    where = _among(rule.get("namespaces"), seen.namespace) if seen.namespace else bool(rule.get("clusterScope"))
    return (
        where
        and _among(rule.get("verbs"), seen.verb)
        and _among(rule.get("apiGroups"), resource.group)
        and _among(rule.get("resources"), name)
    )


def _among(values: Iterable[str] | None, value: str) -> bool:
    return any(v in ("*", value) for v in values or ())


def _is(subject: Document, user: User) -> bool:
    match subject.get("kind"):
        case "User":
            return _among([(subject.get("user") or {}).get("name", "")], user.name)
        case "Group":
            name = (subject.get("group") or {}).get("name", "")
            return name == "*" or name in user.groups
        case "ServiceAccount":
            meant = subject.get("serviceAccount") or {}
            namespace, name = account_of(user) or ("", "")
            return bool(name) and namespace == meant.get("namespace") and _among([meant.get("name", "")], name)
    return False
