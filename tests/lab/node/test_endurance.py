"""Restarts of everything under pods with volumes, and pods that come and go: nothing is lost, and nothing leaks.

CI runs it with a few pods. In full, with 50 pods and ten rounds of 200:

    KYBERN_TEST_SIZE=50,200,10 .venv/bin/pytest -s tests/lab/node/test_endurance.py
"""

from __future__ import annotations

import os
import time
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from kybern.document import Document
from tests.lab.node.nodes import NODE, RECORDS, WAIT, OneNode, claim_spec, document, pod_spec

PODS, CHURNED, ROUNDS = map(int, os.environ.get("KYBERN_TEST_SIZE", "3,6,2").split(","))
TIMEOUT = 120 + 4 * CHURNED
pytestmark = pytest.mark.timeout(TIMEOUT * (4 + ROUNDS))


def workload(kind: str, name: str, replicas: int, pod: Document, **more: Any) -> Document:
    template = {"metadata": {"labels": {"app": name}}, "spec": pod}
    spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template, **more}
    return document(kind, name, "apps/v1", spec=spec)


def attempts(node: OneNode) -> dict[str, tuple[int, str]]:
    """Restart count and container of the ready pods, by uid."""
    entries = {pod["metadata"]["uid"]: pod["status"]["containerStatuses"][0] for pod in node.live("app=db")}
    return {uid: (entry["restartCount"], entry["containerID"]) for uid, entry in entries.items()}


def assert_starts(node: OneNode, claim: int, scratch: int) -> None:
    """Each start of a pod writes a line to its claim and to its emptyDir."""

    def has_written(pod: str) -> bool:
        lines = node.says(pod, "cat /data/starts; echo -; cat /scratch/starts").split()
        assert lines == [*[pod] * claim, "-", *[pod] * scratch]
        return True

    # A pod is ready before its script has got anywhere.
    for pod in (f"db-{number}" for number in range(PODS)):
        node.until(partial(has_written, pod), f"{pod} has noted its start")


def assert_nothing_is_left(node: OneNode, before: dict[str, int]) -> None:
    def same() -> bool:
        held = node.holdings()
        more = {what: held[what] - count for what, count in before.items() if held[what] > count}
        assert not more
        return True

    node.until(same, "nothing is left", TIMEOUT)


def remove(node: OneNode, kind: str, name: str) -> None:
    node.kubectl("delete", kind, name)
    deadline = time.monotonic() + TIMEOUT
    while left := node.kubectl("get", "pods", f"--selector=app={name}"):
        assert time.monotonic() < deadline, left
        time.sleep(left.count("\n") / 20)


def roll_out(node: OneNode, made: Document) -> None:
    node.apply(made)
    ready = f"--for=jsonpath={{.status.readyReplicas}}={made['spec']['replicas']}"
    done = node.try_kubectl("wait", made["kind"], made["metadata"]["name"], ready, "--timeout=-1s", timeout=TIMEOUT)
    assert done.returncode == 0, done.stderr


def test_pods_and_their_data_survive_restarts_of_everything(node: OneNode) -> None:
    empty = node.holdings()
    mounts = [{"name": "data", "mountPath": "/data", "subPath": "db"}, {"name": "scratch", "mountPath": "/scratch"}]
    pod = pod_spec(
        f"hostname | tee -a /data/starts /scratch/starts; {WAIT}",
        {"volumeMounts": mounts},
        volumes=[{"name": "scratch", "emptyDir": {}}],
        securityContext={"runAsUser": 1000},
    )
    claims = [{"metadata": {"name": "data"}, "spec": claim_spec()}]
    database = workload("StatefulSet", "db", PODS, pod, podManagementPolicy="Parallel", volumeClaimTemplates=claims)
    roll_out(node, database)
    first = attempts(node)
    for daemon in ("node", node.lab.file.runtime):
        node.kill(daemon)
        node.start(daemon)
        records = {RECORDS: node.holdings()[RECORDS]}
        # Once it has run a new pod, the agent has looked at all the others.
        node.apply(document("Pod", "after", spec=pod_spec("true", restartPolicy="Never")))
        node.wait("pod/after", "jsonpath={.status.phase}=Succeeded")
        node.kubectl("delete", "pod/after")
        node.until(lambda: attempts(node) == first, f"the same containers after a kill of {daemon}")
        # Docker leaves a container's folder behind if it is killed while removing it.
        assert_nothing_is_left(node, records)

    node.power_off()
    for daemon in ("master", "store"):
        node.kill(daemon, "m1")
    node.command("up", timeout=TIMEOUT)
    once = dict.fromkeys(first, 1)
    node.until(lambda: {uid: one[0] for uid, one in attempts(node).items()} == once, "all restarted once", TIMEOUT)
    assert_starts(node, claim=2, scratch=2)

    remove(node, "statefulset", "db")
    roll_out(node, database)
    assert_starts(node, claim=3, scratch=1)
    remove(node, "statefulset", "db")
    node.kubectl("delete", "pvc", "--selector=app=db", "--wait=false")
    assert_nothing_is_left(node, empty)


def test_pods_that_come_and_go_leave_nothing_behind(node: OneNode) -> None:
    volumes = [{"name": "memory", "emptyDir": {"medium": "Memory"}}]
    mounts = [{"name": "memory", "mountPath": "/memory", "subPath": "part"}]
    pod = pod_spec(container={"volumeMounts": mounts}, volumes=volumes)
    agent, before = node.lab.process(NODE, "node"), node.holdings()
    assert agent is not None
    used = []
    for number in range(ROUNDS):
        roll_out(node, workload("Deployment", "churn", CHURNED, pod))
        assert node.holdings()["pod folders"] >= CHURNED
        remove(node, "deployment", "churn")
        assert_nothing_is_left(node, before)
        used.append((agent.memory / 1e6, len(list(Path(f"/proc/{agent.pid}/fd").iterdir()))))
        print(f"round {number + 1}: the agent has {used[-1][0]:.0f} MB and {used[-1][1]} open files")
    # Pools of threads and connections, and the memory of recent events, fill up to their bounds.
    assert used[-1][0] < used[0][0] + 15
    assert used[-1][1] < used[0][1] + 30
