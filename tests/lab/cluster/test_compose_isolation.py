"""Two Compose projects on two nodes: who reaches what, with real packets, and what a pod shows of its passwords."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

from tests.lab.cluster.clusters import Cluster
from tests.lab.cluster.commands import kybern

SHOP = """
x-service: &service {image: "kybern/hello:1", stop_grace_period: 1s, networks: [default, between]}
services:
  web:
    <<: *service
    ports: ["8098:8080"]
    deploy: {placement: {constraints: [node.hostname==n1]}}
    healthcheck: {test: [CMD, test, -n, "$BOTTLE"], interval: 1s}
  site:
    <<: *service
    x-kybern: {https: {host: apart.example, port: 8080, password: users}}
  cache:
    <<: *service
    deploy: {placement: {constraints: [node.hostname==n2]}}
networks: {between: {name: between}}
secrets: {users: {file: users}}
"""
BLOG = """
services:
  on1: {image: "kybern/hello:1", stop_grace_period: 1s, deploy: {placement: {constraints: [node.hostname==n1]}}}
  on2: {image: "kybern/hello:1", stop_grace_period: 1s, deploy: {placement: {constraints: [node.hostname==n2]}}}
"""
FRIEND = """
services: {app: {image: "kybern/hello:1", stop_grace_period: 1s, networks: [between]}}
networks: {between: {external: true}}
"""
NOBODY = {"podSelector": {"matchLabels": {"compose.kybern.io/service": "cache"}}, "policyTypes": ["Ingress"]}


def test_projects_are_apart_and_what_is_asked_for_answers(cluster: Cluster, tmp_path: Path) -> None:
    def compose(project: str, *words: str) -> list[str]:
        return kybern(cluster, "compose", "-p", f"apart-{project}", "-f", str(tmp_path / f"{project}.yaml"), *words)

    def reaches(project: str, service: str, address: str) -> bool:
        command = ("exec", "-n", f"apart-{project}", f"deployment/{service}", "--", "timeout", "3", "wget", "-qO-")
        return "hello" in cluster.try_kubectl(*command, f"http://{address}/").stdout

    def status(url: str, *options: str) -> str:
        command = ["curl", "-s", "-m", "5", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", *options, url]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    projects = {"shop": SHOP, "blog": BLOG, "friend": FRIEND}
    nodes = [cluster.lab.subnet.host(name) for name in cluster.lab.file.nodes]
    (tmp_path / "users").write_text("ada:correct horse")
    for project, text in projects.items():
        (tmp_path / f"{project}.yaml").write_text(text)
    try:
        for project in projects:
            compose(project, "up", "--wait")
        cluster.until(lambda: reaches("shop", "web", "cache:8080"), "the project reaches itself across nodes")
        cluster.until(lambda: reaches("friend", "app", "cache:8080"), "a shared network leads in")
        assert (
            "hello"
            in compose("shop", "run", "--rm", "-T", "--entrypoint=wget", "web", "-qO-", "http://cache:8080/")[-1]
        )
        site = ("-H", "Host: apart.example", "-u")
        cluster.until(lambda: {status(f"http://{n}/", *site, "ada:correct horse") for n in nodes} == {"200"}, "a site")
        for node in nodes:
            assert status(f"http://{node}/", *site, "ada:wrong") == "401"
            assert status(f"http://{node}:8098/") == "200"
        for service in ("on1", "on2"):
            assert all(reaches("blog", service, f"{node}:8098") for node in nodes)
            assert not any(reaches("blog", service, f"{name}.apart-shop:8080") for name in ("cache", "cache-stable-ip"))
            # These ways would lead past the port's list of addresses.
            assert not any(
                reaches("blog", service, at) for at in ("web.apart-shop:8080", "web-published.apart-shop:8098")
            )
        readable = cluster.kubectl("get", "all,configmaps,ingresses,events", "-n", "apart-shop", "-o", "json")
        assert "nodePort" not in readable
        assert "a vintage" not in readable

        cluster.kubectl("label", "namespace", "apart-blog", "reaches.kybern.io/apart-shop=true")
        cluster.until(lambda: reaches("blog", "on1", "cache.apart-shop:8080"), "the label leads in")
        policy = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "own"}}
        cluster.kubectl("create", "-n", "apart-shop", "-f", "-", stdin=json.dumps(policy | {"spec": NOBODY}))
        cluster.until(lambda: not reaches("shop", "web", "cache:8080"), "the project's policy widens no other")
    finally:
        cluster.kubectl("delete", "namespace", "--ignore-not-found", *(f"apart-{project}" for project in projects))
