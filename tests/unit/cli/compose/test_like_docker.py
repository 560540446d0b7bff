"""`restart`, `sysctls` and `host-gateway` mean what they mean to Docker."""

import pytest

from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.notes import Weight
from kybern.api.records.compose import docker_extras
from kybern.api.records.compose.docker_extras import ContainerExtras
from kybern.api.records.compose.docker_network import HOST_GATEWAY_SERVICE
from kybern.api.records.compose.finished_pods import MAX_RESTARTS, RESTART
from tests.unit.cli.compose.converted import converted, notes, of_kind, service, texts

HOME = "{image: a, network_mode: host}"


def annotations(result):
    return of_kind(result, "Deployment")["web"]["spec"]["template"]["metadata"]["annotations"]


@pytest.mark.parametrize(
    ("keys", "policy", "limit"),
    [
        ("", "no", None),
        ("depends_on: [db]", "no", None),
        ("expose: [80]", "on-failure", None),
        ("expose: [80], restart: 'no'", "no", None),
        ("expose: [80], restart: 'on-failure:3'", "on-failure", "3"),
        ("expose: [80], restart: always", None, None),
    ],
)
def test_a_written_restart_is_obeyed_and_only_a_server_is_restarted_without_one(tmp_path, keys, policy, limit):
    result = converted(tmp_path, f"services: {{db: {{image: a, restart: always}}, web: {{image: a, {keys}}}}}")
    assert (annotations(result).get(RESTART), annotations(result).get(MAX_RESTARTS)) == (policy, limit)
    assert notes(result) == []


def test_only_a_sysctl_of_the_whole_host_stops_the_apply(tmp_path):
    text = "services: {web: {image: a, sysctls: {%s: 1}}}"
    assert notes(converted(tmp_path, text % "net.core.somaxconn")) == []
    (blocker,) = texts(converted(tmp_path, text % "vm.overcommit_memory"), Weight.BLOCKS)
    assert "vm.overcommit_memory" in blocker


@pytest.mark.parametrize(
    ("others", "target", "is_noted"),
    [("", None, False), (f"my_home: {HOME}", "my-home", False), (f"a: {HOME}, b: {HOME}", "a", True)],
)
def test_the_host_gateway_leads_to_the_service_on_the_hosts_network(tmp_path, others, target, is_noted):
    web = "web: {image: a, extra_hosts: ['host.docker.internal:host-gateway']}"
    result = converted(tmp_path, f"services: {{{web}, {others}}}")
    assert annotations(result).get(HOST_GATEWAY_SERVICE) == target
    assert any("host-gateway" in note for note in notes(result)) is is_noted


def test_services_that_share_a_network_keep_their_own_processors_groups_and_shared_memory(tmp_path) -> None:
    text = """services:
      a: {image: a, group_add: [7], cpuset: "0-1", domainname: example.org}
      b: {image: b, group_add: [8], network_mode: "service:a"}"""
    (workload,) = converted(tmp_path, text).workloads
    template = workload.document["spec"]["template"]
    extras = docker_extras.of_annotations(template["metadata"]["annotations"])
    assert extras.containers == {"a": ContainerExtras("0-1", (8,)), "b": ContainerExtras("", (7,))}
    assert extras.domainname == "example.org"
    mounts = [[mount["mountPath"] for mount in each.get("volumeMounts", ())] for each in template["spec"]["containers"]]
    assert mounts == [["/dev/shm"], ["/dev/shm"]]


def test_only_a_service_that_has_had_an_fs_group_keeps_it(tmp_path) -> None:
    workload, _ = service(tmp_path, "user: '1000'")
    context = workload["spec"]["template"]["spec"]["securityContext"]
    assert "fsGroup" not in context
    context["fsGroup"] = 1000
    later, _ = service(
        tmp_path, "user: '1000'", settings=ConvertOptions(last_manifests={("Deployment", "web"): workload})
    )
    assert later["spec"]["template"]["spec"]["securityContext"]["fsGroup"] == 1000
