"""Which requests the rules of a role allow, and whether some rules allow all that another one does. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import product

from kybern.api.types.rbac import PolicyRule
from master.auth.attributes import AccessRequest

_ALL = "*"
EVERYTHING = (
    PolicyRule(verbs=(_ALL,), api_groups=(_ALL,), resources=(_ALL,)),
    PolicyRule(verbs=(_ALL,), non_resource_urls=(_ALL,)),
)


def matches(rule: PolicyRule, access: AccessRequest) -> bool:
    """Whether a rule allows a request, the names of objects aside."""
    if not _matches_value(rule.verbs, access.verb):
        return False
    if access.path:
        return any(_matches_url(u, access.path) for u in rule.non_resource_urls)
    return _matches_value(rule.api_groups, access.resource.group) and _matches_resource(
        rule.resources, access.resource.plural, access.subresource
    )


def _matches_value(allowed: Sequence[str], value: str) -> bool:
    return value in allowed or _ALL in allowed


def _matches_resource(allowed: Sequence[str], plural: str, subresource: str) -> bool:
    if _ALL in allowed:
        return True
    if not subresource:
        return plural in allowed
    return f"{plural}/{subresource}" in allowed or f"{_ALL}/{subresource}" in allowed


def _matches_url(allowed: str, path: str) -> bool:
    return allowed == path or (allowed.endswith(_ALL) and path.startswith(allowed.rstrip(_ALL)))


def uncovered(owned: Sequence[PolicyRule], requested: Iterable[PolicyRule]) -> list[PolicyRule]:
    """The permissions in `requested` that `owned` does not cover, as minimal rules."""
    return [part for rule in requested for part in _break_down(rule) if not any(_covers(own, part) for own in owned)]


def _break_down(rule: PolicyRule) -> Iterator[PolicyRule]:
    """A rule as rules for one verb, one resource, one name each."""
    for verb, url in product(rule.verbs, rule.non_resource_urls):
        yield PolicyRule(verbs=(verb,), non_resource_urls=(url,))
    names: list[tuple[str, ...]] = [(n,) for n in rule.resource_names] or [()]
    for verb, group, resource, name in product(rule.verbs, rule.api_groups, rule.resources, names):
        yield PolicyRule(verbs=(verb,), api_groups=(group,), resources=(resource,), resource_names=name)


def _covers(own: PolicyRule, part: PolicyRule) -> bool:
    if not _matches_value(own.verbs, part.verbs[0]):
        return False
    if part.non_resource_urls:
        return any(_matches_url(u, part.non_resource_urls[0]) for u in own.non_resource_urls)
    if not _matches_value(own.api_groups, part.api_groups[0]):
        return False
    plural, _, subresource = part.resources[0].partition("/")
    if not _matches_resource(own.resources, plural, subresource):
        return False
    return not own.resource_names or (bool(part.resource_names) and part.resource_names[0] in own.resource_names)


def compact(parts: Iterable[PolicyRule]) -> list[str]:
    """Rules for one verb and one resource each as refusals show them: verbs joined, in Kubernetes' form."""
    joined: dict[str, list[str]] = {}
    for part in parts:
        fields = (
            ("APIGroups", part.api_groups),
            ("Resources", part.resources),
            ("ResourceNames", part.resource_names),
            ("NonResourceURLs", part.non_resource_urls),
        )
        about = ", ".join(f"{name}:{_quoted(values)}" for name, values in fields if values)
        joined.setdefault(about, []).append(part.verbs[0])
    return [f"{{{about}, Verbs:{_quoted(verbs)}}}" for about, verbs in joined.items()]


def _quoted(values: Sequence[str]) -> str:
    return "[" + " ".join(f'"{v}"' for v in values) + "]"
