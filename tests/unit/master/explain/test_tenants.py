"""What a tenant writes neither stalls an explanation nor chooses what the administrator is told to do."""

from __future__ import annotations

import json
from base64 import b64encode
from datetime import timedelta

import pytest

from kybern import pki
from kybern.api.resources import BUILT_IN, EVENTS, PODS, Registry
from kybern.api.types import Pod, decode
from kybern.api.types.base import ObjectMeta
from kybern.findings import Ref
from kybern.formatting import kubectl
from master.explain.cluster_state import AnyObject, ClusterState, Facts
from master.explain.kinds import certificates
from master.explain.kinds.admission import by_admission
from master.explain.kinds.containers import configuration, container_problem
from tests.unit.master.explain.clusters import THEN
from tests.unit.master.explain.pods import READY, with_pod

WHERE = Ref("Pod", "p", "default")


def test_only_the_beginning_of_a_long_message_is_matched() -> None:
    refusal = "no PriorityClass with name high was found"
    assert by_admission(refusal + " word" * 2000, WHERE) is not None
    assert by_admission("word " * 2000 + refusal, WHERE) is None


async def test_a_long_event_makes_a_short_finding() -> None:
    message = "failed quota: small: must specify " + "word " * 200_000
    finding = (await with_pod(READY, ("FailedRescale", message, {})).why("pod", "p")).finding
    assert finding is not None
    assert (finding.reason, len(finding.cause) < 10_000) == ("QuotaNeedsAmounts", True)


@pytest.mark.parametrize(
    ("volume", "phase", "offered"), [("own", "Bound", True), ("theirs", "Bound", False), ("own", "Pending", False)]
)
async def test_the_loss_of_data_is_offered_only_for_a_volume_of_the_pod(volume: str, phase: str, offered: bool) -> None:
    message = (
        "its data is missing: nothing. Mount its disk again. To accept the loss and start with nothing: "
        f"kubectl annotate pv {volume} --overwrite kybern.io/accept-data-loss=1"
    )
    waiting = {"reason": "ContainerCreating", "message": message}
    cluster = with_pod({"containerStatuses": [{"name": "c", "state": {"waiting": waiting}}]})
    volumes = [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]
    await cluster.patch(PODS, "p", {"spec": {"volumes": volumes}}, "default")
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data", "namespace": "default"}}
    cluster.add(claim | {"spec": {"volumeName": "own"}, "status": {"phase": phase}})
    finding = (await cluster.why("pod", "p")).finding
    assert finding is not None
    assert ("accept-data-loss" in finding.next.command) == offered


@pytest.mark.parametrize(
    ("probe", "shown"),
    [
        ({"exec": {"command": ["ping", "--password=marker"]}}, "(the command ping)"),
        ({"exec": {"command": ["ping --password=marker"]}}, "(the command ping)"),
        ({"httpGet": {"path": "/up?token=marker", "port": 80}}, '(GET /up on port 80) fails: Get "http://pod/up": EOF'),
    ],
)
async def test_findings_for_alerts_have_no_arguments_of_a_probe(probe: dict, shown: str) -> None:
    event = "Unhealthy", 'Readiness probe failed: Get "http://pod/up?token=marker": EOF', dict[str, str]()
    cluster = with_pod({"containerStatuses": [{"name": "c", "state": {"running": {}}}]}, event)
    patch = {"spec": {"containers": [{"name": "c", "readinessProbe": probe}]}}
    pod = decode(await cluster.patch(PODS, "p", patch, "default"), Pod)
    events = (await cluster.list(EVENTS)).items
    world = ClusterState(cluster.registry, cluster.now, Facts(), lambda _: events, quotes=False)
    finding = container_problem(world, pod, pod.spec.containers[0], pod.status.container_statuses[0], WHERE)
    assert shown in str(finding)
    assert "marker" not in str(finding)
    assert "marker" in str((await cluster.why("pod", "p")).finding)


@pytest.mark.parametrize("name", ["--namespace=kube-system", "-A", "a\x03b", "a b", "a" * 2000], ids=lambda n: n[:9])
def test_a_secret_name_from_a_pod_spec_adds_nothing_to_the_next_command(name: str) -> None:
    command = configuration(f'secret "{name}" not found', WHERE).next.command
    assert command == "kubectl -n default create secret generic NAME --from-literal=KEY=VALUE"


def test_a_command_has_no_control_characters() -> None:
    assert kubectl("shop", "edit", "role/a\x03b\n") == "kubectl -n shop edit NAME"
    assert kubectl("shop", "edit", "role/a;b") == "kubectl -n shop edit 'role/a;b'"


@pytest.mark.parametrize(("generation", "reasons"), [(1, ["CertificateExpired"]), (2, [])])
def test_a_gateway_status_grants_no_secret_that_was_named_later(generation: int, reasons: list[str]) -> None:
    issued = THEN - timedelta(days=2)
    expired = pki.issue(pki.new_ca("ca", issued), pki.Identity("bank"), issued, lifetime=timedelta(days=1))
    secret = json.dumps({"data": {"tls.crt": b64encode(expired.cert_pem).decode()}}).encode()
    tls = {"certificateRefs": [{"namespace": "bank", "name": "tls"}]}
    resolved = {"type": "ResolvedRefs", "status": "True", "observedGeneration": 1}
    gateway = AnyObject(
        metadata=ObjectMeta("web", namespace="shop", generation=generation),
        spec={"gatewayClassName": "none", "listeners": [{"name": "a", "port": 443, "protocol": "HTTPS", "tls": tls}]},
        status={"listeners": [{"name": "a", "conditions": [resolved]}]},
    )
    world = ClusterState(Registry(BUILT_IN), THEN, Facts(), lambda _: secret)
    assert [finding.reason for finding in certificates.of_gateway(world, gateway)] == reasons
