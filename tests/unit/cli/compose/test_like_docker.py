"""`restart`, `sysctls` and `host-gateway` mean what they mean to Docker."""

import pytest

from cli.compose.notes import Weight
from kybern.api.records.compose.docker_network import HOST_GATEWAY_SERVICE
from kybern.api.records.compose.finished_pods import MAX_RESTARTS, RESTART
from tests.unit.cli.compose.converted import converted, notes, of_kind, texts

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
