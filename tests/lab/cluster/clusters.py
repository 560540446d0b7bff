"""A running cluster, as tests see it: through kubectl, kybern-lab and the nodes' engines."""

from __future__ import annotations

import json
import os
import re
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from kybern.api.errors import StatusError
from kybern.api.wellknown import TAINT_NOT_READY, TAINT_UNREACHABLE
from kybern.client.kubeconfig import read_access
from kybern.client.rest import Api
from lab.cluster.state import KYBERN_STORE, Lab
from lab.cluster.status import healthy, status
from lab.demo import Answers, count, request_node_port
from lab.environment import environment
from tests.closing_loop import run_and_close
from tests.integration.kubectl import FEWER_COLLECTIONS
from tests.lab.labs import ROOT, LabCommand
from tests.waiting import eventually

# A test may wait long: what must hold is that it happens, and the time that it took is printed.
TIMEOUT = 120.0
_NOT_YET = (AssertionError, StatusError, subprocess.TimeoutExpired)


def chosen_store() -> str:
    """What the cluster's masters run on: KYBERN_TEST_STORE, or our store."""
    return os.environ.get("KYBERN_TEST_STORE") or KYBERN_STORE


@dataclass
class Cluster:
    """A lab with its kubectl."""

    command: LabCommand
    lab: Lab
    program: Path

    def kubectl(self, *words: str, stdin: str = "", environment: Mapping[str, str] | None = None) -> str:
        """Standard output; the command must succeed."""
        done = self.try_kubectl(*words, stdin=stdin, environment=environment)
        assert done.returncode == 0, f"kubectl {' '.join(words)}: {done.stderr}"
        return done.stdout

    def after_failover(self, *words: str, stdin: str = "") -> str:
        """Standard output of kubectl, once the API answers again. Only for a test that has taken a master away."""
        return _once_it_succeeds(lambda: self.kubectl(*words, stdin=stdin), f"kubectl {' '.join(words)}")

    def until_running(self, namespace: str, pod: str) -> None:
        """Wait until a pod exists and is ready."""
        for condition in ("create", "condition=Ready"):
            self.kubectl("wait", f"--namespace={namespace}", f"pod/{pod}", f"--for={condition}", "--timeout=170s")

    def try_kubectl(
        self, *words: str, stdin: str = "", environment: Mapping[str, str] | None = None, timeout: float = 180.0
    ) -> subprocess.CompletedProcess[str]:
        """Run kubectl to its end."""
        command = [str(self.program), f"--cache-dir={self.lab.folder / 'kubectl-cache'}", *words]
        given = {**os.environ, **FEWER_COLLECTIONS, "KUBECONFIG": str(self.lab.kubeconfig), **(environment or {})}
        return subprocess.run(
            command, cwd=ROOT, env=given, input=stdin, capture_output=True, text=True, check=False, timeout=timeout
        )

    def attempt(self, *words: str, stdin: str = "") -> str | None:
        """Standard output of kubectl, or None if it fails, as it may while masters are away."""
        try:
            done = self.try_kubectl("--request-timeout=10s", *words, stdin=stdin, timeout=30)
        except subprocess.TimeoutExpired:
            return None
        return done.stdout if done.returncode == 0 else None

    def get(self, *words: str) -> Any:
        """An object or a list, as JSON."""
        return json.loads(self.kubectl("get", *words, "--output=json"))

    def pods(self, selector: str) -> list[dict[str, Any]]:
        """Pods by label."""
        items: list[dict[str, Any]] = self.get("pods", f"--selector={selector}")["items"]
        return items

    def live(self, selector: str) -> list[dict[str, Any]]:
        """Pods that are ready and not being deleted."""
        return [
            p
            for p in self.pods(selector)
            if "deletionTimestamp" not in p["metadata"]
            and any(c["type"] == "Ready" and c["status"] == "True" for c in p["status"].get("conditions", []))
        ]

    def placed(self, selector: str) -> Counter[str]:
        """How many live pods there are on each node."""
        return Counter(p["spec"]["nodeName"] for p in self.live(selector))

    def ask(self, questions: int = 20) -> Answers:
        """Ask hello's NodePort on both nodes, from outside; who answered."""
        return count(self._asked(questions))

    def unanswered(self, questions: int = 20) -> list[str]:
        """Ask likewise; why there were questions that got no answer."""
        return [answer for answer in self._asked(questions) if count([answer])["", ""]]

    def until_routed(self) -> None:
        """Wait until each node routes to all of hello's live pods and to no other. Routes follow the pods' status."""

        def routed() -> bool:
            pods = {pod["metadata"]["name"] for pod in self.live("app=hello")}
            for node in self.lab.file.nodes:
                answered = set()
                for _ in range(40):
                    # One at a time: each question to a pod that is gone takes seconds.
                    answer = request_node_port([self.lab.subnet.host(node)], 1)
                    ((pod, _),) = count(answer)
                    assert pod in pods, (node, answer)
                    answered.add(pod)
                assert answered == pods, node
            return True

        self.until(routed, "both nodes route to hello's pods")

    def _asked(self, questions: int) -> list[str]:
        return request_node_port([self.lab.subnet.host(n) for n in self.lab.file.nodes], questions)

    def containers(self, image: str) -> list[str]:
        """Ids of the running containers of an image, on both nodes' engines."""
        container_ids = []
        for node in self.lab.file.nodes:
            engine = ["docker", "-H", f"unix://{self.lab.run_folder / node / 'docker.sock'}"]
            command = [*engine, "ps", "--quiet", "--no-trunc", "--filter", f"ancestor={image}"]
            container_ids += subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()
        return container_ids

    def etcdctl(self, *words: str, timeout: float = 30.0) -> str:
        """Standard output of Debian's etcdctl with the lab's environment."""
        given = {**os.environ, **environment(self.lab)}
        done = subprocess.run(
            ["etcdctl", *words], env=given, capture_output=True, text=True, check=False, timeout=timeout
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def until(self, condition: Callable[[], object], what: str, seconds: float = TIMEOUT) -> float:
        """Wait until something holds; the seconds that it took. Errors of `condition` count as "not yet"."""
        began = time.monotonic()
        eventually(condition, what, timeout=seconds, interval=0.2, retry_on=_NOT_YET)
        took = time.monotonic() - began
        print(f"{what}: {took:.1f} s")
        return took

    def kill_leader(self, daemon: str, *options: str) -> str:
        """Signal the leading `store` or `master`, once there is one; returns its host."""
        output = _once_it_succeeds(lambda: self.command("kill", f"leader:{daemon}", *options), f"a {daemon} leads")
        return output.split(" on ")[1].split()[0]

    def repair(self) -> None:
        """Heal every host, start what does not run, wake what is stopped, and wait until all hosts do their work."""
        # Not through the command: this runs before every test, and the command takes a second of CPU time.
        daemons = status(self.lab, leaders={})
        for one in daemons:
            if one.link == "Cut":
                self.command("heal", one.host)
            if one.state == "Stopped":
                self.command("kill", one.host, one.daemon, "--signal", "CONT")
        if not healthy(daemons):
            self.command("up", timeout=300)
        self.until(lambda: run_and_close(self._settled()), "all masters answer, and all nodes take pods")

    async def _settled(self) -> bool:
        """The balancer may choose any master, and a list takes one that has caught up with the store."""
        access = read_access([self.lab.kubeconfig])
        for server in self.servers():
            nodes = (await Api(replace(access, server=server, direct=True)).get("/api/v1/nodes", {}))["items"]
            assert {node["metadata"]["name"] for node in nodes} == set(self.lab.file.nodes)
            for node in nodes:
                assert ("Ready", "True") in {(c["type"], c["status"]) for c in node["status"].get("conditions", ())}
                # They go only after the node is ready. Until then, all new pods are put on the other one.
                assert not {t["key"] for t in node["spec"].get("taints", ())} & {TAINT_NOT_READY, TAINT_UNREACHABLE}
        return True

    def servers(self) -> list[str]:
        """The URL of each master's REST API, without the balancer."""
        return [f"https://{self.lab.subnet.host(master)}:6443" for master in self.lab.file.masters]

    def ready_nodes(self) -> Sequence[str]:
        """Nodes that the API has as ready."""
        lines = self.kubectl("get", "nodes", "--no-headers").splitlines()
        return [line.split()[0] for line in lines if re.split(r"\s+", line)[1] == "Ready"]


def _once_it_succeeds(command: Callable[[], str], what: str) -> str:
    # In a list, because an empty output is a success too.
    return eventually(lambda: [command()], what, timeout=TIMEOUT, interval=0.2, retry_on=_NOT_YET)[0]
