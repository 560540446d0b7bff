"""The Pod Security Standards, field by field and by version."""

from __future__ import annotations

from typing import Any

import pytest

from kybern.api.helpers.pods.apparmor import ANNOTATION_PREFIX
from kybern.api.schema.definitions import VERSION
from master.admission.plugins.pod_security import policy_of
from master.admission.plugins.pod_security_standards import LATEST, violations

CONFINED = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
DROPPED = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
LOOPBACK = {"host": "127.0.0.1", "port": 1}


def pod(
    context: Any = None, own: Any = None, annotations: Any = None, field: str = "containers", **container: Any
) -> dict[str, Any]:
    """A pod that passes `restricted`, with changes to its securityContext and to one container."""
    containers = [{"name": "a", "securityContext": DROPPED | (own or {}), **container}]
    spec = {"securityContext": CONFINED | (context or {}), field: containers}
    return {"metadata": {"annotations": annotations}, "spec": spec}


def test_latest_is_the_served_version() -> None:
    assert VERSION.startswith(f"1.{LATEST}.")


@pytest.mark.parametrize("field", ["containers", "initContainers", "ephemeralContainers"])
@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"readinessProbe": {"httpGet": LOOPBACK}}, "probe or lifecycle host"),
        ({"livenessProbe": {"tcpSocket": LOOPBACK}}, "probe or lifecycle host"),
        ({"startupProbe": {"httpGet": LOOPBACK}}, "probe or lifecycle host"),
        ({"lifecycle": {"postStart": {"httpGet": LOOPBACK}}}, "probe or lifecycle host"),
        ({"lifecycle": {"preStop": {"tcpSocket": LOOPBACK}}}, "probe or lifecycle host"),
        ({"own": {"windowsOptions": {"hostProcess": True}}}, "hostProcess"),
        ({"context": {"windowsOptions": {"hostProcess": True}}}, "hostProcess"),
        ({"own": {"appArmorProfile": {"type": "Unconfined"}}}, "forbidden AppArmor"),
        ({"own": {"appArmorProfile": {"type": "Localhost", "localhostProfile": "unconfined"}}}, "forbidden AppArmor"),
        ({"annotations": {ANNOTATION_PREFIX + "a": "unconfined"}}, "forbidden AppArmor"),
        ({"annotations": {ANNOTATION_PREFIX + "later": "localhost/:ns:unconfined"}}, "forbidden AppArmor"),
        ({"context": {"seLinuxOptions": {"type": "spc_t"}}}, "seLinuxOptions"),
        ({"context": {"sysctls": [{"name": "net.core.somaxconn"}]}}, "forbidden sysctls"),
    ],
)
def test_baseline_forbids(field: str, change: dict[str, Any], reason: str) -> None:
    (violation,) = violations(pod(field=field, **change), "baseline")
    assert violation.startswith(reason)


def test_restricted_allows_a_confined_pod_with_a_local_profile() -> None:
    annotations = {ANNOTATION_PREFIX + "a": "localhost/not-unconfined"}
    assert violations(pod(annotations=annotations, readinessProbe={"httpGet": {"port": 1}}), "restricted") == []


def test_restricted_forbids_run_as_non_root_false_on_the_pod_even_if_containers_override_it() -> None:
    (violation,) = violations(pod({"runAsNonRoot": False}, {"runAsNonRoot": True}), "restricted")
    assert "pod must not set securityContext.runAsNonRoot=false" in violation


@pytest.mark.parametrize(
    ("change", "allowed", "forbidden"),
    [
        ({"readinessProbe": {"httpGet": LOOPBACK}}, 33, 34),
        ({"own": {"runAsUser": 0}}, 22, 23),
        ({"own": {"capabilities": {}}}, 21, 22),
        ({"own": {"seLinuxOptions": {"type": "container_engine_t"}}}, 31, 30),
        ({"context": {"sysctls": [{"name": "net.ipv4.tcp_rmem"}]}}, 32, 31),
    ],
)
def test_a_pinned_version_applies_the_rules_of_that_version(change: Any, allowed: int, forbidden: int) -> None:
    assert not violations(pod(**change), "restricted", allowed)
    assert violations(pod(**change), "restricted", forbidden)


def test_stored_labels_that_cannot_be_read_fail_closed() -> None:
    labels = {"pod-security.kubernetes.io/enforce": "baselin", "pod-security.kubernetes.io/enforce-version": "1.2"}
    assert str(policy_of(labels, "enforce")) == "restricted:latest"


@pytest.mark.parametrize(
    ("level", "document", "reason"),
    [
        ("baseline", pod(own={"privileged": True}), "privileged"),
        ("baseline", pod(own={"capabilities": {"add": ["SYS_ADMIN"]}}), "non-default capabilities"),
        ("baseline", pod(own={"procMount": "Unmasked"}), "procMount"),
        ("baseline", pod(own={"seccompProfile": {"type": "Unconfined"}}), "seccompProfile"),
        ("baseline", pod(ports=[{"hostPort": 80}]), "hostPort"),
        ("baseline", {"spec": {"volumes": [{"name": "v", "hostPath": {}}]}}, "hostPath volumes"),
        ("restricted", {"spec": {"volumes": [{"name": "v", "nfs": {}}]}}, "restricted volume types"),
        ("restricted", {"spec": {"volumes": [{"name": "v", "csi": {"driver": "smb.kybern.io"}}]}}, "restricted volume"),
        ("restricted", pod(own={"capabilities": {"drop": ["ALL"], "add": ["CHOWN"]}}), "unrestricted capabilities"),
    ],
)
def test_a_level_forbids_host_access_and_privileges(level: str, document: dict[str, Any], reason: str) -> None:
    (violation,) = violations(document, level)
    assert violation.startswith(reason)


@pytest.mark.parametrize(
    ("key", "value", "forbidden"),
    [
        ("seccomp.security.alpha.kubernetes.io/pod", "unconfined", True),
        ("container.seccomp.security.alpha.kubernetes.io/a", "unconfined", True),
        ("seccomp.security.alpha.kubernetes.io/pod", "runtime/default", False),
        ("seccomp.security.alpha.kubernetes.io/pod", "docker/default", False),
        ("seccomp.security.alpha.kubernetes.io/pod", "localhost/a", False),
        ("example.com/a", "unconfined", False),
    ],
)
def test_an_unconfined_seccomp_annotation_counts_before_1_19(key: str, value: str, forbidden: bool) -> None:
    document = pod(annotations={key: value})
    assert [bool(violations(document, "baseline", minor)) for minor in (18, 19)] == [forbidden, False]


@pytest.mark.parametrize("field", ["hostNetwork", "hostPID", "hostIPC"])
def test_baseline_forbids_host_namespaces(field: str) -> None:
    assert violations({"spec": {field: True}}, "baseline") == [f"host namespaces ({field}=true)"]
    assert not violations({"spec": {field: False}}, "baseline")
    assert not violations({"spec": {field: True}}, "privileged")


@pytest.mark.parametrize("place", ["context", "own"])
@pytest.mark.parametrize(
    ("level", "change", "reason"),
    [
        ("baseline", {"seccompProfile": {"type": "Unconfined"}}, "seccompProfile"),
        ("baseline", {"appArmorProfile": {"type": "Unconfined"}}, "forbidden AppArmor"),
        ("baseline", {"seLinuxOptions": {"user": "system_u"}}, "seLinuxOptions"),
        ("baseline", {"seLinuxOptions": {"role": "system_r"}}, "seLinuxOptions"),
        ("restricted", {"runAsUser": 0}, "runAsUser=0"),
        ("restricted", {"runAsNonRoot": False}, "runAsNonRoot"),
    ],
)
def test_a_level_forbids_it_on_the_pod_and_on_a_container(place: str, level: str, change: Any, reason: str) -> None:
    (violation,) = violations(pod(**{place: change}), level)
    assert violation.startswith(reason)


@pytest.mark.parametrize("field", [*CONFINED, *DROPPED])
def test_restricted_requires_each_setting(field: str) -> None:
    document = pod({field: None}, {field: None})
    (violation,) = violations(document, "restricted")
    assert field in violation
    assert not violations(document, "baseline")
    assert not violations(pod({field: None}, CONFINED), "restricted")


@pytest.mark.parametrize(
    ("level", "document"),
    [
        ("baseline", pod(own={"capabilities": {"add": ["CHOWN"]}, "runAsUser": 0}, ports=[{"hostPort": 0}])),
        ("restricted", pod(own={"capabilities": {"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]}})),
        ("restricted", pod({"runAsUser": 1}, {"procMount": "Default", "seLinuxOptions": {"level": "s0"}})),
        ("restricted", pod(annotations={ANNOTATION_PREFIX + "a": "runtime/default", ANNOTATION_PREFIX + "b": ""})),
        ("restricted", {"spec": {"volumes": [{"name": "v", "emptyDir": {}}]}}),
    ],
)
def test_a_level_allows(level: str, document: dict[str, Any]) -> None:
    assert violations(document, level) == []
