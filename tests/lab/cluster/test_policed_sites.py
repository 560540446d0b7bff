"""Policies for system pods admit the proxy and nobody else, and `why` agrees with real requests on three nodes."""

from __future__ import annotations

import json
import os
from collections import Counter
from collections.abc import Iterator
from functools import partial

import pytest

from tests.lab.cluster.clusters import Cluster
from tests.lab.cluster.commands import on_host, shell
from tests.lab.cluster.policed_sites import NODES, apply, document, explained, pod, served, site, three_nodes
from tests.unit.node.network.policies.generated import PORT, Case, generate

pytestmark = pytest.mark.timeout(1800)

SITES = 24
ROUNDS = int(os.environ.get("KYBERN_POLICY_ROUNDS", "2"))
SYSTEM = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}}}


@pytest.fixture(scope="module", params=["direct", "vxlan"])
def policed(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    with three_nodes(f"pod_transport={request.param}") as cluster:
        yield cluster


def open_site(cluster: Cluster, namespace: str, kind: str = "ClusterIP") -> str:
    """A site with one pod, on the first node. Returns that pod's address."""
    apply(cluster, site(namespace, NODES[0], kind=kind))
    cluster.until(lambda: served(cluster, [namespace])[namespace], "all nodes serve the site")
    return str(cluster.get("pod", f"web-{NODES[0]}", "-n", namespace)["status"]["podIP"])


def fetches(cluster: Cluster, namespace: str, name: str, url: str, host: str = "") -> bool:
    command = ("timeout", "2", "wget", "-qO-", *([f"--header=Host: {host}"] if host else []), url)
    return "hi" in cluster.try_kubectl("exec", "-n", namespace, name, "--", *command).stdout


def test_a_policy_for_kube_system_admits_only_the_proxy(policed: Cluster) -> None:
    url = f"http://{open_site(policed, 'system')}:{PORT}/"
    as_nobody = {"runAsUser": 65534, "runAsGroup": 65534}
    others = [
        pod("default", "host", "n2", "other", hostNetwork=True),
        pod("default", "nobody", "n3", "other", hostNetwork=True, securityContext=as_nobody),
        pod("default", "plain", "n2", "other"),
    ]
    apply(policed, others)
    for other in others:
        policed.until_running("default", other["metadata"]["name"])

    def who_gets_through() -> set[str]:
        names = {other["metadata"]["name"] for other in others}
        names = {name for name in names if fetches(policed, "default", name, url)}
        for user in ("root", "haproxy"):
            line = f"setpriv --reuid {user} --regid {user} --clear-groups curl -s --noproxy '*' -m 2 {url}"
            names |= {user} if "hi" in on_host(policed, "n2", line).stdout else set()
        return names

    assert who_gets_through() == {"host", "nobody", "plain", "root", "haproxy"}
    apply(policed, [document("NetworkPolicy", "system", "system", {"ingress": [{"from": [SYSTEM]}]})])
    policed.until(lambda: not fetches(policed, "default", "plain", url), "the policy is in force")
    assert who_gets_through() == set()
    # The proxies must not live on connections from before the policy.
    policed.until(lambda: explained(policed, ["system"])["system"]["state"] == "Fine", "the proxies connect")
    assert served(policed, ["system"]) == {"system": True}


def test_an_egress_policy_for_kube_system_reaches_dns_and_the_proxies(policed: Cluster) -> None:
    open_site(policed, "egress")
    apply(policed, [pod("egress", "client", "n2", "client")])
    policed.until_running("egress", "client")

    def allow(**labels: str) -> None:
        rule = {"to": [SYSTEM | {"podSelector": {"matchLabels": labels}}]}
        spec = {"podSelector": {"matchLabels": {"app": "client"}}, "policyTypes": ["Egress"], "egress": [rule]}
        apply(policed, [document("NetworkPolicy", "egress", "out", spec)])

    def visits(node: str) -> bool:
        return fetches(policed, "egress", "client", f"http://{policed.lab.subnet.host(node)}/", "egress.example")

    allow(**{"k8s-app": "kube-dns"})
    policed.until(lambda: not visits("n1"), "the policy is in force")
    address = policed.get("service", "web", "-n", "egress")["spec"]["clusterIP"]
    lookup = ("exec", "-n", "egress", "client", "--", "nslookup", "-type=a", "web.egress.svc.cluster.local")
    assert address in policed.kubectl(*lookup)
    allow(**{"app.kubernetes.io/name": "traefik"})
    policed.until(lambda: all(map(visits, NODES)), "the pod reaches every proxy")


def test_why_and_status_name_the_policy_and_the_step_cures_it(policed: Cluster) -> None:
    open_site(policed, "closed", "NodePort")
    apply(policed, [document("NetworkPolicy", "closed", "deny-all", {"policyTypes": ["Ingress"]})])

    def reported() -> dict[str, str]:
        findings = json.loads(shell(policed, "kybern status --output json").stdout)["findings"]
        return {f["reason"]: f["cause"] for f in findings if f["object"].get("namespace") == "closed"}

    # One finding stands for all ways to a Service, so that of the node port appears only after the site is cured.
    policed.until(lambda: reported().keys() == {"BackendUnreachable"}, "status has the site's finding")
    assert "NetworkPolicy deny-all keeps the Ingress proxy of nodes n2 and n3" in reported()["BackendUnreachable"]
    print(shell(policed, "kybern why -n closed ingress/web; kybern why -n closed service/web", check=False).stdout)
    shell(policed, explained(policed, ["closed"])["closed"]["finding"]["next"]["command"])
    policed.until(lambda: served(policed, ["closed"])["closed"], "all nodes serve the site")
    policed.until(lambda: reported().keys() == {"NodePortBlocked"}, "the site's finding ends")


def test_why_names_the_path_where_a_firewall_is_in_the_way(policed: Cluster) -> None:
    address = open_site(policed, "path")
    rule = f"OUTPUT -d {address} -j DROP"
    on_host(policed, "n2", f"iptables -t raw -I {rule}").check_returncode()
    finding = explained(policed, ["path"])["path"]["finding"]
    on_host(policed, "n2", f"iptables -t raw -D {rule}").check_returncode()
    assert finding["cause"] == (
        f"There is no connection for the Ingress proxy of node n2 to port {PORT} of pod web-n1, behind Service web, "
        "on node n1: no answer."
    )


def test_a_site_is_not_healthy_while_a_node_does_not_answer(policed: Cluster) -> None:
    open_site(policed, "silent")
    policed.command("kill", "n2", "node", "--signal", "STOP")
    try:
        answer = explained(policed, ["silent"])["silent"]
    finally:
        policed.command("kill", "n2", "node", "--signal", "CONT")
    assert (answer["unknown"], answer["unseen"]) == (True, ["whether node n2 reaches Service web: it does not answer"])


def test_why_calls_a_site_healthy_exactly_when_requests_to_every_node_succeed(policed: Cluster) -> None:
    names = [f"site-{number}" for number in range(SITES)]
    for number, name in enumerate(names):
        # Every fourth site has a second pod, so that the proxy hides a blocked one by trying the other.
        apply(policed, site(name, NODES[number % 3], *([NODES[(number + 1) % 3]] if number % 4 == 0 else [])))
    policed.until(lambda: all(served(policed, names).values()), "all nodes serve all sites", 300)
    nodes, counts = f"{policed.lab.subnet.host('n1')}".rpartition(".")[0] + ".0/24", Counter[str]()

    def in_force(cases: dict[str, Case]) -> bool:
        actual = served(policed, names)
        assert [cases[name] for name in names if actual[name] != cases[name].admits_proxy] == []
        return True

    for turn in range(ROUNDS):
        cases = {name: generate(turn * SITES + n, nodes, "10.244.0.0/16") for n, name in enumerate(names)}
        policed.kubectl("delete", "networkpolicies", "--all-namespaces", "--selector=generated", "--wait=false")
        specs = ((space, name, spec) for space, case in cases.items() for name, spec in case.specs.items())
        apply(policed, (document("NetworkPolicy", *each, generated="true") for each in specs))
        policed.until(partial(in_force, cases), "requests fare as the policies say")
        answers, actual = explained(policed, names), served(policed, names)
        for name, case in cases.items():
            assert (answers[name]["state"] == "Fine") == actual[name], (case, answers[name])
            if not actual[name]:
                assert all(policy in answers[name]["finding"]["cause"] for policy in case.isolating), answers[name]
            counts["blocked" if not actual[name] else "as the node" if case.admits_nodes else "as a pod"] += 1
    print(f"{counts.total()} sites: {dict(counts)}")
    assert len(counts) == 3
