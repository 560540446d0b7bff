"""A Service whose workload is meant to have no pods is no fault, as `kybern status` has it too."""

import pytest

from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from tests.unit.master.explain.clusters import Cluster

LABELS = {"app": "web"}
TEMPLATE = {"metadata": {"labels": LABELS}}


def make(kind, spec, version="v1", status=None, **metadata):
    metadata = {"name": "web", "namespace": "default", "uid": kind, **metadata}
    return {"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec, "status": status or {}}


def scaled(kind, replicas, template=TEMPLATE):
    return make(kind, {"replicas": replicas, "template": template}, "apps/v1")


def pod_of_job(phase):
    owner = {"apiVersion": "batch/v1", "kind": "Job", "name": "web", "uid": "Job", "controller": True}
    return make("Pod", {"containers": [{"name": "c"}]}, status={"phase": phase}, labels=LABELS, ownerReferences=[owner])


def cluster_with(*documents, **labels):
    cluster = Cluster()
    for document in (
        make("Service", {"type": "ClusterIP", "selector": LABELS, "ports": [{"port": 80}]}, labels=labels),
        *documents,
    ):
        cluster.add(document)
    return cluster


JOB = make("Job", {"template": TEMPLATE}, "batch/v1")


@pytest.mark.parametrize(
    ("documents", "state"),
    [
        ([scaled("Deployment", 0)], "Fine"),
        ([scaled("StatefulSet", 0)], "Fine"),
        ([JOB], "Fine"),
        ([JOB, pod_of_job("Succeeded")], "Fine"),
        ([make("CronJob", {"jobTemplate": {"spec": {"template": TEMPLATE}}}, "batch/v1")], "Fine"),
        ([JOB, pod_of_job("Pending")], "Waiting"),
        ([scaled("Deployment", 1)], "Broken"),
        ([scaled("Deployment", 0), scaled("StatefulSet", 1)], "Broken"),
        ([scaled("Deployment", 0, {"metadata": {"labels": {"app": "other"}}})], "Broken"),
        ([], "Broken"),
    ],
)
async def test_a_service_without_running_pods(documents, state):
    assert (await cluster_with(*documents).why("service", "web")).state == state


async def test_the_service_of_a_compose_job_that_a_restore_has_left_out():
    assert (await cluster_with(**{LABEL_COMPOSE_PROJECT: "shop"}).why("service", "web")).state == "Fine"


async def test_a_site_names_the_workload_that_is_scaled_to_0():
    backend = {"service": {"name": "web", "port": {"number": 80}}}
    ingress = make("Ingress", {"defaultBackend": backend, "ingressClassName": "web"}, "networking.k8s.io/v1")
    own = {"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass", "metadata": {"name": "web"}}
    explanation = await cluster_with(scaled("Deployment", 0), ingress, own).why("ingress", "web")
    assert explanation.state == "Broken"
    assert explanation.finding.cause == "Service web has no pods, because Deployment web is scaled to 0."
    assert explanation.finding.next.command == "kubectl -n default scale deployment/web --replicas=1"


async def test_why_names_the_source_ranges_that_keep_other_clients_out():
    cluster = cluster_with()
    spec = {"type": "LoadBalancer", "selector": LABELS, "loadBalancerSourceRanges": ["192.0.2.0/24", "fd00::/8"]}
    cluster.add(make("Service", spec, status={"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}))
    ready = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
    cluster.add(make("Pod", {"containers": [{"name": "c"}]}, status=ready, labels=LABELS))
    assert "node ports admit only 192.0.2.0/24 and fd00::/8" in (await cluster.why("service", "web")).chain[0].says
