"""Classic failures, from objects that a real cluster had: each is named with its cause and the next step."""

from __future__ import annotations

import pytest

from kybern.api.records.nodes import pull_faults
from kybern.api.records.nodes.pull_faults import PullFault
from kybern.api.records.nodes.volume_faults import VolumeFault, annotations_of
from kybern.api.resources import EVENTS, PODS, SERVICES
from tests.lab.cluster.failures import FAILURES, Expected
from tests.unit.master.explain.clusters import THEN, Cluster, recorded
from tests.unit.master.explain.pods import READY, with_pod

LOGS = {
    "crash": ["connecting to the database", "fatal: DATABASE_URL is not set"],
    "init": ["cannot reach db"],
    "job": ["no such table: users"],
}


@pytest.mark.parametrize("expected", FAILURES, ids=lambda e: e.object)
async def test_a_failure_is_named(expected: Expected) -> None:
    cluster = recorded()
    cluster.logs.update(LOGS)
    kind, _, name = expected.object.partition("/")
    explanation = await cluster.why(kind, name, expected.namespace)
    assert explanation.state == "Broken"
    assert explanation.finding is not None
    assert explanation.finding.reason == expected.reason
    assert expected.cause in explanation.finding.cause
    assert expected.next in explanation.finding.next.command
    assert explanation.unseen == ()


async def test_healthy_object_is_reported_healthy() -> None:
    cluster = recorded()
    for kind, name in (("deployments.apps", "web"), ("svc", "web"), ("no", "n1")):
        explanation = await cluster.why(kind, name, "failing")
        assert (explanation.state, explanation.finding) == ("Fine", None)
        assert "is healthy" in explanation.summary


@pytest.mark.parametrize(
    ("default", "step"), [("true", "it gets the default, local"), ("false", "Make a class the default")]
)
async def test_pvc_without_storage_class_mentions_the_default_class(default: str, step: str) -> None:
    cluster = Cluster()
    about = {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": default}}
    cluster.add({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": about})
    claim = {"name": "files", "namespace": "default", "uid": "1"}
    spec = {"storageClassName": ""}
    cluster.add({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": claim, "spec": spec})
    explanation = await cluster.why("pvc", "files")
    assert explanation.finding is not None
    assert explanation.finding.reason == "NoStorageClass"
    assert step in explanation.finding.next.text


async def test_forbidden_reads_are_reported() -> None:
    cluster = recorded()
    cluster.hidden = {"pods/log", "nodes"}
    explanation = await cluster.why("deploy", "crash", "failing")
    assert explanation.finding is not None
    assert explanation.finding.reason == "Crashes"
    assert "exit code 3" in explanation.finding.cause
    assert any("the log of container c in pod crash-" in what and "may not" in what for what in explanation.unseen)
    # Without the nodes there are still the scheduler's own words.
    placed = await cluster.why("deploy", "apart", "failing")
    assert placed.finding is not None
    assert placed.finding.reason == "AntiAffinity"


async def test_a_deployment_is_explained_by_its_pods_to_users_who_may_not_list_replica_sets() -> None:
    cluster = recorded()
    cluster.hidden = {"replicasets"}
    explanation = await cluster.why("deploy", "crash", "failing")
    assert explanation.finding is not None
    assert explanation.finding.reason == "Crashes"


async def test_static_pod_events_are_found() -> None:
    cluster = recorded()
    (pod,) = (p for p in cluster.all(PODS) if p["metadata"]["name"].startswith("readiness-"))
    uid, name = pod["metadata"]["uid"], pod["metadata"]["name"]
    before = await cluster.why("pod", name, "failing")
    assert before.finding is not None
    assert "GET /healthy" in before.finding.cause
    mark = {"kubernetes.io/config.mirror": "0123" * 8}
    cluster.add({**pod, "metadata": {**pod["metadata"], "annotations": mark}})
    for event in cluster.all(EVENTS):
        if event["involvedObject"].get("uid") == uid:
            cluster.add({**event, "involvedObject": {**event["involvedObject"], "uid": "0123" * 8}})
    assert (await cluster.why("pod", name, "failing")).finding == before.finding


async def test_a_port_that_the_load_balancer_does_not_serve_is_named() -> None:
    cluster = recorded()
    service = cluster.read(SERVICES, "web", "failing")
    assert service is not None
    port_condition = {
        "type": "LoadBalancerPortsError",
        "status": "True",
        "message": "port 22 is the nodes' own: choose another one",
    }
    status = {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}, "conditions": [port_condition]}
    cluster.add({**service, "spec": {**service["spec"], "type": "LoadBalancer"}, "status": status})
    why = await cluster.why("svc", "web", "failing")
    assert why.finding is not None
    assert (why.state, why.finding.reason) == ("Broken", "PortNotServed")
    assert "port 22 is the nodes' own" in why.finding.cause


async def finding_for(spec, status, runtime=""):
    cluster = Cluster()
    ready, info = [{"type": "Ready", "status": "True"}], {"containerRuntimeVersion": runtime}
    node = {"allocatable": {"memory": "4Gi"}, "conditions": ready, "nodeInfo": info}
    cluster.add({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n", "uid": "n"}, "status": node})
    about = {"name": "p", "namespace": "default", "uid": "p"}
    cluster.add({"apiVersion": "v1", "kind": "Pod", "metadata": about, "spec": spec, "status": status})
    return (await cluster.why("pod", "p")).finding


@pytest.mark.parametrize(
    "more",
    [
        {"initContainers": [{"name": "i", "restartPolicy": "Always", "resources": {"requests": {"memory": "2Gi"}}}]},
        {"initContainers": [{"name": "i", "resources": {"requests": {"memory": "5Gi"}}}]},
        {"overhead": {"memory": "2Gi"}},
        {"resources": {"requests": {"memory": "5Gi"}}},
    ],
)
async def test_requests_are_counted_as_the_scheduler_counts_them(more) -> None:
    spec = {"containers": [{"name": "c", "resources": {"requests": {"memory": "3Gi"}}}], **more}
    refused = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "1 Insufficient memory"}
    assert "asks for 5 GiB of memory" in (await finding_for(spec, {"phase": "Pending", "conditions": [refused]})).cause


@pytest.mark.parametrize(
    ("runtime", "image", "command"),
    [
        ("docker://26.1.5", "app", "docker pull app"),
        ("containerd://1.7.24", "app", "ctr --namespace k8s.io images pull docker.io/library/app:latest"),
        ("cri-o://1.34.0", "app", "crictl pull app"),
        ("", "app; date", "docker pull NAME"),
        ("containerd://1.7.24", "app; date", "ctr --namespace k8s.io images pull NAME"),
    ],
)
async def test_a_pull_by_hand_uses_the_tool_of_the_runtime_and_the_image_as_one_word(runtime, image, command) -> None:
    waiting = {"name": "c", "state": {"waiting": {"reason": "RegistryUnavailable"}}}
    spec = {"nodeName": "n", "containers": [{"name": "c", "image": image}]}
    finding = await finding_for(spec, {"phase": "Pending", "containerStatuses": [waiting]}, runtime)
    assert finding.next.command == command


async def test_a_ready_pod_that_has_just_crashed_is_not_called_unready() -> None:
    ended = {"terminated": {"exitCode": 1, "finishedAt": THEN.isoformat()}}
    status = {"name": "c", "ready": True, "restartCount": 3, "state": {"running": {}}, "lastState": ended}
    explanation = await with_pod(READY | {"containerStatuses": [status]}).why("pod", "p")
    assert explanation.summary.endswith("is not healthy: it runs at the moment, restarted 3 times (1 of 1 ready).")


@pytest.mark.parametrize(("error", "reason"), [("new words", "RegistryRateLimited"), ("earlier", "ImageNotPulled")])
async def test_a_pull_fault_is_named_whatever_its_message_says(error: str, reason: str) -> None:
    waiting = {"reason": "ImagePullBackOff", "message": 'Back-off pulling image "i": ErrImagePull: new words'}
    event = "Failed", f'Failed to pull image "i": {error}', pull_faults.annotations_of(PullFault("RateLimited"))
    cluster = with_pod({"containerStatuses": [{"name": "c", "state": {"waiting": waiting}}]}, event)
    finding = (await cluster.why("pod", "p")).finding
    assert finding is not None
    assert finding.reason == reason


async def test_an_object_whose_events_cannot_be_read_is_unknown() -> None:
    cluster = with_pod(READY)
    cluster.hidden = {"nodes"}
    assert (await cluster.why("pod", "p")).state == "Fine"
    cluster.hidden = {"events"}
    explanation = await cluster.why("pod", "p")
    assert (explanation.state, "unknown" in explanation.summary) == ("Unknown", True)


async def test_a_volume_fault_is_named_whatever_its_message_says() -> None:
    annotations = annotations_of(VolumeFault("VolumeHangs", path="/mnt/share"))
    status = {
        "containerStatuses": [{"name": "c", "state": {"waiting": {"reason": "ContainerCreating", "message": "no"}}}]
    }
    finding = (await with_pod(status, ("FailedMount", "no", annotations)).why("pod", "p")).finding
    assert finding is not None
    assert (finding.reason, "/mnt/share" in finding.cause) == ("VolumeHangs", True)


async def test_a_termination_message_from_the_log_is_not_repeated() -> None:
    ended = {"terminated": {"exitCode": 1, "message": "one\ntwo"}}
    cluster = with_pod({"containerStatuses": [{"name": "c", "state": ended}]})
    cluster.logs["p"] = ["one", "two"]
    finding = (await cluster.why("pod", "p")).finding
    assert finding is not None
    assert finding.lines == ("one", "two")
