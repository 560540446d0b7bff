"""A site's requests from HAProxy on both nodes to `kybern why`, the history, the access log and a finding."""

from __future__ import annotations

import json
import subprocess
import time

import pytest

from tests.lab.cluster.clusters import Cluster
from tests.lab.cluster.commands import shell

HOST = "visited.example"
NGINX = "nginx.ingress.kubernetes.io"


@pytest.mark.timeout(900)
def test_requests_are_counted_logged_limited_and_their_failure_is_found(hello: Cluster) -> None:
    lab = hello.lab
    nodes = [str(lab.subnet.host(name)) for name in lab.file.nodes]

    def visit(path: str = "/") -> list[str]:
        """The status from each node."""
        curl = ["curl", "--silent", "--noproxy", "*", "--max-time", "10", "-o", "/dev/null", "-w", "%{http_code}"]
        commands = ([*curl, "--resolve", f"{HOST}:80:{node}", f"http://{HOST}{path}"] for node in nodes)
        return [subprocess.run(command, capture_output=True, text=True, check=False).stdout for command in commands]

    def why() -> str:
        # Each command takes a second of CPU time, and this one is repeated for minutes.
        time.sleep(4)
        return str(shell(hello, "kybern why ingress/visited", check=False).stdout)

    def logged() -> list[str]:
        return str(shell(hello, "kybern logs ingress/visited --no-follow").stdout).splitlines()

    def history() -> list[dict[str, object]]:
        return list(json.loads(hello.kubectl("get", "--raw", "/kybern/v1/usage?kind=sites&namespace=default"))["items"])

    hello.kubectl("create", "ingress", "visited", f"--rule={HOST}/*=hello:80", "--annotation=kybern.io/access-log=true")
    try:
        statuses: list[str] = []

        def answers() -> bool:
            statuses.extend(latest := visit())
            return set(latest) == {"200"}

        hello.until(answers, "both nodes answer")
        for _ in range(10):
            statuses += visit("/?token=secret")
        served = statuses.count("200")
        hello.until(lambda: f"(2xx: {served}," in why(), "the master has the client's count")
        hello.until(lambda: sum(f"GET {HOST}/ 200 " in line for line in logged()) == served, "all are logged")
        assert {line.split()[0] for line in logged()} == set(lab.file.nodes)
        assert not any("secret" in line for line in logged())

        hello.kubectl("annotate", "ingress", "visited", f"{NGINX}/limit-rpm=1")
        hello.until(lambda: set(visit()) == {"429"}, "both nodes limit the client")

        # The pods stay ready, and do not speak TLS.
        hello.kubectl("annotate", "ingress", "visited", f"{NGINX}/limit-rpm-", f"{NGINX}/backend-protocol=HTTPS")
        hello.until(
            lambda: [visit() for _ in range(3)] and "got a server error (5xx)" in why(), "the failure is found", 360
        )
        hello.until(lambda: [site["name"] for site in history()] == ["visited"], "the history has the site", 180)
        hello.kubectl("annotate", "ingress", "visited", f"{NGINX}/backend-protocol-")
        hello.until(lambda: visit() and "is healthy" in why(), "the finding ends", 180)
    finally:
        hello.kubectl("delete", "ingress", "visited", "--ignore-not-found")
