"""Rules of roles: what they allow, and what they cover of each other."""

from __future__ import annotations

import pytest

from kybern.api.resources import DEPLOYMENTS, PODS
from kybern.api.types.rbac import PolicyRule
from master.auth.attributes import AccessRequest
from master.auth.rbac_rules import EVERYTHING, compact, matches, uncovered
from master.interface import User

ANN = User("ann")


def rule(verbs: str, groups: str, resources: str, names: str = "") -> PolicyRule:
    """Words; `-` is the core group."""
    split = tuple("" if g == "-" else g for g in groups.split())
    return PolicyRule(tuple(verbs.split()), split, tuple(resources.split()), tuple(names.split()))


@pytest.mark.parametrize(
    ("it", "verb", "subresource", "allowed"),
    [
        (rule("get", "-", "pods"), "get", "", True),
        (rule("get", "-", "pods"), "list", "", False),
        (rule("get", "-", "pods"), "get", "log", False),
        (rule("get", "-", "pods/log"), "get", "log", True),
        (rule("get", "-", "pods/log"), "get", "", False),
        (rule("get", "-", "*/log"), "get", "log", True),
        (rule("get", "-", "*/log"), "get", "", False),
        (rule("*", "*", "*"), "get", "log", True),
        (rule("get", "apps", "pods"), "get", "", False),
    ],
)
def test_resources(it: PolicyRule, verb: str, subresource: str, allowed: bool) -> None:
    assert matches(it, AccessRequest(ANN, verb, PODS, subresource=subresource)) is allowed


@pytest.mark.parametrize(
    ("url", "path", "allowed"),
    [
        ("/metrics", "/metrics", True), ("/metrics", "/metrics/slis", False), ("/api/*", "/api/v1", True),
        ("/api/*", "/api", False), ("*", "/anything", True),
    ],
)  # fmt: skip
def test_paths(url: str, path: str, allowed: bool) -> None:
    url_rule = PolicyRule(verbs=("get",), non_resource_urls=(url,))
    assert matches(url_rule, AccessRequest(ANN, "get", path=path)) is allowed
    assert not matches(url_rule, AccessRequest(ANN, "get", DEPLOYMENTS))


@pytest.mark.parametrize(
    ("own", "wanted", "missing"),
    [
        (rule("get list", "-", "pods secrets"), rule("get", "-", "pods"), []),
        (rule("get", "-", "pods"), rule("get list", "-", "pods"), ["list"]),
        (rule("get", "-", "pods", "a"), rule("get", "-", "pods"), ["get"]),
        (rule("get", "-", "pods"), rule("get", "-", "pods", "a"), []),
        (rule("get", "-", "pods", "a b"), rule("get", "-", "pods", "a c"), ["get"]),
        (rule("get", "-", "pods"), rule("*", "-", "pods"), ["*"]),
        (rule("get", "-", "*"), rule("get", "-", "pods/log"), []),
        (rule("get", "-", "pods"), rule("get", "*", "pods"), ["get"]),
        (rule("get", "-", "pods"), rule("get", "-", "secrets"), ["get"]),
        (rule("get", "-", "pods"), rule("get", "-", "pods/exec"), ["get"]),
        (rule("get", "-", "*/log"), rule("get", "-", "pods/log"), []),
        (rule("get", "-", "userextras/a"), rule("get", "-", "userextras/a/b"), ["get"]),
        (PolicyRule(("get",), non_resource_urls=("/a/*",)), PolicyRule(("get",), non_resource_urls=("/a/b",)), []),
        (PolicyRule(("get",), non_resource_urls=("/a",)), PolicyRule(("get",), non_resource_urls=("/a*",)), ["get"]),
    ],
)
def test_covering(own: PolicyRule, wanted: PolicyRule, missing: list[str]) -> None:
    assert [p.verbs[0] for p in uncovered([own], [wanted])] == missing
    assert uncovered(EVERYTHING, [wanted]) == []


def test_several_rules_cover_together() -> None:
    assert uncovered([rule("get", "-", "pods"), rule("list", "-", "pods")], [rule("get list", "-", "pods")]) == []


def test_uncovered_rules_are_compacted() -> None:
    missing = uncovered([], [rule("get list", "-", "pods", "a"), PolicyRule(("get",), non_resource_urls=("/x",))])
    assert compact(missing) == [
        '{APIGroups:[""], Resources:["pods"], ResourceNames:["a"], Verbs:["get" "list"]}',
        '{NonResourceURLs:["/x"], Verbs:["get"]}',
    ]
