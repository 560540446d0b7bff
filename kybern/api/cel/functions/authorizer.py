"""What a user may do, in expressions: `authorizer.group("apps").resource("deployments").check("create").allowed()`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any


@dataclass(frozen=True, slots=True)
class AuthorizerAttributes:
    """An authorization query. `account` is a service account to check instead of the user."""

    account: tuple[str, str] | None = None
    path: str = ""
    group: str = ""
    resource: str = ""
    subresource: str = ""
    namespace: str = ""
    name: str = ""
    verb: str = ""


@dataclass(frozen=True, slots=True)
class AuthorizerDecision:
    """The answer."""

    allowed: bool
    reason: str = ""


Decide = Callable[[AuthorizerAttributes], AuthorizerDecision]


class Authorizer(dict[str, Any]):
    """The variable `authorizer`; its one field, `requestResource`, is what the request is about."""

    def __init__(self, decide: Decide, question: AuthorizerAttributes, **fields: Any) -> None:
        super().__init__(fields)
        self.decide = decide
        self.question = question


@dataclass(frozen=True, slots=True)
class _Check:
    decide: Decide
    question: AuthorizerAttributes


class PathCheck(_Check):
    """A path that names no resource."""

    __slots__ = ()


class GroupCheck(_Check):
    """An API group."""

    __slots__ = ()


class ResourceCheck(_Check):
    """A resource, as closely as it is named."""

    __slots__ = ()


def _narrowed(field: str) -> Callable[[_Check, str], ResourceCheck]:
    def narrow(check: _Check, value: str) -> ResourceCheck:
        fields: dict[str, Any] = {field: value}
        return ResourceCheck(check.decide, replace(check.question, **fields))

    return narrow


def _checked(check: _Check, verb: str) -> AuthorizerDecision:
    return check.decide(replace(check.question, verb=verb))


FUNCTIONS: Mapping[str, Callable[..., Any]] = {
    "Authorizer.path(string): PathCheck": lambda a, p: PathCheck(a.decide, replace(a.question, path=p)),
    "Authorizer.group(string): GroupCheck": lambda a, g: GroupCheck(a.decide, replace(a.question, group=g)),
    "Authorizer.serviceAccount(string, string): Authorizer": lambda a, namespace, name: Authorizer(
        a.decide, replace(a.question, account=(namespace, name))
    ),
    "GroupCheck.resource(string): ResourceCheck": _narrowed("resource"),
    "ResourceCheck.subresource(string): ResourceCheck": _narrowed("subresource"),
    "ResourceCheck.namespace(string): ResourceCheck": _narrowed("namespace"),
    "ResourceCheck.name(string): ResourceCheck": _narrowed("name"),
    # RBAC ignores selectors.
    "ResourceCheck.fieldSelector(string): ResourceCheck": lambda check, _: check,
    "ResourceCheck.labelSelector(string): ResourceCheck": lambda check, _: check,
    "PathCheck.check(string): Decision": _checked,
    "ResourceCheck.check(string): Decision": _checked,
    "Decision.allowed(): bool": lambda d: d.allowed,
    "Decision.reason(): string": lambda d: d.reason,
    "Decision.errored(): bool": lambda _: False,
    "Decision.error(): string": lambda _: "",
}
