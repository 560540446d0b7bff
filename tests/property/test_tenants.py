"""Whatever a tenant writes into the keys of tests/tenants/keys.txt has no effect outside the namespace."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import posixpath
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.syntax.file_names import FileName, FileNameError, below
from kybern.api.types import Pod
from kybern.api.types.base import ObjectMeta
from kybern.config.models import KeptLogs
from kybern.document import Document
from kybern.explain.kind_names import find_kind
from kybern.findings import Finding
from kybern.formatting import argument
from master.apiserver.local_client import LocalClient
from master.controllers.nodes import failover
from master.controllers.workloads.jobs import plan
from node.agent.log_keeper import LogKeeper
from node.agent.pleg import PLEG
from node.runtime.logs.archive import LogArchive
from node.volumes.interface import run_inline
from tests.integration.control.test_health import Checked, checked, job_spec, service
from tests.integration.control.test_tenant_events import editor
from tests.seeds import tiered
from tests.tenants.keys import listed_keys
from tests.tenants.readers import LARGEST, SHAPES, readers, text_of
from tests.unit.master.cluster import NAMESPACE, deployment
from tests.unit.node.agent.bench import Bench, pod, scenario
from tests.virtual_time import virtual

OTHER = "kube-public"
SHORT_TEXTS = ("../../outside", "--namespace=kube-system", "a\n\x03'; b", f"{OTHER}/web", OTHER, "n1", "true", "")
LONG_TEXTS = {"words": "word " * (LARGEST // 5), "digits": "9" * LARGEST, "nesting": '{"a":' * (LARGEST // 5)}
# The API server refuses a long text in these keys.
VALIDATED = {
    "kybern.io/like-docker",
    "container.apparmor.security.beta.kubernetes.io/main",
    "controller.kubernetes.io/pod-deletion-cost",
    "kubernetes.io/config.mirror",
    "service.beta.kubernetes.io/load-balancer-source-ranges",
}
QUOTING_EVENTS = {"Pod": "FailedMount", "Job": "FailedCreate", "HorizontalPodAutoscaler": "FailedRescale"}
TEXTS = st.text() | st.text("./-a \0\n'$")


def keys_by_kind() -> dict[str, list[str]]:
    """The keys that tenants write, or can send. A prefix gets the name of the container."""
    by_kind: dict[str, list[str]] = {}
    for writer, kinds, key in listed_keys():
        if writer in ("tenant", "owner", "server"):
            by_kind.setdefault(kinds.partition(",")[0], []).append(f"{key}main" if key.endswith(("/", ".")) else key)
    return by_kind


@given(TEXTS)
def test_a_file_name_names_an_entry_of_its_folder(text: str) -> None:
    with contextlib.suppress(FileNameError):
        assert posixpath.split(posixpath.normpath(below(Path("/a/b"), FileName(text)))) == ("/a/b", text)


@given(TEXTS)
def test_an_argument_is_one_word_and_no_option(text: str) -> None:
    word = argument(text)
    assert shlex.split(word) == [word]
    assert not word.startswith("-")
    assert set(word).isdisjoint("$`;&|<>()")


@pytest.mark.parametrize("text", ["{folder}/outside", "../../../outside"])
def test_no_annotation_of_a_pod_touches_a_file_outside_the_folders_of_the_agent(tmp_path: Path, text: str) -> None:
    async def steps(node: Bench) -> None:
        node.client.put(resources.NAMESPACES, {"metadata": {"name": "default"}})
        # An agent with a fake runtime keeps no logs by itself.
        archive, pleg = LogArchive(tmp_path / "node/logs", KeptLogs()), PLEG(node.runtime, node.network)
        keeper = LogKeeper(archive, node.client, node.start().pods, pleg, node.clock, run_inline)
        async with asyncio.TaskGroup() as tasks:
            keeping = tasks.create_task(keeper.run())
            for number, key in enumerate(keys_by_kind()["Pod"]):
                document = pod(f"p{number}")
                annotations = {key: text.format(folder=tmp_path)}
                document["metadata"] |= {"annotations": annotations, "finalizers": ["example.com/wait"]}
                node.client.put(resources.PODS, document)
            await asyncio.sleep(10)
            keeping.cancel()
        assert archive.noted()
        assert await node.containers()

    (tmp_path / "node").mkdir()
    scenario(tmp_path / "node", steps)
    assert not list(tmp_path.rglob("outside*"))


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


@pytest.mark.parametrize("sort", tiered(["short", *LONG_TEXTS]))
@virtual
async def test_no_key_changes_the_findings_of_others_or_crashes_a_controller(sort, caplog):
    await fill_cluster(LONG_TEXTS.get(sort))
    assert [r.getMessage()[:200] for r in caplog.records if r.exc_info or r.levelno >= logging.ERROR] == []


@pytest.mark.parametrize("sort", LONG_TEXTS)
def test_annotations_that_are_read_only_after_a_failure_may_hold_any_text(sort: str) -> None:
    annotated = Pod(metadata=ObjectMeta(annotations=dict.fromkeys(keys_by_kind()["Pod"], LONG_TEXTS[sort])))
    assert failover._last_applied_tolerations(annotated) == set()
    assert plan.attempt_of(annotated) == plan.Attempt(0, 0)


def test_the_parsers_of_backups_proxies_and_nodes_take_any_text() -> None:
    assert "nginx.ingress.kubernetes.io/session-cookie-path" in [name for name, _, _ in readers()]
    for _, length, read in readers():
        for text in (*SHORT_TEXTS, *(text_of(shape, length) for shape in SHAPES)):
            read(text)
