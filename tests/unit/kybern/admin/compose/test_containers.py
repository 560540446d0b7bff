"""A service's container gets Docker's defaults, what its image declares, and the keys that need the node's help."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from kybern.admin.compose import inspected
from kybern.admin.compose.cluster.state import State
from kybern.admin.compose.convert.service import anonymous
from kybern.admin.compose.convert.service.pod_builder import ConvertOptions
from kybern.admin.compose.draft import older_versions
from kybern.admin.compose.errors import ComposeError
from kybern.admin.compose.inspected import InspectedImage
from kybern.api import resources
from kybern.api.helpers.docker_network import DOCKER_DNS
from kybern.api.helpers.pods import like_docker
from kybern.api.helpers.pods.image_facts import ImageFacts
from kybern.api.helpers.pods.like_docker import ContainerRequest, HealthOptions, PodRequest, TmpfsOptions, Ulimit
from kybern.api.validation import validate
from master.admission.plugins.pod_security_standards import violations
from tests.unit.kybern.admin.compose.converted import complaints, converted, of_kind, service

DECLARING = ConvertOptions(images={"web": InspectedImage("shop", ImageFacts(("/db",), ((5432, "TCP"),)))})


def request_of(workload: dict[str, Any]) -> PodRequest:
    return like_docker.of_annotations(workload["spec"]["template"]["metadata"]["annotations"])


def test_absent_keys_have_dockers_defaults(tmp_path: Path) -> None:
    workload, container = service(tmp_path, "")
    pod = workload["spec"]["template"]["spec"]
    assert (container["imagePullPolicy"], pod["terminationGracePeriodSeconds"]) == ("IfNotPresent", 10)
    assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
    assert {"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"} in pod["securityContext"]["sysctls"]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("user: 'app:staff', group_add: [video, 7]", ContainerRequest(user="app", group="staff", groups=("video",))),
        ("healthcheck: {interval: 2s}", ContainerRequest(health=HealthOptions(interval=2))),
        ("healthcheck: {test: [NONE]}", ContainerRequest(health=HealthOptions(disabled=True))),
        ("ulimits: {nofile: {soft: 5, hard: '6'}}", ContainerRequest(ulimits={"nofile": Ulimit(5, 6)})),
        ("deploy: {resources: {limits: {pids: 9}}}", ContainerRequest(max_pids=9)),
        ("pids_limit: -1", ContainerRequest()),
        ("volumes: ['data:/a', 'data:/b:nocopy', /c, './new:/d']", ContainerRequest(fill=("/a", "/c"))),
        ("labels: {kybern.io/like-docker: x}", ContainerRequest()),
    ],
)
def test_what_a_container_asks_of_its_node(tmp_path: Path, text: str, expected: ContainerRequest) -> None:
    workload, _ = service(tmp_path, text)
    assert request_of(workload).containers == {"web": expected}
    assert violations(workload["spec"]["template"], "baseline") == []


@pytest.mark.parametrize("text", ["ulimits: {memlock: -1}", "ulimits: {rtprio: 99}", "devices: ['/dev/fuse:r']"])
def test_pod_security_sees_devices_and_high_ulimits(tmp_path: Path, text: str) -> None:
    workload, container = service(tmp_path, text)
    assert violations(workload["spec"]["template"], "baseline")
    capabilities = container.get("securityContext", {}).get("capabilities", {})
    assert capabilities.get("add") == capabilities.get("drop")


def test_the_api_refuses_a_request_that_is_not_valid(tmp_path: Path) -> None:
    workload, _ = service(tmp_path, "")
    workload["spec"]["template"]["metadata"]["annotations"][like_docker.ANNOTATION] = '{"devices": {"d": "x"}}'
    assert "$.devices" in complaints(workload)[0]


def test_each_tmpfs_has_its_own_options(tmp_path: Path) -> None:
    workload, _ = service(tmp_path, "tmpfs: ['/a/b:mode=700,uid=5,noexec,exec', /a-b]")
    assert list(request_of(workload).tmpfs.values()) == [TmpfsOptions(0o700, 5, 0, executable=True), TmpfsOptions()]


@pytest.mark.parametrize(
    "text",
    ["ulimits: {files: 1}", "ulimits: {nofile: {soft: 2, hard: 1}}", "tmpfs: '/a:mode=9'", "tmpfs: '/a:uid=me'",
     "devices: ['/dev/a:/dev/b:x']"],
)  # fmt: skip
def test_an_error_names_the_key(tmp_path: Path, text: str) -> None:
    with pytest.raises(ComposeError, match=f"services.web.{text.partition(':')[0]}"):
        service(tmp_path, text)


def test_secrets_are_found_by_name_and_by_value(tmp_path: Path) -> None:
    secret = "APP_KEY: sample-one, COPY: 'x sample-one', URL: 'redis://:pw@db', DB: 'Host=db;Password=x'"
    _, container = service(tmp_path, f"environment: {{{secret}, KEYCLOAK: 'http://a:80/', KEY_FILE: /k}}")
    assert [entry["name"] for entry in container["env"] if "value" in entry] == ["KEYCLOAK", "KEY_FILE"]


def test_an_images_volume_gets_a_claim_that_scaling_keeps(tmp_path: Path) -> None:
    claim = anonymous.claim_name("web", "/db")
    one, container = service(tmp_path, "", settings=DECLARING)
    assert (one["kind"], container["ports"][0]["containerPort"]) == ("StatefulSet", 5432)
    assert one["spec"]["template"]["spec"]["volumes"][0]["persistentVolumeClaim"] == {"claimName": claim}
    assert inspected.recorded([one]) == DECLARING.images
    two, _ = service(tmp_path, "scale: 2", settings=DECLARING)
    assert f"{two['spec']['volumeClaimTemplates'][0]['metadata']['name']}-web-0" == claim
    assert service(tmp_path, "tmpfs: /db/", settings=DECLARING)[0]["kind"] == "Deployment"
    assert service(tmp_path, "restart: 'no'", settings=DECLARING)[0]["kind"] == "Job"


def test_port_forward_finds_an_images_port_in_the_service(tmp_path: Path) -> None:
    result = converted(tmp_path, "services: {web: {image: shop, expose: [80]}}", DECLARING)
    assert [port["port"] for port in of_kind(result, "Service")["web"]["spec"]["ports"]] == [80, 5432]


def test_volumes_from_shares_anonymous_volumes_and_those_of_the_image(tmp_path: Path) -> None:
    text = "services: {web: {image: shop, volumes: [/a]}, copy: {image: tar, volumes_from: [web]}}"
    web, copy = (w.document["spec"]["template"]["spec"] for w in converted(tmp_path, text, DECLARING).workloads)
    assert web["volumes"] == copy["volumes"]
    assert len(copy["volumes"]) == 2


def test_services_that_share_a_network_share_a_pod(tmp_path: Path) -> None:
    result = converted(
        tmp_path,
        """
        services:
          ui: {image: ui, depends_on: [app]}
          app: {image: app, network_mode: 'service:vpn', tmpfs: '/t:uid=5', volumes: [/state],
                depends_on: {vpn: {condition: service_healthy}, db: {condition: service_started}}}
          vpn: {image: vpn, tmpfs: /t, ports: ['80:80']}
          db: {image: db}
        """,
    )
    order = [(w.document["metadata"]["name"], list(w.after)) for w in result.workloads]
    assert order == [("db", []), ("vpn", ["db"]), ("ui", ["vpn"])]
    shared = result.workloads[1].document
    request, containers = request_of(shared), shared["spec"]["template"]["spec"]["containers"]
    assert (shared["kind"], request.containers["app"].after) == ("StatefulSet", {"vpn": "ready"})
    assert [request.tmpfs[container["volumeMounts"][-1]["name"]].uid for container in containers] == [0, 5]


@pytest.mark.parametrize("text", ["scale: 2", "pid: host", "runtime: runsc", "userns_mode: private"])
def test_a_service_does_not_run_without_the_network_that_it_names(tmp_path: Path, text: str) -> None:
    file = f"services: {{vpn: {{image: v, {text}}}, app: {{image: a, network_mode: 'service:vpn'}}}}"
    assert "app" in converted(tmp_path, file).refused


def test_a_guest_brings_no_resolver_onto_the_nodes_network(tmp_path: Path) -> None:
    file = "services: {vpn: {image: v, network_mode: host}, app: {image: a, network_mode: 'service:vpn'}}"
    [workload] = converted(tmp_path, file).workloads
    assert DOCKER_DNS not in workload.document["spec"]["template"]["metadata"]["annotations"]


def test_a_pod_cannot_get_a_request_after_its_admission() -> None:
    old = {"metadata": {"name": "p", "namespace": "shop"}, "spec": {"containers": [{"name": "c", "image": "a"}]}}
    new = {**old, "metadata": {"name": "p", "namespace": "shop", "annotations": {like_docker.ANNOTATION: "{}"}}}
    assert any(like_docker.ANNOTATION in cause.field for cause in validate(resources.PODS, new, old))


@pytest.mark.parametrize(("volumes", "blocked"), [("[]", ["web"]), ("[/db]", [])])
def test_an_uninspected_service_does_not_start_without_its_kept_claim(tmp_path: Path, volumes, blocked) -> None:
    project = converted(tmp_path, f"services: {{web: {{image: shop, volumes: {volumes}}}}}")
    state = State("shop", {}, {anonymous.claim_name(label, "/db"): {} for label in ("web", "my-web")})
    assert [note.service for note in older_versions.unmounted_claims(project, state)] == blocked
