"""Prometheus scrapes the nodes as kubelets, with a service account's token.

Debian builds it without Kubernetes discovery, so it gets the addresses that discovery would take from the Nodes. With
KYBERN_TEST_PROMETHEUS set to a full build, that program finds the nodes itself.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.lab.cluster.clusters import Cluster
from tests.manual import block_with
from tests.ports import HOST, free_port

FULL_BUILD = os.environ.get("KYBERN_TEST_PROMETHEUS")
PAGES = ("/metrics", "/metrics/cadvisor", "/metrics/resource", "/metrics/slis")

# What the default rules of kube-prometheus-stack 97.3 read from the API server and the kubelet. The rules that the
# manual's values keep need these series:
KEPT = """
    apiserver_request_total apiserver_request_sli_duration_seconds_count kubernetes_build_info
    apiserver_request_sli_duration_seconds_bucket{le="1.0",scope="resource"}
    apiserver_request_sli_duration_seconds_bucket{le="5.0",scope="namespace"}
    apiserver_request_sli_duration_seconds_bucket{le="30.0",scope="cluster"}
    container_cpu_usage_seconds_total container_cpu_cfs_periods_total container_cpu_cfs_throttled_periods_total
    container_memory_cache container_memory_rss container_memory_swap container_memory_working_set_bytes
    kubelet_node_name kubelet_running_pods
    kubelet_volume_stats_available_bytes kubelet_volume_stats_capacity_bytes kubelet_volume_stats_used_bytes
    kubelet_volume_stats_inodes kubelet_volume_stats_inodes_free kubelet_volume_stats_inodes_used
"""
# Each of these alerts needs one more.
OTHERS = {
    "KubeAggregatedAPIDown": "aggregator_unavailable_apiservice",
    "KubeAggregatedAPIErrors": "aggregator_unavailable_apiservice_total",
    "KubeAPITerminatedRequests": "apiserver_request_terminations_total",
    "KubeClientCertificateExpiration": "apiserver_client_certificate_expiration_seconds_bucket",
    "KubeClientErrors": "rest_client_requests_total",
    "KubeNodeEviction": "kubelet_evictions",
    "KubeletClientCertificateExpiration": "kubelet_certificate_manager_client_ttl_seconds",
    "KubeletClientCertificateRenewalErrors": "kubelet_certificate_manager_client_expiration_renew_errors",
    "KubeletPlegDurationHigh": "kubelet_pleg_relist_duration_seconds_bucket",
    "KubeletPodStartUpLatencyHigh": "kubelet_pod_worker_duration_seconds_bucket",
    "KubeletServerCertificateExpiration": "kubelet_certificate_manager_server_ttl_seconds",
    "KubeletServerCertificateRenewalErrors": "kubelet_server_expiration_renew_errors",
}
MEASURED = """
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: measured}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: measured}
spec:
  nodeSelector: {kubernetes.io/hostname: n1}
  terminationGracePeriodSeconds: 0
  volumes: [{name: data, persistentVolumeClaim: {claimName: measured}}]
  containers:
    - name: web
      image: kybern/hello:1
      resources: {limits: {cpu: 500m}}
      volumeMounts: [{name: data, mountPath: /data}]
"""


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


@pytest.mark.lab
def test_the_values_for_kube_prometheus_stack_keep_just_the_rules_that_have_series(
    cluster: Cluster, tmp_path: Path
) -> None:
    values = yaml.safe_load(block_with("docs/monitoring.md", "defaultRules"))
    (tmp_path / "rules.yml").write_text(json.dumps(values["additionalPrometheusRulesMap"]["kybern"]))
    subprocess.run(["promtool", "check", "rules", tmp_path / "rules.yml"], check=True)

    def lacking(selectors: Iterable[str]) -> set[str]:
        for what in ("pods", "nodes", "node/n1"):
            cluster.kubectl("get", what)
        pages = ("/metrics", "/api/v1/nodes/n1/proxy/metrics", "/api/v1/nodes/n1/proxy/metrics/cadvisor")
        lines = [line for page in pages for line in cluster.kubectl("get", "--raw", page).splitlines()]
        served = [set(re.split("[{}, ]", line)) - {""} for line in lines if not line.startswith("#")]
        return {each for each in selectors if not any(set(re.split("[{},]", each)) - {""} <= s for s in served)}

    cluster.kubectl("apply", "--filename=-", stdin=MEASURED)
    try:
        cluster.until_running("default", "measured")
        cluster.until(lambda: not lacking(KEPT.split()), "the kept rules have their series")
        missing = lacking(OTHERS.values())
        assert values["defaultRules"]["disabled"] == {
            rule: True for rule, series in OTHERS.items() if series in missing
        }
    finally:
        cluster.kubectl("delete", "pod,pvc", "measured")
