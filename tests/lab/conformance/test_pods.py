"""What a node does with a single pod: variables, probes, ephemeral containers, generations, volumes and refusals."""

from __future__ import annotations

import base64
import json
import subprocess
import sys
from typing import Any

import pytest

from kybern.api.pod_resources import NO_RESOURCE_CLAIMS
from kybern.document import Document
from lab.host import network
from tests.lab.conformance.spaces import RefusedError, Space, conditions, holds
from tests.lab.conformance.specs import HELLO, WAIT, container, listening, pod, python_pod, with_volume
from tests.lab.labs import ROOT
from tests.lab.runtime import registry


def _restarts(found: Document) -> int:
    return int(found["status"]["containerStatuses"][0]["restartCount"])


def test_two_untainted_nodes_run_pods(space: Space) -> None:
    nodes = [node for node in space.items("Node") if holds(node, "Ready")]
    names = [node["metadata"]["name"] for node in nodes]
    assert len(names) >= 2
    for name in names:
        space.wait("Node", name, lambda found: not found["spec"].keys() & {"taints", "unschedulable"})
        space.finish(name, pod(container("true"), nodeSelector={"kubernetes.io/hostname": name}))


@pytest.mark.parametrize("kind", ["ConfigMap", "Secret"])
def test_variables_take_any_printable_prefix(space: Space, kind: str) -> None:
    data, prefixes = {"key-1": "one", "key_2": "two"}, ("", "p-", "1-", "$_-", "A.b c:", "~!@#%^&*()[]{}<>?/\\'\"")
    space.create(kind, "values", **{"data" if kind == "ConfigMap" else "stringData": data})
    sources = [{"prefix": prefix, f"{kind[0].lower()}{kind[1:]}Ref": {"name": "values"}} for prefix in prefixes]
    lines = space.finish("a", pod(container(command=["env"], envFrom=sources))).splitlines()
    assert set(lines) >= {f"{prefix}{key}={value}" for prefix in prefixes for key, value in data.items()}


def test_a_variable_has_the_hosts_addresses(space: Space) -> None:
    variable = {"name": "ALL", "valueFrom": {"fieldRef": {"fieldPath": "status.hostIPs"}}}
    printed = space.finish("a", pod(container("echo $ALL", env=[variable])))
    found = space.get("Pod", "a")
    assert printed.strip() == space.lab.address(found["spec"]["nodeName"])
    assert found["status"]["hostIPs"] == [{"ip": printed.strip()}]


def test_ephemeral_containers_are_added_by_patch_and_by_update(space: Space) -> None:
    space.start("a", pod())
    one, two = (container(f"echo {name}; {WAIT}", name, stdin=True, tty=True) for name in ("one", "two"))
    patched = space.patch("Pod", "a", {"spec": {"ephemeralContainers": [one]}}, "ephemeralcontainers")
    assert (patched["metadata"]["generation"], len(patched["spec"]["ephemeralContainers"])) == (2, 1)
    space.wait("Pod", "a", lambda found: found["status"]["ephemeralContainerStatuses"][0]["state"]["running"])
    assert space.run("a", "echo here", "one") == "here"
    assert len(space.get("Pod", "a", "ephemeralcontainers")["spec"]["ephemeralContainers"]) == 1
    space.update("Pod", "a", lambda found: found["spec"]["ephemeralContainers"].append(two), "ephemeralcontainers")
    space.until(lambda: [space.log("a", name).strip() for name in ("one", "two")] == ["one", "two"], "both have logs")
    found = space.wait("Pod", "a", lambda found: found["status"]["observedGeneration"] == 3)
    assert [each["name"] for each in found["spec"]["ephemeralContainers"]] == ["one", "two"]
    assert _restarts(found) == 0


def _probed(space: Space, port: int) -> None:
    alive = {"grpc": {"port": port}, "periodSeconds": 2, "timeoutSeconds": 30, "failureThreshold": 1}
    started = listening(5000) | {"failureThreshold": 300}
    space.create("Pod", "a", spec=python_pod("health", livenessProbe=alive, startupProbe=started))


def test_a_container_that_answers_its_grpc_probe_stays(space: Space) -> None:
    _probed(space, 5000)
    # As many probes as fit into the four minutes for which Kubernetes' test watches.
    space.until(lambda: space.log("a").count("checked") >= 24, "the probes have arrived")
    assert _restarts(space.ready("a")) == 0


def test_a_container_that_fails_its_grpc_probe_is_restarted(space: Space) -> None:
    _probed(space, 2333)
    space.wait("Pod", "a", _restarts)
    space.until(
        lambda: any("Liveness probe" in each["message"] for each in space.items("Event")), "the probe is the cause"
    )


def test_a_pods_generation_counts_the_changes_of_its_spec(space: Space) -> None:
    space.start("a", pod(initContainers=[container("true", "init")]))
    toleration = {"key": "a", "operator": "Equal", "value": "b", "effect": "NoSchedule"}
    steps: list[tuple[int, Any]] = [
        (1, lambda found: None),
        # This also takes the default tolerations away, which admission gives back.
        (2, lambda found: found["spec"].update(tolerations=[toleration])),
        (3, lambda found: found["spec"].update(activeDeadlineSeconds=5000)),
        (4, lambda found: found["spec"]["containers"][0].update(image=HELLO)),
        (5, lambda found: found["spec"]["initContainers"][0].update(image=HELLO)),
        (5, lambda found: found["metadata"].update(annotations={"a": "b"})),
        (5, lambda found: found["metadata"].update(generation=1)),
    ]
    for generation, change in steps:
        assert space.update("Pod", "a", change)["metadata"]["generation"] == generation
        space.wait("Pod", "a", lambda found: found["status"]["observedGeneration"] == found["metadata"]["generation"])


def test_a_pods_generation_starts_at_one_and_counts_its_deletion(space: Space) -> None:
    assert space.start("a", pod(container("sleep 100000")), generation=100)["metadata"]["generation"] == 1
    space.delete("Pod", "a", gracePeriodSeconds=60)
    assert space.get("Pod", "a")["metadata"]["generation"] == 2


def test_the_observed_generation_catches_up_with_499_updates(space: Space) -> None:
    space.start("a", pod(activeDeadlineSeconds=5000))
    for seconds in range(4999, 4500, -1):
        space.patch("Pod", "a", {"spec": {"activeDeadlineSeconds": seconds}})
    found = space.wait("Pod", "a", lambda found: found["status"]["observedGeneration"] == 500)
    assert (found["metadata"]["generation"], _restarts(found)) == (500, 0)


def test_the_status_of_a_running_pod_is_patched(space: Space) -> None:
    space.start("a", pod())
    patch = {"metadata": {"annotations": {"patched": "yes"}}, "status": {"message": "Patched", "reason": "Test"}}
    found = space.patch("Pod", "a", patch, "status", "application/merge-patch+json")
    assert (found["status"]["message"], found["status"]["reason"]) == ("Patched", "Test")
    assert (found["status"]["phase"], found["metadata"]["annotations"]["patched"]) == ("Running", "yes")


def test_an_image_volume_is_pulled(space: Space) -> None:
    command = network.enter(space.lab.names, "n1", "env", f"PYTHONPATH={ROOT}", sys.executable, "-m", registry.__name__)
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            assert server.stdout
            address = server.stdout.readline().strip()
            login = base64.b64encode(json.dumps({"auths": {address: registry.AUTH}}).encode()).decode()
            space.create("Secret", "login", type="kubernetes.io/dockerconfigjson", data={".dockerconfigjson": login})
            image = {"reference": f"{address}/{registry.REPOSITORY}:{registry.TAG}", "pullPolicy": "Always"}
            space.start("a", with_volume(pod(nodeName="n1", imagePullSecrets=[{"name": "login"}]), image=image))
        finally:
            server.terminate()
    assert space.run("a", "cat /v/hello; touch /v/new 2>/dev/null || echo ' read-only'") == "hello read-only"


def test_a_pod_sets_a_sysctl_and_invalid_names_are_refused(space: Space) -> None:
    def setting(*names: str) -> Document:
        sysctls = [{"name": name, "value": "1"} for name in names]
        return pod(container("cat /proc/sys/kernel/shm_rmid_forced"), securityContext={"sysctls": sysctls})

    assert space.finish("a", setting("kernel.shm_rmid_forced")) == "1\n"
    with pytest.raises(RefusedError, match=r'Invalid value: "foo-".*Invalid value: "bar\.\."') as refusal:
        space.create("Pod", "b", spec=setting("foo-", "kernel.shmmax", "safe-and-unsafe", "bar.."))
    assert "safe-and-unsafe" not in str(refusal.value)
    assert "kernel.shmmax" not in str(refusal.value)


def test_a_containers_user_and_group_override_its_pods(space: Space) -> None:
    script, own = "echo $(id -u) $(id -g)", {"runAsUser": 1002, "runAsGroup": 2003}
    containers = container(script), container(script, "own", securityContext=own)
    assert space.finish("a", pod(*containers, securityContext={"runAsUser": 1001, "runAsGroup": 2002})) == "1001 2002\n"
    assert space.log("a", "own") == "1002 2003\n"


def test_a_sidecar_starts_before_the_main_container_and_does_not_outlive_it(space: Space) -> None:
    started = listening(80) | {"failureThreshold": 300}
    script = f"sleep 2; echo served >/www/index.html; httpd -h /www; {WAIT}"
    sidecar = container(script, "side", restartPolicy="Always", startupProbe=started)
    assert space.finish("a", pod(container("wget -qO- http://127.0.0.1/"), initContainers=[sidecar])) == "served\n"
    space.wait("Pod", "a", lambda found: found["status"]["initContainerStatuses"][0]["state"]["terminated"])


@pytest.mark.parametrize("overhead", [{"cpu": "10m", "memory": "1Mi"}, None], ids=["overhead", "none"])
def test_a_pod_with_a_runtime_class_is_scheduled(space: Space, overhead: Document | None) -> None:
    space.create("RuntimeClass", space.name, handler="runc", overhead=overhead and {"podFixed": overhead})
    space.create("Pod", "a", spec=pod(runtimeClassName=space.name))
    spec = space.wait("Pod", "a", lambda found: holds(found, "PodScheduled"))["spec"]
    assert (spec["runtimeClassName"], spec.get("overhead")) == (space.name, overhead)


def test_a_preempted_pod_says_why_it_ends(space: Space) -> None:
    slot = {f"example.com/{space.name}": "1"}
    space.patch("Node", "n1", {"status": {"capacity": slot}}, "status")
    space.create("PriorityClass", space.name, value=1000)
    spec = pod(container(resources={"limits": slot}))
    space.start("low", spec, finalizers=["example.com/held"])
    space.create("Pod", "high", spec=spec | {"priorityClassName": space.name})
    space.wait("Pod", "low", lambda found: found["metadata"]["deletionTimestamp"])
    ended = space.wait("Pod", "low", lambda found: found["status"]["phase"] != "Running")
    target = conditions(ended)["DisruptionTarget"]
    assert (target["status"], target["reason"]) == ("True", "PreemptionByScheduler")
    space.patch("Pod", "low", {"metadata": {"finalizers": None}})
    space.ready("high")


def test_a_node_does_not_start_a_pod_with_a_device_claim(space: Space) -> None:
    claims = [{"name": "gpu", "resourceClaimName": "missing"}]
    spec = pod(container(resources={"claims": [{"name": "gpu"}]}), nodeName="n1", resourceClaims=claims)
    space.create("Pod", "a", spec=spec)
    space.until(lambda: any(NO_RESOURCE_CLAIMS in each["message"] for each in space.items("Event")), "it says why")
    status = space.wait("Pod", "a", lambda found: found["status"]["containerStatuses"])["status"]
    assert (status["phase"], list(status["containerStatuses"][0]["state"])) == ("Pending", ["waiting"])
    assert "podIP" not in status
    space.delete("Pod", "a")
    space.gone("Pod", "a")


def test_a_namespace_keeps_its_other_objects_until_its_pods_are_gone(space: Space) -> None:
    space.start("held", pod(), finalizers=["example.com/held"])
    space.start("plain", pod())
    space.create("ConfigMap", "needed")
    space.delete("Namespace", space.name)
    space.gone("Pod", "plain")
    space.wait("Pod", "held", lambda found: found["status"]["phase"] != "Running")
    namespace = space.wait("Namespace", space.name, lambda found: conditions(found)["NamespaceDeletionContentFailure"])
    assert namespace["status"]["phase"] == "Terminating"
    with pytest.raises(AssertionError, match="not within"):
        space.until(lambda: not space.exists("ConfigMap", "needed"), "the ConfigMap goes too early", timeout=15)
    assert space.get("Pod", "held")["metadata"]["deletionTimestamp"]
    space.update("Pod", "held", lambda found: found["metadata"].update(finalizers=[]))
    space.gone("Namespace", space.name)
    space.create("Namespace", space.name)
    assert not space.items("Pod")
    assert not space.exists("ConfigMap", "needed")
