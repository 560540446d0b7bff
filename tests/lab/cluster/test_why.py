"""`kybern why` and `kybern timeline` on a cluster where everything goes wrong that usually does."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from kybern.client.kubeconfig import read_access
from kybern.client.rest import Api
from lab.host import network
from tests.closing_loop import run_and_close
from tests.lab.cluster.clusters import Cluster
from tests.lab.cluster.commands import kybern_json
from tests.lab.cluster.failures import FAILURES
from tests.lab.labs import ROOT

MANIFEST = Path(__file__).with_name("failures.yaml").read_text()
ROLLOUT = {
    "apiVersion": "apps/v1",
    "kind": "Deployment",
    "metadata": {"name": "twenty"},
    "spec": {
        "replicas": 20,
        "selector": {"matchLabels": {"app": "twenty"}},
        "template": {
            "metadata": {"labels": {"app": "twenty"}},
            "spec": {"terminationGracePeriodSeconds": 1, "containers": [{"name": "c", "image": "kybern/hello:1"}]},
        },
    },
}


@pytest.fixture
def failing(cluster: Cluster) -> Iterator[Cluster]:
    """The cluster with all failures, the registry that lacks an image, and a node with a taint."""
    command = network.enter(cluster.lab.names, "n1", sys.executable, "-m", "tests.lab.runtime.registry")
    server = subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True)
    namespaces = [d["metadata"]["name"] for d in yaml.safe_load_all(MANIFEST) if d["kind"] == "Namespace"]
    try:
        assert server.stdout is not None
        cluster.kubectl("taint", "node", "n2", "dedicated=gpu:NoSchedule")
        for namespace in namespaces:
            # A pod is refused until the controllers have made its service account.
            cluster.kubectl("create", "namespace", namespace, "--save-config")
            cluster.kubectl("wait", "-n", namespace, "serviceaccount/default", "--for=create", "--timeout=120s")
        cluster.kubectl("apply", "-f", "-", stdin=MANIFEST.replace("REGISTRY", server.stdout.readline().strip()))
        cluster.kubectl("delete", "configmap", "held", "-n", "failing", "--wait=false")
        yield cluster
    finally:
        server.kill()
        server.communicate()
        free = '{"metadata":{"finalizers":null}}'
        cluster.try_kubectl("patch", "configmap", "held", "-n", "failing", "--type=merge", "-p", free)
        cluster.try_kubectl("delete", "namespace", *namespaces, "--wait=false")
        cluster.try_kubectl("delete", "ingressclass", "own")
        cluster.try_kubectl("taint", "node", "n2", "dedicated-")


def ask(cluster: Cluster, path: str, name: str, namespace: str = "default") -> Any:
    """What the commands ask, without a process for each question."""
    kind, _, name = name.partition("/")
    api = Api(read_access([cluster.lab.kubeconfig]))
    return run_and_close(api.get(f"/kybern/v1/{path}", {"kind": kind, "name": name, "namespace": namespace}))


def why(cluster: Cluster, name: str, namespace: str = "default") -> Any:
    return ask(cluster, "why", name, namespace)


def reason(told: Any) -> str:
    """The reason of the cause; empty when nothing is wrong."""
    return str((told["finding"] or {"reason": ""})["reason"])


@pytest.mark.failover
def test_every_failure_is_named_with_its_cause_and_the_next_step(failing: Cluster) -> None:
    for expected in FAILURES:
        told: dict[str, Any] = {}

        def named(expected: Any = expected, told: dict[str, Any] = told) -> bool:
            told.update(why(failing, expected.object, expected.namespace))
            finding = told["finding"] or {"reason": "", "cause": "", "next": {"command": ""}}
            assert (finding["reason"], told["unseen"]) == (expected.reason, []), told["summary"]
            assert expected.cause in finding["cause"]
            assert expected.next in finding["next"]["command"]
            return True

        failing.until(named, f"{expected.object} is explained")
    assert kybern_json(failing, "why", "deploy/crash", "--namespace", "failing")["finding"]["reason"] == "Crashes"
    failing.until(lambda: why(failing, "deploy/web", "failing")["state"] == "Fine", "a Deployment is all right")
    failing.until(lambda: why(failing, "svc/web", "failing")["state"] == "Fine", "a Service is all right")
    failing.kubectl("cordon", "n1")
    try:
        held = why(failing, "node/n1")["finding"]
        assert held["reason"] == "BudgetHolds", held
        assert "budget" in held["cause"]
    finally:
        failing.kubectl("uncordon", "n1")
    failing.command("cut", "n2")
    failing.until(lambda: reason(why(failing, "node/n2")) == "NodeLost", "the lost node is explained")


def test_the_steps_of_a_rollout_add_up(cluster: Cluster) -> None:
    service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "twenty"}}
    service["spec"] = {"selector": {"app": "twenty"}, "ports": [{"port": 80, "targetPort": 8080}]}  # type: ignore[assignment]
    steps = {"container", "readiness", "endpoints", "routes and DNS"}

    def has_all_steps() -> bool:
        # `done` means that the pods are ready. Their events, endpoints and routes follow.
        told = ask(cluster, "timeline", "deploy/twenty")
        assert all(steps <= p["after"].keys() for p in told["pods"]), told
        return bool(told["done"]) and len(told["pods"]) == 20

    try:
        cluster.kubectl("apply", "-f", "-", stdin=json.dumps(service))
        began = time.monotonic()
        cluster.kubectl("apply", "-f", "-", stdin=json.dumps(ROLLOUT))
        cluster.until(has_all_steps, "20 pods serve")
        output = kybern_json(cluster, "timeline", "deploy/twenty")
        # Only now: a pod has its last step once one node routes to it, and the slower node still moves its end.
        outside = time.monotonic() - began
        print(f"from outside {outside:.2f} s, told {output['seconds']:.2f} s: {output['steps']}")
        assert len(output["pods"]) == 20
        assert all(steps <= p["after"].keys() for p in output["pods"]), output
        assert sum(s["seconds"] for s in output["steps"]) == pytest.approx(output["seconds"], abs=0.02)
        # What is told lies within what was measured.
        assert 0 < output["seconds"] <= outside
    finally:
        cluster.kubectl("delete", "service/twenty", "deployment/twenty", "--wait=false")
