"""Prometheus scrapes the nodes as kubelets, with a service account's token.

Debian builds it without Kubernetes discovery, so it gets the addresses that discovery would take from the Nodes. With
KYBERN_TEST_PROMETHEUS set to a full build, that program finds the nodes itself.
"""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.lab.cluster.clusters import Cluster
from tests.ports import HOST, free_port

FULL_BUILD = os.environ.get("KYBERN_TEST_PROMETHEUS")
PAGES = ("/metrics", "/metrics/cadvisor", "/metrics/resource", "/metrics/slis")


def configuration(cluster: Cluster) -> dict[str, Any]:
    def credentials(account: str) -> dict[str, Any]:
        token = cluster.kubectl("create", "token", account).strip()
        authority = cluster.lab.etc("n1") / "pki" / "ca.crt"
        return {"authorization": {"credentials": token}, "tls_config": {"ca_file": str(authority)}}

    own = credentials("prometheus")
    discovery = {"role": "node", "api_server": f"https://{cluster.lab.subnet.host('m1')}:6443", **own}
    template = '{.status.addresses[?(@.type=="InternalIP")].address}:{.status.daemonEndpoints.kubeletEndpoint.Port}'
    targets = cluster.kubectl("get", "nodes", f"--output=jsonpath={{range .items[*]}}{template} {{end}}").split()
    job: dict[str, Any] = {"scheme": "https"}
    job |= {"kubernetes_sd_configs": [discovery]} if FULL_BUILD else {"static_configs": [{"targets": targets}]}
    jobs = [{**job, **own, "job_name": page, "metrics_path": page} for page in PAGES]
    jobs.append({**job, **credentials("default"), "job_name": "without rights"})
    return {"global": {"scrape_interval": "3s"}, "scrape_configs": jobs}


@pytest.mark.lab
def test_prometheus_scrapes_the_nodes(hello: Cluster, tmp_path: Path) -> None:
    hello.kubectl("create", "serviceaccount", "prometheus")
    hello.kubectl("create", "clusterrole", "prometheus", "--verb=get,list,watch", "--resource=nodes,nodes/metrics")
    bound = ("--clusterrole=prometheus", "--serviceaccount=default:prometheus")
    hello.kubectl("create", "clusterrolebinding", "prometheus", *bound)
    (tmp_path / "prometheus.yml").write_text(json.dumps(configuration(hello)))
    address = f"{HOST}:{free_port()}"

    def ask(path: str, query: str = "") -> Any:
        words = [
            "curl",
            "-fsG",
            "--noproxy",
            "*",
            f"http://{address}/api/v1/{path}",
            "--data-urlencode",
            f"query={query}",
        ]
        done = subprocess.run(words, capture_output=True, check=False)
        assert done.returncode == 0
        return json.loads(done.stdout)["data"]

    def scraped() -> bool:
        targets = ask("targets")["activeTargets"]
        for target in targets:
            assert target["health"] == "up" if target["scrapePool"] in PAGES else "403" in target["lastError"], target
        return len(targets) == (len(PAGES) + 1) * len(hello.lab.file.nodes)

    def seen(query: str, label: str) -> set[str]:
        return {series["metric"][label] for series in ask("query", query)["result"]}

    command = [FULL_BUILD or "prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data"]
    with subprocess.Popen([*command, f"--web.listen-address={address}"], cwd=tmp_path) as prometheus:
        try:
            hello.until(scraped, "every node is scraped")
            pods = {pod["metadata"]["name"] for pod in hello.live("app=hello")}
            memory = 'container_memory_working_set_bytes{job="/metrics/cadvisor", container="hello"} > 0'
            hello.until(lambda: seen(memory, "pod") >= pods, "Prometheus knows the pods' memory")
            nodes = set(hello.lab.file.nodes)
            hello.until(lambda: seen("kubelet_node_name", "node") == nodes, "Prometheus knows the nodes' names")
        finally:
            prometheus.kill()
            hello.kubectl("delete", "serviceaccount,clusterrole,clusterrolebinding", "prometheus")
