"""Which requests the rules of a role allow, and whether some rules allow all that another one does. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import product

from kybern.api.types.rbac import PolicyRule
from master.auth.request import Access

_ALL = "*"
EVERYTHING = (
    PolicyRule(verbs=(_ALL,), api_groups=(_ALL,), resources=(_ALL,)),
    PolicyRule(verbs=(_ALL,), non_resource_urls=(_ALL,)),
)


def matches(rule: PolicyRule, access: Access) -> bool:
    """Whether a rule allows a request, the names of objects aside."""
    if not _one(rule.verbs, access.verb):
        return False
    if access.path:
        return any(_url(u, access.path) for u in rule.non_resource_urls)
    return _one(rule.api_groups, access.resource.group) and _resource(
        rule.resources, access.resource.plural, access.subresource
    )


def _one(known: Sequence[str], value: str) -> bool:
    return value in known or _ALL in known


def _resource(known: Sequence[str], plural: str, subresource: str) -> bool:
    if _ALL in known:
        return True
    if not subresource:
        return plural in known
    return f"{plural}/{subresource}" in known or f"{_ALL}/{subresource}" in known


def _url(known: str, path: str) -> bool:
    return known == path or (known.endswith(_ALL) and path.startswith(known.rstrip(_ALL)))


def uncovered(owned: Sequence[PolicyRule], wanted: Iterable[PolicyRule]) -> list[PolicyRule]:
    """The permissions in `wanted` that `owned` does not cover, as minimal rules."""
    return [part for rule in wanted for part in _parts(rule) if not any(_covers(own, part) for own in owned)]


def _parts(rule: PolicyRule) -> Iterator[PolicyRule]:
    """A rule as rules for one verb, one resource, one name each."""
    for verb, url in product(rule.verbs, rule.non_resource_urls):
        yield PolicyRule(verbs=(verb,), non_resource_urls=(url,))
    names: list[tuple[str, ...]] = [(n,) for n in rule.resource_names] or [()]
    for verb, group, resource, name in product(rule.verbs, rule.api_groups, rule.resources, names):
        yield PolicyRule(verbs=(verb,), api_groups=(group,), resources=(resource,), resource_names=name)


def _covers(own: PolicyRule, part: PolicyRule) -> bool:
    if not _one(own.verbs, part.verbs[0]):
        return False
    if part.non_resource_urls:
        return any(_url(u, part.non_resource_urls[0]) for u in own.non_resource_urls)
    if not _one(own.api_groups, part.api_groups[0]):
        return False
    plural, _, subresource = part.resources[0].partition("/")
    if not _resource(own.resources, plural, subresource):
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
