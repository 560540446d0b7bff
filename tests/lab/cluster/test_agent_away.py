"""Requests go on while a node's agent is stopped or killed: by name, through localhost and the Ingress proxy."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from lab.host.processes import wait_ended
from tests.lab.cluster.clusters import Cluster
from tests.lab.visitors import CLUSTER_DNS, PROGRAM, visited

NODE = "n1"
NAMESPACE = "agent-away"
# The pod resolves names as a container of Compose does, so the answer for a short name depends on who asks.
OBJECTS = f"""
apiVersion: v1
kind: Pod
metadata: {{name: web, labels: {{app: web}}, annotations: {{kybern.io/docker-dns: "true"}}}}
spec:
  nodeName: {NODE}
  terminationGracePeriodSeconds: 1
  containers:
    - name: web
      image: kybern/hello:1
      readinessProbe: {{httpGet: {{port: 8080}}, periodSeconds: 5, timeoutSeconds: 5}}
---
apiVersion: v1
kind: Service
metadata: {{name: web}}
spec: {{selector: {{app: web}}, ports: [{{port: 80, targetPort: 8080}}]}}
---
apiVersion: v1
kind: Service
metadata: {{name: local, annotations: {{kybern.io/localhost: "true"}}}}
spec: {{selector: {{app: web}}, ports: [{{port: 8099, targetPort: 8080}}]}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{name: web}}
spec: {{defaultBackend: {{service: {{name: web, port: {{number: 80}}}}}}}}
"""


@pytest.fixture
def web(cluster: Cluster) -> Iterator[Cluster]:
    cluster.kubectl("create", "namespace", NAMESPACE)
    try:
        cluster.kubectl("wait", f"--namespace={NAMESPACE}", "serviceaccount/default", "--for=create")
        cluster.kubectl("apply", f"--namespace={NAMESPACE}", "--filename=-", stdin=OBJECTS)
        cluster.until_running(NAMESPACE, "web")
        yield cluster
    finally:
        cluster.kubectl("delete", "namespace", NAMESPACE, "--wait=false")


@pytest.mark.timeout(600)
def test_no_request_fails_while_the_agent_is_stopped_or_killed(web: Cluster) -> None:
    lab = web.lab
    container = web.get("pod/web", f"--namespace={NAMESPACE}")["status"]["containerStatuses"][0]["containerID"]
    inspect = ["docker", "-H", f"unix://{lab.run_folder / NODE / 'docker.sock'}", "inspect", "--format={{.State.Pid}}"]
    pid = subprocess.check_output([*inspect, container.partition("://")[2]], text=True).strip()
    in_pod = ["nsenter", f"--net=/proc/{pid}/ns/net", sys.executable, str(PROGRAM)]
    on_node = ["nsenter", f"--net=/run/netns/{lab.names.namespace(NODE)}", sys.executable, str(PROGRAM)]
    commands = {
        "a Service's name": [*in_pod, f"web.{NAMESPACE}.svc.cluster.local", CLUSTER_DNS],
        "a short name": [*in_pod, "web", CLUSTER_DNS],
        "localhost": [*on_node, "127.0.0.1:8099"],
        "the Ingress": [*on_node, str(lab.subnet.host(NODE))],
    }
    with ExitStack() as visitors:
        visits = {what: visitors.enter_context(visited(what, command)) for what, command in commands.items()}
        for signal in ("TERM", "KILL"):
            agent = lab.process(NODE, "node")
            web.command("kill", NODE, "node", "--signal", signal)
            assert agent is not None
            assert not wait_ended([agent], 60)
            # Longer than a request may take, so that sockets which merely stay open are not enough.
            time.sleep(6)
            web.command("start", NODE, "node")
            time.sleep(3)
    assert {what: one.failures for what, one in visits.items()} == {what: [] for what in commands}
