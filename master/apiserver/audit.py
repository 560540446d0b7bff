"""The audit log of REST and gRPC requests.

Policy and events follow audit.k8s.io/v1: the first matching rule sets the level of detail. Events are JSON lines in a
rotated file. Take care with rules that log bodies, which may contain secrets and tokens.
"""

from __future__ import annotations

import logging
import queue
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from logging.handlers import QueueHandler, QueueListener, RotatingFileHandler
from pathlib import Path
from typing import Any, Literal

import msgspec
import yaml

from kybern.api.resources import Resource
from kybern.clock import Clock, rfc3339_micro
from kybern.config.models import Audit
from kybern.daemon import StartupError
from master.apiserver.seen import Seen
from master.audit_annotations import WEBHOOK_PATCH
from master.interface import User

Level = Literal["None", "Metadata", "Request", "RequestResponse"]
_API_VERSION = "audit.k8s.io/v1"
# The only stage that is logged; omitting other stages has no effect.
_COMPLETE = "ResponseComplete"
_MOST_AGENT = 1024


class Resources(msgspec.Struct, rename="camel", frozen=True, forbid_unknown_fields=True):
    """Resources of one group: `pods`, `pods/log`, `*`, `*/scale`; all of the group when none are named."""

    group: str = ""
    resources: tuple[str, ...] = ()
    resource_names: tuple[str, ...] = ()

    def fits(self, seen: Seen) -> bool:
        """Whether a request is about one of them."""
        resource = seen.resource
        if resource is None or resource.group != self.group:
            return False
        if self.resource_names and seen.name not in self.resource_names:
            return False
        sub = f"/{seen.subresource}" if seen.subresource else ""
        asked = {f"{resource.plural}{sub}", "*", f"*{sub}", f"{resource.plural}/*" if sub else ""}
        return not self.resources or not asked.isdisjoint(self.resources)


class Rule(msgspec.Struct, rename="camel", frozen=True, forbid_unknown_fields=True):
    """The level for requests that match all of the rule's criteria."""

    level: Level
    users: tuple[str, ...] = ()
    user_groups: tuple[str, ...] = ()
    verbs: tuple[str, ...] = ()
    resources: tuple[Resources, ...] = ()
    namespaces: tuple[str, ...] = ()
    non_resource_urls: tuple[str, ...] = msgspec.field(name="nonResourceURLs", default=())
    omit_stages: tuple[str, ...] = ()
    omit_managed_fields: bool | None = None

    def fits(self, seen: Seen, path: str) -> bool:
        """Whether the rule is about a request."""
        if self.users and seen.authenticated.name not in self.users:
            return False
        if self.user_groups and set(self.user_groups).isdisjoint(seen.authenticated.groups):
            return False
        if self.verbs and verb_of(seen) not in self.verbs:
            return False
        if self.resources or self.namespaces:
            about = not self.resources or any(r.fits(seen) for r in self.resources)
            return seen.resource is not None and about and (not self.namespaces or seen.namespace in self.namespaces)
        if self.non_resource_urls:
            return seen.resource is None and any(_url_fits(url, path) for url in self.non_resource_urls)
        return True


class Policy(msgspec.Struct, rename="camel", frozen=True, forbid_unknown_fields=True):
    """The rules in their order."""

    rules: tuple[Rule, ...]
    api_version: Literal["audit.k8s.io/v1"] = "audit.k8s.io/v1"
    kind: Literal["Policy"] = "Policy"
    metadata: dict[str, Any] = {}
    omit_stages: tuple[str, ...] = ()
    omit_managed_fields: bool = False

    def rule(self, seen: Seen, path: str) -> Rule | None:
        """The first rule that fits; None when nothing is to be written."""
        found = next((rule for rule in self.rules if rule.fits(seen, path)), None)
        return None if found is None or found.level == "None" else found


def _url_fits(url: str, path: str) -> bool:
    return path.startswith(url[:-1]) if url.endswith("*") else path == url


def verb_of(seen: Seen) -> str:
    """The API verb, or the HTTP method for a non-resource request."""
    return seen.verb or seen.method.lower()


def read_policy(path: Path) -> Policy:
    """A policy from its file.

    Raises:
        StartupError: when it cannot be read, with the field and the rule.
    """
    try:
        return msgspec.convert(yaml.safe_load(path.read_text(encoding="utf-8")), Policy)
    except (OSError, UnicodeDecodeError, yaml.YAMLError, msgspec.ValidationError) as error:
        raise StartupError(f"the audit policy {path} cannot be used: {error}") from error


@dataclass(slots=True)
class Exchange:
    """What the transport knows about a request and its response."""

    uri: str
    sources: Sequence[str]
    agent: str
    received: datetime
    # What `nonResourceURLs` are matched against.
    path: str = ""
    # 0 if the client left before the response.
    code: int = 0
    request: bytes | None = None
    response: bytes | None = None


class AuditLog:
    """Writes events from a background thread."""

    def __init__(self, config: Audit, clock: Clock) -> None:
        self._policy = read_policy(config.policy)
        self.clock = clock
        size = config.max_megabytes * 1024 * 1024
        try:
            handler = RotatingFileHandler(config.log, maxBytes=size, backupCount=config.backups, encoding="utf-8")
        except OSError as error:
            raise StartupError(f"the audit log {config.log} cannot be written: {error.strerror}") from error
        lines: queue.SimpleQueue[logging.LogRecord] = queue.SimpleQueue()
        self._lines = QueueHandler(lines)
        self._listener = QueueListener(lines, handler)
        self._listener.start()
        self._file = handler

    def close(self) -> None:
        """Flush pending events and close the file."""
        self._listener.stop()
        self._file.close()

    def write(self, seen: Seen, exchange: Exchange) -> None:
        """Log a finished request, if the policy asks for it."""
        rule = self._policy.rule(seen, exchange.path)
        if rule is None or _COMPLETE in (*self._policy.omit_stages, *rule.omit_stages):
            return
        event = event_of(seen, exchange, self.clock.now())
        event["level"] = rule.level
        bodies = rule.level in ("Request", "RequestResponse")
        if annotations := {k: v for k, v in seen.annotations.items() if bodies or not k.startswith(WEBHOOK_PATCH)}:
            event["annotations"] = annotations
        if bodies and exchange.request is not None:
            event["requestObject"] = self._shown(rule, exchange.request)
        if rule.level == "RequestResponse" and exchange.response is not None:
            event["responseObject"] = self._shown(rule, exchange.response)
        line = msgspec.json.encode(event).decode()
        self._lines.emit(logging.LogRecord("audit", logging.INFO, "", 0, line, None, None))

    def _shown(self, rule: Rule, body: bytes) -> Any:
        """A decoded body; None unless it is JSON."""
        try:
            document = msgspec.json.decode(body) if body else None
        except (msgspec.DecodeError, UnicodeDecodeError):
            return None
        omit = self._policy.omit_managed_fields if rule.omit_managed_fields is None else rule.omit_managed_fields
        if omit and isinstance(document, dict):
            for item in (document, *(i for i in document.get("items") or () if isinstance(i, dict))):
                metadata = item.get("metadata")
                if isinstance(metadata, dict):
                    metadata.pop("managedFields", None)
        return document


def event_of(seen: Seen, exchange: Exchange, now: datetime) -> dict[str, Any]:
    """The event of a request, without its bodies."""
    event: dict[str, Any] = {
        "kind": "Event",
        "apiVersion": _API_VERSION,
        "level": "Metadata",
        "auditID": str(uuid.uuid4()),
        "stage": _COMPLETE,
        "requestURI": exchange.uri,
        "verb": verb_of(seen),
        "user": _user(seen.authenticated),
        "sourceIPs": exchange.sources,
        "userAgent": exchange.agent[:_MOST_AGENT],
        "responseStatus": {"metadata": {}, **({"code": exchange.code} if exchange.code else {})},
        "requestReceivedTimestamp": rfc3339_micro(exchange.received),
        "stageTimestamp": rfc3339_micro(now),
    }
    if seen.impersonator is not None:
        event["impersonatedUser"] = _user(seen.user)
    if seen.resource is not None:
        event["objectRef"] = _reference(seen, seen.resource)
    return event


def _user(user: User) -> dict[str, Any]:
    told = {"username": user.name, "uid": user.uid, "groups": list(user.groups), "extra": dict(user.extra)}
    return {k: v for k, v in told.items() if v}


def _reference(seen: Seen, resource: Resource) -> Mapping[str, str]:
    told = {
        "resource": resource.plural,
        "namespace": seen.namespace,
        "name": seen.name,
        "apiGroup": resource.group,
        "apiVersion": resource.version,
        "subresource": seen.subresource,
    }
    return {k: v for k, v in told.items() if v}
