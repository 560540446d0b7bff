"""A Compose file on a real cluster: its services find each other, wait for each other, and answer from outside."""

from __future__ import annotations

import subprocess
from pathlib import Path

from tests.lab.cluster.clusters import Cluster
from tests.lab.cluster.commands import kybern

FILE = """
services:
  front:
    image: kybern/busybox:1
    # What the cellar has, at the time of its start: it was healthy by then.
    command: sh -c 'mkdir -p /www && wget -q -O /www/index.html http://wine:7000/ && exec httpd -f -p 8080 -h /www'
    depends_on: {cellar: {condition: service_healthy}}
    networks: [outside, inside]
    ports: ["8097:8080"]
  cellar:
    image: kybern/busybox:1
    command: sh -c 'sleep 2; cp /run/secrets/bottle /data/index.html && exec httpd -f -p 7000 -h /data'
    healthcheck: {test: wget -q -O- http://cellar:7000/, interval: 1s}
    networks: {inside: {aliases: [wine]}}
    secrets: [bottle]
    volumes: ["data:/data"]
secrets: {bottle: {environment: BOTTLE}}
networks: {inside: , outside: }
volumes: {data: }
"""
# A second file on top: something that runs once before the front does.
ONCE = """
services:
  prepare: {image: "kybern/busybox:1", command: "true", networks: [inside]}
  front: {depends_on: {prepare: {condition: service_completed_successfully}}}
"""


def test_a_compose_file_answers_and_goes_again(cluster: Cluster, tmp_path: Path) -> None:
    first, second = tmp_path / "compose.yaml", tmp_path / "once.yaml"
    first.write_text(FILE)
    second.write_text(ONCE)
    compose = ("compose", "--project-name", "cellar", "-f", str(first))
    try:
        assert "front created" in kybern(cluster, *compose, "-f", str(second), "up", "-d")
        address = cluster.lab.subnet.host(cluster.lab.file.nodes[0])
        ask = ["curl", "--silent", "--fail", "--max-time", "5", f"http://{address}:8097/"]
        cluster.until(
            lambda: subprocess.run(ask, capture_output=True, check=False).stdout == b"a vintage", "it answers"
        )
        again = kybern(cluster, *compose, "-f", str(second), "up", "-d")
        assert not [line for line in again if line.startswith(("front changed", "cellar changed"))]
        assert "prepare removed" in kybern(cluster, *compose, "up", "-d", "--remove-orphans")
    finally:
        kybern(cluster, "compose", "-p", "cellar", "down", "--volumes", "--all-data")
    cluster.until(lambda: cluster.try_kubectl("get", "namespace", "cellar").returncode, "nothing is left")
