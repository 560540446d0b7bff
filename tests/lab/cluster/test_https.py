"""An Ingress and one setting, with no file edited: HAProxy starts, has a certificate, and ends with the Ingress."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from tests.lab.cluster.clusters import Cluster
from tests.pebble import pebble_in

HOST = "hello.example"


def test_an_ingress_starts_the_proxies_and_gets_a_certificate(hello: Cluster, tmp_path: Path) -> None:
    lab = hello.lab
    nodes = [str(lab.subnet.host(name)) for name in lab.file.nodes]

    def kybern(*words: str) -> str:
        command = [str(Path(sys.executable).with_name("kybern")), *words, f"--kubeconfig={lab.kubeconfig}"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        return done.stdout + done.stderr

    def curl(node: str, root: Path) -> int:
        options = ["--silent", "--fail", "--noproxy", "*", "--max-time", "10", "--cacert", str(root)]
        command = ["curl", *options, "--resolve", f"{HOST}:443:{node}", f"https://{HOST}/"]
        return subprocess.run(command, capture_output=True, check=False).returncode

    enter = ("ip", "netns", "exec", lab.names.namespace("m1"))
    with pebble_in(tmp_path, enter, str(lab.subnet.host("m1")), nodes[1]) as pebble:
        try:
            print(kybern("config", "set", *pebble.pairs))
            rules = (f"--rule={HOST}/*=hello:80", "--rule=blocked.example/*=hello:80")
            hello.kubectl("create", "ingress", "secure", *rules)
            hello.until(lambda: all(curl(node, pebble.root) == 0 for node in nodes), "both nodes answer by HTTPS")
            hello.until(lambda: "rejectedIdentifier" in kybern("why", "ingress/secure"), "the refusal is explained")
        finally:
            hello.kubectl("delete", "ingress", "secure", "--ignore-not-found")
            print(kybern("config", "unset", "acme"))
        # curl's code for a refused connection.
        hello.until(lambda: all(curl(node, pebble.root) == 7 for node in nodes), "the ports are closed")
