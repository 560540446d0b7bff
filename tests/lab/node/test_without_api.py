"""The manual's commands for a node whose API is down, on each runtime."""

from __future__ import annotations

import os
import re
import subprocess

from lab.cluster import daemons, state
from lab.host import network
from tests.lab.node.nodes import NODE, WAIT, OneNode, document, pod_spec
from tests.manual import session


def test_containers_are_listed_their_logs_read_and_a_shell_opened_while_the_api_is_down(node: OneNode) -> None:
    commands = session("docs/troubleshooting.md", "While the API is down: containers, logs and a shell on the node")
    names, log, *of_runtimes = commands
    is_docker = node.lab.file.runtime == state.DOCKER
    running, shell = of_runtimes[:2] if is_docker else of_runtimes[2:]
    logs = node.lab.data(NODE) / "log"
    sockets = {
        "DOCKER_HOST": f"unix://{daemons.socket_path(node.lab, NODE, 'docker')}",
        "CONTAINERD_ADDRESS": str(daemons.socket_path(node.lab, NODE, "containerd")),
    }

    def on_node(command: str, keys: str = "") -> str:
        # A lab's hosts keep their logs with their data. `script` provides the terminal.
        line = command.replace("/var/log", str(logs))
        words = ("script", "--quiet", "--return", "--command", line, "/dev/null") if keys else ("sh", "-c", line)
        entered, env = network.enter(node.lab.names, NODE, *words), {**os.environ, **sockets}
        return subprocess.run(
            entered, env=env, input=keys, capture_output=True, text=True, check=True, timeout=60
        ).stdout

    node.apply(document("Pod", "web", spec=pod_spec(f"echo listening; {WAIT}")))
    node.wait("pod/web")
    node.until(lambda: any(logs.glob("containers/web_default_main-*")), "the log has its link")
    node.kill("master", "m1")
    try:
        assert node.attempt("get", "pods") is None
        (container,) = re.findall(r"(?m)^web_default_main-(\w+)\.log$", on_node(names))
        assert "listening" in on_node(log)
        listed = next(line for line in on_node(running).splitlines() if line.startswith(container[:12]))
        assert "in web" in on_node(shell.replace("ID", listed.split()[0]), "echo in $(hostname); exit\n")
    finally:
        node.start("master", "m1")
        node.after_failover("delete", "pod/web", "--ignore-not-found")
