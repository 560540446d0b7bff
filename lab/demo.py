"""`make up`: a cluster, something that runs on it, and the proof that it answers."""

from __future__ import annotations

import http.client
import re
import secrets
import shlex
import subprocess
import sys
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

from cli.util.tables import render
from kybern.host import package_data
from lab.cluster import lifecycle
from lab.cluster.state import Lab
from lab.errors import LabError
from lab.host.names import Names
from lab.kubectl import ensure_kubectl
from lab.progress import Progress

REQUEST_COUNT = 40
NODE_PORT = 30080
DNS_NAME = "hello.default.svc.cluster.local"
# What the pods of examples/hello.yaml answer.
_ANSWER = re.compile(r"hello \S+ from (?P<pod>\S+) on (?P<node>\S+)")
# (`timeout`, not wget's -T: in Debian 12's busybox-static that one ends in a segmentation fault.)
_REQUEST_SCRIPT = f"""\
n=0
while [ $n -lt {REQUEST_COUNT} ]; do
  timeout 5 wget -q -O - http://{DNS_NAME}/ || echo failed
  n=$((n+1))
done
"""

Answers = Counter[tuple[str, str]]


@dataclass(frozen=True, slots=True)
class Kubectl:
    """kubectl with a lab's kubeconfig. Its caches stay in the lab's folder."""

    program: Path
    lab: Lab

    def __call__(self, *arguments: str, timeout: float = 240.0) -> str:
        """A command's output.

        Raises:
            LabError: when it fails, with what it said.
        """
        command = [str(self.program), f"--kubeconfig={self.lab.kubeconfig}"]
        command += [f"--cache-dir={self.lab.folder / 'kubectl-cache'}", *arguments]
        try:
            result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=timeout)
        except subprocess.TimeoutExpired as error:
            raise LabError(f"`kubectl {' '.join(arguments[:3])}` did not end within {timeout:.0f} s") from error
        if result.returncode != 0:
            raise LabError(f"`kubectl {' '.join(arguments[:3])}` failed: {' '.join(result.stderr.split())}")
        return result.stdout


def demo(names: Names, masters: int, nodes: int, progress: Progress, runtime: str = "") -> str:
    """Bring a lab up, run examples/hello.yaml on it, ask it; returns what to show.

    Raises:
        LabError: when a step fails, a question gets no answer, or a pod or node never answers.
    """
    with progress.step("kubectl"):
        program = ensure_kubectl()
    lab = lifecycle.up(names, masters, nodes, progress, runtime=runtime)
    kubectl = Kubectl(program, lab)
    with progress.step("kubectl apply -f examples/hello.yaml"):
        kubectl("apply", "-f", str(package_data.example()))
    with progress.step("waiting until it is rolled out"):
        kubectl("rollout", "status", "deployment/hello", "--timeout=180s")
    asker = f"asker-{secrets.token_hex(3)}"
    with progress.step("a pod to ask from"):
        waits = ["/bin/sh", "-c", "trap 'exit 0' TERM; sleep 3600 & wait"]
        kubectl("run", asker, "--image=kybern/busybox:1", "--restart=Never", "--command", "--", *waits)
        kubectl("wait", "--for=condition=Ready", f"pod/{asker}", "--timeout=60s")
    try:
        with progress.step(f"asking {REQUEST_COUNT} times by DNS name from a pod"):
            by_name = count(kubectl("exec", asker, "--", "/bin/sh", "-c", _REQUEST_SCRIPT).splitlines())
    finally:
        kubectl("delete", "pod", asker, "--now", "--wait=false")
    with progress.step(f"asking {REQUEST_COUNT} times by NodePort from outside"):
        by_port = count(request_node_port([lab.subnet.host(n) for n in lab.file.nodes], REQUEST_COUNT))
    pods = kubectl("get", "pods", "--selector=app=hello", "--output=jsonpath={.items[*].metadata.name}").split()
    check(by_name, by_port, pods, lab.file.nodes)
    return "\n".join((answers_table(by_name, by_port), "", times_table(progress), "", next_steps(names, lab)))


def count(lines: Iterable[str]) -> Answers:
    """Who answered how often, as (pod, node); what is no answer is counted as ("", "")."""
    answers: Answers = Counter()
    for line in lines:
        match = _ANSWER.search(line)
        answers[(match["pod"], match["node"]) if match else ("", "")] += 1
    return answers


def check(by_name: Answers, by_port: Answers, pods: Sequence[str], nodes: Sequence[str]) -> None:
    """Check that every question got an answer, and that everyone answered.

    Raises:
        LabError: naming what is missing.
    """
    for route, answers in (("by DNS name", by_name), ("by NodePort", by_port)):
        good = answers.total() - answers["", ""]
        if good != REQUEST_COUNT:
            raise LabError(f"{REQUEST_COUNT - good} of {REQUEST_COUNT} questions {route} got no answer")
    everyone = by_name + by_port
    if silent := set(pods) - {pod for pod, _ in everyone}:
        raise LabError(f"pod {min(silent)} never answered")
    if silent := set(nodes) - {node for _, node in everyone}:
        raise LabError(f"no pod on {min(silent)} ever answered")


def answers_table(by_name: Answers, by_port: Answers) -> str:
    """Who answered how often."""
    rows = [("POD", "NODE", "BY DNS NAME", "BY NODEPORT")]
    rows += [(pod, node, str(by_name[pod, node]), str(by_port[pod, node])) for pod, node in sorted(by_name | by_port)]
    return render(rows)


def times_table(progress: Progress) -> str:
    """How long each step took."""
    rows = [("STEP", "SECONDS"), *((title, f"{seconds:.1f}") for title, seconds in progress.steps)]
    return render([*rows, ("all", f"{progress.seconds:.1f}")])


def next_steps(names: Names, lab: Lab) -> str:
    """What to type next."""
    name = names.option
    node = lab.subnet.host(lab.file.nodes[0])
    program = shlex.quote(str(Path(sys.executable).with_name("kybern-lab")).removeprefix(f"{Path.cwd()}/"))
    return f"""\
Next:
  eval "$({program} env{name})"       # kubectl, etcdctl and kybern now know this cluster
  kubectl get nodes,pods,services --all-namespaces --output wide
  curl http://{node}:{NODE_PORT}/
  kubectl scale deployment hello --replicas 10
  kubectl set image deployment/hello hello=kybern/hello:2
  kybern-lab status{name}
  kybern-lab cut n1{name}; kubectl get nodes,pods --output wide --watch
  kybern-lab down{name}"""


def request_node_port(addresses: Sequence[str], requests: int) -> list[str]:
    """Ask hello's NodePort on each address in turn; what was answered, or why not."""
    return [_get(addresses[n % len(addresses)], NODE_PORT) for n in range(requests)]


def _get(address: str, port: int) -> str:
    connection = http.client.HTTPConnection(address, port, timeout=5)
    try:
        connection.request("GET", "/", headers={"Connection": "close"})
        return connection.getresponse().read().decode(errors="replace").strip()
    except (OSError, http.client.HTTPException) as error:
        return f"failed: {error}"
    finally:
        connection.close()
