"""`why` on Services and pods, given what the nodes say about their hosts' firewalls and programs."""

from __future__ import annotations

from typing import Any

from kybern.connections import PortState
from kybern.explain.model import State
from tests.unit.master.explain.clusters import Cluster

ALLOW = "sudo ufw allow 5432/tcp"


def published(*states: PortState, ingress: dict[str, str]) -> Cluster:
    """A pod on n1 with the host port 8000, behind a load balancer with the port 5432 and the node port 30432."""
    cluster, labels = Cluster(), {"app": "db"}
    ready = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
    container = {"name": "c", "ports": [{"containerPort": 8080, "hostPort": 8000}]}
    ports = [{"port": 5432, "targetPort": 8080, "nodePort": 30432}]
    objects: dict[str, tuple[Any, Any]] = {
        "Pod": ({"nodeName": "n1", "containers": [container]}, ready),
        "Service": (
            {"type": "LoadBalancer", "selector": labels, "ports": ports},
            {"loadBalancer": {"ingress": [ingress]}},
        ),
    }
    for kind, (spec, status) in objects.items():
        metadata = {"name": "db", "namespace": "default", "uid": kind, "labels": labels}
        cluster.add({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec, "status": status})
    cluster.port_states += states
    return cluster


async def test_why_prints_the_command_that_opens_a_port_and_names_a_program_that_keeps_it() -> None:
    closed = [PortState(node, "tcp", 5432, opening_command=ALLOW) for node in ("n2", "n1")]
    unused_node_port = PortState("n1", "tcp", 30432, opening_command="sudo ufw allow 30432/tcp")
    states = (*closed, PortState("n3", "tcp", 5432, in_use=True), PortState("n4", "tcp", 5432), unused_node_port)
    explanation = await published(*states, ingress={"ip": "192.0.2.1"}).why("service", "db")
    assert explanation.state is State.FINE
    assert explanation.finding is not None
    assert explanation.finding.cause == "The host's firewall closes port 5432/tcp on nodes n1 and n2."
    assert (explanation.finding.next.command, explanation.finding.next.machine) == (ALLOW, "n1")
    assert [each.cause for each in explanation.others] == ["A program of the host keeps port 5432/tcp on node n3."]


async def test_a_balancer_outside_of_the_cluster_needs_the_node_port() -> None:
    denied = PortState("n1", "tcp", 30432, opening_command="sudo ufw allow 30432/tcp", has_rule=True)
    finding = (await published(denied, ingress={"hostname": "balancer.example"}).why("service", "db")).finding
    assert finding is not None
    assert (finding.reason, finding.next.command) == ("PublishedPortClosed", denied.opening_command)
    assert "remove the rule that closes the port" in finding.next.text


async def test_a_host_port_concerns_only_the_node_of_its_pod() -> None:
    cluster = published(*(PortState(node, "tcp", 8000, in_use=True) for node in ("n1", "n2")), ingress={})
    node = {"metadata": {"name": "n1"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}}
    cluster.add({"apiVersion": "v1", "kind": "Node", **node})
    finding = (await cluster.why("pod", "db")).finding
    assert finding is not None
    assert finding.cause == "A program of the host keeps port 8000/tcp on node n1."
