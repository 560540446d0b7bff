"""Fills a cluster with objects in whose keys a tenant has written any text."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Iterator

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.document import Document
from kybern.explain.kind_names import find_kind
from kybern.findings import Finding
from master.apiserver.local_client import LocalClient
from tests.integration.control.findings import Checked, checked, editor, job_spec, service
from tests.tenants.keys import listed_keys
from tests.unit.master.cluster import NAMESPACE, deployment

OTHER = "kube-public"
SHORT_TEXTS = ("../../outside", "--namespace=kube-system", "a\n\x03'; b", f"{OTHER}/web", OTHER, "n1", "true", "")
# The API server refuses a long text in these keys.
VALIDATED = {
    "kybern.io/like-docker",
    "kybern.io/docker-extras",
    "container.apparmor.security.beta.kubernetes.io/main",
    "controller.kubernetes.io/pod-deletion-cost",
    "kubernetes.io/config.mirror",
    "service.beta.kubernetes.io/load-balancer-source-ranges",
}
QUOTING_EVENTS = {"Pod": "FailedMount", "Job": "FailedCreate", "HorizontalPodAutoscaler": "FailedRescale"}


def keys_by_kind() -> dict[str, list[str]]:
    """The keys that tenants write, or can send. A prefix gets the name of the container."""
    by_kind: dict[str, list[str]] = {}
    for writer, kinds, key in listed_keys():
        if writer in ("tenant", "owner", "server"):
            by_kind.setdefault(kinds.partition(",")[0], []).append(f"{key}main" if key.endswith(("/", ".")) else key)
    return by_kind


async def create_objects(cluster: Checked, tenant: LocalClient, foreign_uid: str) -> None:
    """An object of each kind, unless a controller makes it. Broken objects are the ones that health checks read."""
    backend = {"service": {"name": "web", "port": {"number": 8080}}}
    target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}
    documents: dict[str, Document] = {
        "Deployment": deployment("web", 1, "locked"),
        "Job": {
            "spec": job_spec("locked") | {"completionMode": "Indexed", "completions": 1, "backoffLimitPerIndex": 1}
        },
        "CronJob": {"spec": {"schedule": "0 0 29 2 *", "jobTemplate": {"spec": job_spec("ends")}}},
        "PersistentVolumeClaim": {
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}}
        },
        "HorizontalPodAutoscaler": {"spec": {"scaleTargetRef": target, "maxReplicas": 1}},
        "Service": {"spec": service("web", "web")["spec"] | {"type": "LoadBalancer"}},
        "Ingress": {"spec": {"defaultBackend": backend}},
        "Event": {"involvedObject": {"namespace": NAMESPACE, "uid": foreign_uid}, "type": "Warning"},
        "NetworkPolicy": {"spec": {"podSelector": {}}},
        "Secret": {},
        "ServiceAccount": {},
        "ConfigMap": {},
    }
    for kind, document in documents.items():
        resource = find_kind(kind, cluster.world.server.registry)
        await tenant.create(resource, {"metadata": {"name": "web"}, **document}, NAMESPACE)


async def fill(cluster: Checked, tenant: LocalClient, chosen: slice, text: str | None, field: str) -> set[str]:
    """Write a text into the chosen keys of each kind; None removes them. Returns the keys that were accepted."""
    accepted, by_kind = set(), {kind: keys[chosen] for kind, keys in keys_by_kind().items()}
    # A ReplicaSet inherits the annotations of its Deployment, which would leave no room for its own.
    if text is None:
        by_kind["ReplicaSet"] += by_kind["Deployment"]
    for kind, keys in sorted(by_kind.items(), reverse=text is not None):
        resource = find_kind(kind, cluster.world.server.registry)
        # The administrator stands in for the owner of the Namespace.
        client, namespace, own = (tenant, NAMESPACE, "web") if resource.namespaced else (cluster.client, "", NAMESPACE)
        fields = "" if kind in ("Pod", "ReplicaSet") else f"metadata.name={own}"
        items = (await client.list(resource, namespace, fields=fields)).items if keys else None
        assert items is None or items, f"create_objects makes no {kind}"
        for name in (json.loads(item)["metadata"]["name"] for item in items or ()):
            for key in keys:
                with unless_refused():
                    await client.patch(resource, name, {"metadata": {field: {key: text}}}, namespace)
                    accepted.add(key)
    return accepted


@contextlib.contextmanager
def unless_refused() -> Iterator[None]:
    try:
        yield
    except StatusError as error:
        if error.code >= 500:
            raise


async def fill_messages(cluster: Checked, tenant: LocalClient, text: str) -> None:
    """Write a text into the fields of a tenant's event, and into the events and statuses that quote tenants."""
    await tenant.patch(resources.EVENTS, "web", {"message": text}, NAMESPACE)
    fields = {"reason": text, "action": text, "source": {"host": text}, "involvedObject": {"name": text}}
    for field, value in fields.items():
        with unless_refused():
            await tenant.patch(resources.EVENTS, "web", {field: value}, NAMESPACE)
    for kind, reason in QUOTING_EVENTS.items():
        resource = find_kind(kind, cluster.world.server.registry)
        metadata = json.loads((await tenant.list(resource, NAMESPACE)).items[0])["metadata"]
        about = {"kind": kind} | {key: metadata[key] for key in ("namespace", "name", "uid")}
        event = {"involvedObject": about, "type": "Warning", "reason": reason, "message": text}
        await cluster.client.create(resources.EVENTS, {"metadata": {"generateName": "e"}, **event}, NAMESPACE)
    for own in cluster.world.pods():
        if own["metadata"]["namespace"] == NAMESPACE:
            waiting = {"state": {"waiting": {"reason": "CreateContainerConfigError", "message": text}}}
            containers = [status | waiting for status in own["status"].get("containerStatuses", ())]
            patch = {"status": {"message": text, "containerStatuses": containers}}
            await cluster.client.patch(resources.PODS, own["metadata"]["name"], patch, NAMESPACE, subresource="status")


async def findings_outside(cluster: Checked) -> list[Finding]:
    """The findings of the cluster and of other namespaces. No check may have failed."""
    findings = await cluster.monitor.findings()
    assert "NotChecked" not in [finding.reason for finding in findings]
    return [finding for finding in findings if finding.object is None or finding.object.namespace != NAMESPACE]


async def fill_cluster(long_text: str | None) -> None:
    """Fill every key and message with a long text, or else with each short text, and check the findings of others."""
    async with checked() as cluster:
        await cluster.deploy(replicas=1, image="absent", namespace=OTHER)
        tenant = await editor(cluster, NAMESPACE)
        uid = json.loads((await cluster.client.list(resources.PODS, OTHER)).items[0])["metadata"]["uid"]
        await create_objects(cluster, tenant, uid)
        await asyncio.sleep(30)
        before, accepted = await findings_outside(cluster), set[str]()
        assert [finding.reason for finding in before] == ["ImageMissing"]
        if long_text is None:
            rounds = [(slice(None), text, "annotations") for text in (*SHORT_TEXTS, uid)]
            rounds.append((slice(None), uid, "labels"))
        else:
            # An object has room for only one such text.
            most = max(map(len, keys_by_kind().values()))
            rounds = [(slice(index, index + 1), long_text, "annotations") for index in range(most)]
        for chosen, text, field in rounds:
            accepted |= await fill(cluster, tenant, chosen, text, field)
            if long_text is None or chosen == rounds[-1][0]:
                await fill_messages(cluster, tenant, text)
            await asyncio.sleep(4)
            assert await findings_outside(cluster) == before
            await cluster.why(resources.DEPLOYMENTS, "web")
            if long_text is not None:
                await fill(cluster, tenant, chosen, None, field)
        refused = {key for keys in keys_by_kind().values() for key in keys} - accepted
        assert refused <= (VALIDATED if long_text else set())
