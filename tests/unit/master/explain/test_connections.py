"""`why` on sites and Services, given what the nodes find when they connect to the pods."""

from __future__ import annotations

import json
import shlex
from dataclasses import replace
from typing import Any

import pytest

from kybern.api.records.ingress.ingress_annotations import MAINTENANCE, NGINX
from kybern.api.resources import BUILT_IN, Registry, Resource
from kybern.api.types.gateways import CONTROLLER, GROUP
from kybern.api.types.ingresses import OWN_CONTROLLER
from kybern.connections import NO_ANSWER, Attempt, Evidence
from kybern.explain.model import State
from kybern.linux import ECONNREFUSED, ETIMEDOUT
from tests.unit.master.explain.clusters import Cluster

GOOD = Attempt("n1", "http", "10.244.1.5", 8080)
LOST = replace(GOOD, node="n2", error=ETIMEDOUT)
DENIED = replace(LOST, policies=("default/deny",))


def add(cluster: Cluster, kind: str, name: str, spec: dict[str, Any], status: Any = None, **metadata: Any) -> None:
    version = {"Pod": "v1", "Service": "v1", "HTTPRoute": f"{GROUP}/v1"}.get(kind, "networking.k8s.io/v1")
    metadata |= {"name": name, "uid": f"{kind}-{name}"} | ({} if kind == "IngressClass" else {"namespace": "default"})
    cluster.add({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec, "status": status or {}})


def shop(*attempts: Attempt, service: dict[str, Any] | None = None, **annotations: Any) -> Cluster:
    """A site with one ready pod on n1, to which the proxies have made these attempts."""
    cluster = Cluster()
    ready = {"phase": "Running", "podIP": GOOD.address, "conditions": [{"type": "Ready", "status": "True"}]}
    add(cluster, "Pod", "web-0", {"nodeName": "n1", "containers": [{"name": "c"}]}, ready, labels={"app": "web"})
    ports = [{"name": "http", "port": 80, "targetPort": 8080}, {"name": "login", "port": 81, "targetPort": 8080}]
    add(cluster, "Service", "web", {"selector": {"app": "web"}, "ports": ports, **(service or {})})
    add(cluster, "IngressClass", "kybern", {"controller": OWN_CONTROLLER})
    spec = {"ingressClassName": "kybern", "defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}}
    add(cluster, "Ingress", "web", spec, {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}, annotations=annotations)
    cluster.evidence[True] = Evidence(attempts, {attempt.node: frozenset({"http"}) for attempt in attempts})
    return cluster


@pytest.mark.parametrize(
    ("attempts", "state"),
    [
        ((GOOD, replace(GOOD, node="n2")), State.FINE),
        ((GOOD, LOST), State.BROKEN),
        # A firewall that rejects.
        ((GOOD, replace(LOST, error=ECONNREFUSED)), State.BROKEN),
        # The only pod refuses every node.
        ((replace(GOOD, error=ECONNREFUSED), replace(GOOD, node="n2", error=ECONNREFUSED)), State.BROKEN),
        # A second pod that does not listen yet.
        ((GOOD, replace(GOOD, address="10.244.1.6", error=ECONNREFUSED)), State.FINE),
        # A port that only another site uses.
        ((GOOD, replace(GOOD, port_name="login", error=ETIMEDOUT)), State.FINE),
    ],
)
async def test_a_site_is_healthy_only_if_every_node_gets_through(attempts: tuple[Attempt, ...], state: State) -> None:
    assert (await shop(*attempts).why("ingress", "web")).state is state


@pytest.mark.parametrize("kind", ["ingress", "service"])
async def test_the_policy_in_the_way_is_named(kind: str) -> None:
    finding = (await shop(GOOD, DENIED).why(kind, "web")).finding
    assert finding is not None
    assert finding.cause == (
        "NetworkPolicy deny keeps the Ingress proxy of node n2 from port 8080 of pod web-0, behind Service web."
    )


async def test_a_policy_of_another_namespace_is_not_named() -> None:
    finding = (await shop(GOOD, replace(LOST, policies=("other/secret",))).why("ingress", "web")).finding
    assert finding is not None
    assert "secret" not in f"{finding}"


async def test_the_step_adds_a_policy_for_the_services_pods_alone() -> None:
    finding = (await shop(GOOD, DENIED).why("ingress", "web")).finding
    assert finding is not None
    policy = json.loads(shlex.split(finding.next.command)[1])
    assert policy["spec"]["podSelector"] == {"matchLabels": {"app": "web"}}


@pytest.mark.parametrize(
    ("rules", "state"),
    [
        ([], State.BROKEN),
        ([{"from": [{"podSelector": {}}]}], State.BROKEN),
        ([{"ports": [{"port": 8080}]}], State.FINE),
        ([{"from": [{"ipBlock": {"cidr": "192.0.2.0/24"}}]}], State.FINE),
    ],
)
async def test_a_node_port_needs_a_rule_that_can_admit_a_visitor(rules: list[Any], state: State) -> None:
    cluster = shop(GOOD, service={"type": "NodePort", "externalTrafficPolicy": "Local"})
    add(cluster, "NetworkPolicy", "deny", {"podSelector": {}, "ingress": rules})
    assert (await cluster.why("service", "web")).state is state


async def test_under_a_cni_plugin_the_step_admits_the_nodes() -> None:
    cluster = shop(GOOD, DENIED)
    cluster.evidence[True] = replace(cluster.evidence[True], proxy_is_pod=False)
    finding = (await cluster.why("ingress", "web")).finding
    assert finding is not None
    assert "ipBlock" in finding.next.command


@pytest.mark.parametrize(
    ("evidence", "why"),
    [
        (Evidence((GOOD,), {"n1": frozenset({"http"})}, {"n2": NO_ANSWER}), NO_ANSWER),
        (Evidence((GOOD,), {"n1": frozenset({"http"})}, {"n2": NO_ANSWER}), NO_ANSWER),
        (Evidence((), {"n2": frozenset()}), "does not send requests there yet"),
    ],
)
async def test_missing_evidence_is_not_health(evidence: Evidence, why: str) -> None:
    cluster = shop()
    cluster.evidence[True] = evidence
    answer = await cluster.why("ingress", "web")
    assert (answer.state, answer.unseen) == (State.UNKNOWN, (f"whether node n2 reaches Service web: it {why}",))


async def test_a_user_who_may_not_read_classes_learns_of_it_too() -> None:
    cluster = shop(GOOD, DENIED)
    cluster.hidden |= {"ingressclasses", "nodes"}
    assert (await cluster.why("ingress", "web")).state is State.BROKEN


async def test_a_site_in_maintenance_needs_no_connections() -> None:
    assert (await shop(GOOD, DENIED, service=None, **{MAINTENANCE: "true"}).why("ingress", "web")).state is State.FINE


async def test_the_login_server_must_be_reached_too() -> None:
    login = {f"{NGINX}auth-url": "http://web.default.svc.cluster.local:81/check"}
    cluster = shop(GOOD, replace(GOOD, port_name="login", error=ETIMEDOUT), service=None, **login)
    assert (await cluster.why("ingress", "web")).state is State.BROKEN


@pytest.mark.parametrize(("controller", "state"), [(CONTROLLER, State.BROKEN), ("example.org/other", State.FINE)])
async def test_a_route_is_judged_if_the_proxy_serves_it(controller: str, state: State) -> None:
    cluster = shop(GOOD, DENIED)
    cluster.registry = Registry((*BUILT_IN, Resource(GROUP, "v1", "HTTPRoute", "httproutes", namespaced=True)))
    rules = [{"backendRefs": [{"name": "web", "port": 80}]}]
    add(cluster, "HTTPRoute", "web", {"rules": rules}, {"parents": [{"controllerName": controller}]})
    assert (await cluster.why("httproute", "web")).state is state


@pytest.mark.parametrize(
    ("spec", "state"),
    [
        ({"type": "NodePort"}, State.BROKEN),
        ({"type": "NodePort", "externalTrafficPolicy": "Local"}, State.FINE),
        ({"type": "ClusterIP"}, State.FINE),
    ],
)
async def test_nodes_must_reach_a_service_if_they_pass_on_its_visitors(spec: dict[str, Any], state: State) -> None:
    cluster = shop(GOOD, service=spec)
    cluster.evidence[False] = Evidence((GOOD, DENIED))
    assert (await cluster.why("service", "web")).state is state


async def test_a_site_is_not_healthy_while_a_proxy_answers_no_request():
    cluster = shop(GOOD)
    cluster.evidence[True] = replace(cluster.evidence[True], dead_proxies={"n1": ETIMEDOUT})
    explanation = await cluster.why("ingress", "web")
    assert explanation.state is State.BROKEN
    assert explanation.finding is not None
    assert (explanation.finding.reason, str(explanation.finding.object)) == ("IngressProxySilent", "node/n1")
