"""The advice for a Compose service leaves its project fit for the next apply."""

import msgspec
import pytest

from cli.commands.why import format_explanation
from kybern import reasons
from kybern.api.records.compose.docker_network import DOCKER_DNS, INGRESS_READY_ONLY
from kybern.api.types import Object
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from kybern.explain.model import broken
from kybern.findings import Finding, Ref
from master.explain.compose import in_terms_of_the_file
from master.explain.owners import edit, read_log, set_in
from tests.unit.master.explain.pods import READY, document, with_pod

APP = Ref("Deployment", "app", "shop")
ON_A_NETWORK = {DOCKER_DNS: "true"}
APPLY = "kybern compose -p shop -n shop -f FILE up -d"


@pytest.mark.parametrize(
    ("step", "project", "command"),
    [
        (set_in(APP, "", "resources"), "shop", APPLY),
        (edit(Ref("Job", "app", "shop"), ""), "shop", APPLY),
        (edit(APP, ""), "", "kubectl -n shop edit deployment/app"),
        (read_log(APP, "", "app-1"), "shop", "kubectl -n shop logs app-1"),
    ],
)
def test_a_change_goes_into_the_compose_file(step, project, command):
    subject = msgspec.convert({"metadata": {"namespace": "shop", "labels": {LABEL_COMPOSE_PROJECT: project}}}, Object)
    (finding,) = in_terms_of_the_file(subject, broken(APP, "", Finding(reasons.OUT_OF_MEMORY, "", step))).findings
    assert (finding.next.command, "mem_limit" in finding.next.text) == (command, command == APPLY)


@pytest.mark.parametrize(("secret", "is_ours"), [(None, True), ("kybern-registry-logins", True), ("own", False)])
def test_a_refused_login_is_sent_again_unless_it_was_set_up_by_hand(secret, is_ours):
    subject = msgspec.convert({"metadata": {"namespace": "shop", "labels": {LABEL_COMPOSE_PROJECT: "shop"}}}, Object)
    refused = Finding(reasons.REGISTRY_LOGIN_REFUSED, "", read_log(APP, "", "app-1"), secret and Ref("Secret", secret))
    (finding,) = in_terms_of_the_file(subject, broken(APP, "", refused)).findings
    assert (finding.next.command == f"{APPLY} --with-registry-auth") is is_ours


def test_a_closed_port_of_a_site_is_not_blamed_on_a_health_check():
    subject = msgspec.convert({"metadata": {"namespace": "shop", "labels": {LABEL_COMPOSE_PROJECT: "shop"}}}, Object)
    closed = Finding(reasons.STARTUP_PROBE_FAILS, "", edit(APP, ""))
    (finding,) = in_terms_of_the_file(subject, broken(APP, "", closed)).findings
    assert "correct the site's port" in finding.next.text


def with_service_pod(status, **metadata):
    cluster = with_pod(READY)
    mounts = [{"name": "files-app-conf-1", "mountPath": "/data/app.conf"}]
    spec = {"nodeName": "n", "containers": [{"name": "c", "volumeMounts": mounts}]}
    pod = document("v1", "Pod", "db", labels={LABEL_COMPOSE_PROJECT: "shop"}, **metadata)
    cluster.add(pod | {"spec": spec, "status": status})
    return cluster


@pytest.mark.parametrize(("labels", "state"), [({INGRESS_READY_ONLY: "true"}, "Fine"), ({}, "Broken")])
async def test_an_unused_expose_is_no_fault_but_an_unused_published_port_is(labels, state):
    cluster = with_service_pod(READY)
    spec = {"selector": {LABEL_COMPOSE_PROJECT: "shop"}, "ports": [{"port": 8080}, {"port": 33060}]}
    cluster.add(document("v1", "Service", "db", labels=labels) | {"spec": spec})
    assert (await cluster.why("service", "db")).state == state


@pytest.mark.parametrize(("file", "is_copy"), [("./app.conf", True), ("/etc/other", False)])
async def test_a_crash_on_a_read_only_copy_names_the_option(file, is_copy):
    crashed = {"name": "c", "state": {"terminated": {"exitCode": 1}}}
    cluster = with_service_pod({"phase": "Running", "containerStatuses": [crashed]})
    cluster.logs["db"] = [f"chown: changing ownership of '{file}': Read-only file system"]
    assert (await cluster.why("pod", "db")).finding.next.command.endswith("--mount PATH=data") == is_copy


@pytest.mark.parametrize(("kind", "annotations"), [("pod", {}), ("pod", ON_A_NETWORK), ("statefulset", ON_A_NETWORK)])
async def test_why_tells_a_healthy_service_how_its_addresses_differ_without_a_finding(kind, annotations):
    cluster = with_service_pod(READY, annotations=annotations)
    spec = {"replicas": 0, "template": {"metadata": {"annotations": annotations}}}
    cluster.add(document("apps/v1", "StatefulSet", "db", labels={LABEL_COMPOSE_PROJECT: "shop"}) | {"spec": spec})
    explanation = await cluster.why(kind, "db")
    assert (explanation.state, explanation.finding) == ("Fine", None)
    for cure in ("10.244.0.0/16", "dnsrr"):
        assert (cure in format_explanation(explanation)) == bool(annotations)


async def test_a_known_cause_is_not_buried_under_hints():
    crashed = {"name": "c", "state": {"terminated": {"exitCode": 137, "reason": "OOMKilled"}}}
    cluster = with_service_pod({"phase": "Running", "containerStatuses": [crashed]}, annotations=ON_A_NETWORK)
    assert (await cluster.why("pod", "db")).hints == ()


@pytest.mark.parametrize(
    ("project", "image", "command"),
    [
        ("", "app:1", "docker build --platform linux/amd64 -t app:1 FOLDER && kybern image push app:1"),
        ("shop", "app:1", "kybern image push app:1 && kybern compose -p shop -n default -f FILE up -d"),
        ("shop", "localhost/default/db:latest@sha256:1", "FILE up -d --build"),
        ("shop", "localhost/default/db:moved@sha256:1", "FILE up -d --pull always"),
    ],
)
async def test_exec_format_error_is_blamed_on_the_images_platform(project, image, command):
    cluster = with_pod(READY)
    cluster.add(document("v1", "Node", "n", namespace="", labels={"kubernetes.io/arch": "amd64"}) | {"status": READY})
    status = {"phase": "Running", "containerStatuses": [{"name": "c", "state": {"terminated": {"exitCode": 255}}}]}
    spec = {"nodeName": "n", "containers": [{"name": "c", "image": image}]}
    cluster.add(document("v1", "Pod", "db", labels={LABEL_COMPOSE_PROJECT: project}) | {"spec": spec, "status": status})
    cluster.logs["db"] = ["exec /bin/sleep: exec format error"]
    finding = (await cluster.why("pod", "db")).finding
    assert finding is not None
    assert finding.reason == reasons.IMAGE_PLATFORM_MISSING
    assert finding.next.command.endswith(command)
