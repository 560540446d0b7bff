"""An operator made with kopf runs in a pod: custom resources, webhooks, and the rights that its manifests give."""

from __future__ import annotations

import json
import sys
import sysconfig
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kybern import pki
from tests.lab.cluster.clusters import Cluster

FILES = Path(__file__).parent / "operator"
ACCOUNT = "system:serviceaccount:sites:site-operator"


@pytest.fixture
def sites(cluster: Cluster, tmp_path: Path) -> Iterator[Cluster]:
    """The cluster with the operator, installed as its users would."""
    now = pki.utc_now()
    authority = pki.new_ca("sites", now)
    issued = pki.issue(authority, pki.Identity("site-operator"), now, hosts=["site-operator.sites.svc"], server=True)
    certificate, key, trusted = tmp_path / "tls.crt", tmp_path / "tls.key", tmp_path / "ca.crt"
    issued.write(certificate, key)
    trusted.write_bytes(authority.cert_pem)
    manifests = (FILES / "manifests.yaml").read_text().replace("LIBRARIES", sysconfig.get_path("purelib"))
    # Those libraries are built for the Python that runs the tests, which need not be the distribution's.
    python = Path(sys.executable).resolve()
    manifests = manifests.replace("INTERPRETER", python.name).replace("PREFIX", str(python.parents[1]))
    cluster.kubectl("create", "namespace", "sites")
    in_sites = ("create", "--namespace=sites")
    program = (f"--from-file={file}" for file in (FILES / "sites.py", trusted))
    cluster.kubectl(*in_sites, "configmap", "site-operator", *program)
    cluster.kubectl(*in_sites, "secret", "tls", "site-operator", f"--cert={certificate}", f"--key={key}")
    try:
        cluster.kubectl("apply", "-f", "-", stdin=manifests)
        cluster.kubectl("rollout", "status", "deployment/site-operator", "--namespace=sites", "--timeout=120s")
        cluster.until(lambda: _hooks(cluster), "the operator has registered its webhooks")
        yield cluster
    finally:
        print(cluster.try_kubectl("logs", "--namespace=sites", "deployment/site-operator", "--tail=60").stdout)
        for kind in ("validating", "mutating"):
            cluster.kubectl("delete", f"{kind}webhookconfiguration", "sites.example.com", "--ignore-not-found")
        # An operator that failed leaves its finalizers.
        for site in cluster.try_kubectl("get", "sites", "--namespace=sites", "--output=name").stdout.split():
            free = ("--type=merge", '--patch={"metadata":{"finalizers":null}}')
            cluster.try_kubectl("patch", site, "--namespace=sites", *free)
        cluster.kubectl("delete", "-f", "-", "--ignore-not-found", stdin=manifests)


def _hooks(cluster: Cluster) -> bool:
    return all(
        cluster.get(f"{kind}webhookconfiguration", "sites.example.com").get("webhooks")
        for kind in ("validating", "mutating")
    )


def _site(name: str, replicas: int) -> str:
    document: dict[str, Any] = {"apiVersion": "example.com/v1", "kind": "Site", "metadata": {"name": name}}
    return json.dumps({**document, "spec": {"replicas": replicas}})


@pytest.mark.lab
def test_an_operator_with_webhooks_runs_in_a_pod(sites: Cluster) -> None:
    def there() -> Any:
        return sites.get("site", "blog", "--namespace=sites")

    def ready(count: int) -> bool:
        return bool((there().get("status") or {}).get("ready") == count)

    def webhooks_apply(server: str) -> bool:
        trial = ("create", f"--server={server}", "--namespace=sites", "--dry-run=server", "--output=json", "-f", "-")
        completed = json.loads(sites.kubectl(*trial, stdin=_site("trial", 1)))
        return "owner" in completed["spec"] and "denied" in sites.try_kubectl(*trial, stdin=_site("trial", 6)).stderr

    # Each master learns of the webhooks, and of the endpoints of their Service, a moment after they are stored.
    sites.until(lambda: all(map(webhooks_apply, sites.servers())), "every master calls the webhooks")
    sites.kubectl("apply", "--namespace=sites", "-f", "-", stdin=_site("blog", 1))
    assert there()["spec"]["owner"] == "nobody", "the mutating webhook completes it"
    sites.until(lambda: ready(1), "the site's pod is ready")

    refused = sites.try_kubectl("apply", "--namespace=sites", "-f", "-", stdin=_site("blog", 6))
    assert refused.returncode != 0
    assert "denied the request: a site has at most 5 replicas" in refused.stderr
    assert there()["spec"]["replicas"] == 1

    sites.kubectl("patch", "st", "blog", "--namespace=sites", "--type=merge", "--patch", '{"spec":{"replicas":2}}')
    sites.until(lambda: ready(2), "the operator has scaled it")
    row = sites.kubectl("get", "sites", "--namespace=sites", "--no-headers").split()
    assert row == ["blog", "2", "2"]

    for verb, what in (("get", "secrets"), ("delete", "deployments"), ("create", "sites.example.com")):
        answer = sites.try_kubectl("auth", "can-i", verb, what, "--namespace=sites", f"--as={ACCOUNT}")
        assert answer.stdout.strip() == "no"

    # The finalizer holds it until the operator has done its part; the Deployment goes with its owner.
    sites.kubectl("delete", "site", "blog", "--namespace=sites", "--timeout=60s")
    sites.kubectl("get", "configmap", "blog-left", "--namespace=sites")
    sites.until(lambda: not sites.pods("site=blog"), "its pods are gone")
