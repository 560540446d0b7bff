"""The cluster file's labels, taints, max_pods and allowed_unsafe_sysctls: their forms, and their way into node.yaml."""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path
from typing import Literal

import pytest
import yaml

from cli.cluster.fleet import up
from cli.cluster.fleet.planning import inventory, node_fields
from cli.cluster.fleet.planning.inventory import Host
from cli.cluster.fleet.planning.plan import Action, Machine, Step
from cli.cluster.fleet.upkeep import config_files
from cli.cluster.host.calls import Invitation
from kybern import struct
from kybern.api.records.nodes.descriptions import Description, Fields
from kybern.errors import UserError
from tests.manual import block_with
from tests.unit.cli.cluster.fleet.machines import bare, member


def of_host(text: str) -> str:
    return "hosts:\n  m4:\n    ssh: h4\n" + "".join(f"    {line}\n" for line in text.splitlines())


def fields(text: str, name: str = "m4") -> Fields:
    return inventory.description_of(inventory.parse(text.encode())).of(name)


def test_the_example_of_the_manual_adds_the_fields_of_a_host_to_those_for_all() -> None:
    text, region = block_with("docs/cluster.md", "max_pods"), {"topology.kubernetes.io/region": "fsn"}
    own = {"node-role.kubernetes.io/database": "true", "disk": "ssd"}
    assert fields(text, "n1") == Fields(region | own, ["dedicated=db:NoSchedule"], 30, ["net.core.somaxconn"])
    assert fields(text, "m1") == Fields(region, [], None, ["net.core.somaxconn"])


def test_a_host_wins_over_the_fields_for_all() -> None:
    common = "labels: {a: x}\ntaints: [a=x:NoSchedule, a=x:NoExecute]\nmax_pods: 50\n"
    own = of_host("labels: {a: y}\ntaints: [a=y:NoSchedule]\nmax_pods: 200")
    assert fields(common + own) == Fields({"a": "y"}, ["a=y:NoSchedule", "a=x:NoExecute"], 200)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (
            "labels: {a: true, b: 1.10, c: no, d: 007, e: 2027-01-08, 5: 1_0}",
            Fields({"a": "true", "b": "1.10", "c": "no", "d": "007", "e": "2027-01-08", "5": "1_0"}),
        ),
        ("labels:\n  a:\n  b: ''\n  c: 'null'", Fields({"a": "", "b": "", "c": "null"})),
        ("labels: [disk=ssd, gpu]", Fields({"disk": "ssd", "gpu": ""})),
        ("labels: {<<: {a: 1}, b: 2}", Fields({"a": "1", "b": "2"})),
        ("taints:\n- a=true:NoExecute\n- b:NoSchedule", Fields(taints=["a=true:NoExecute", "b:NoSchedule"])),
        ("taints: [{key: gpu, value: true, effect: NoSchedule}]", Fields(taints=["gpu=true:NoSchedule"])),
        ("labels:\ntaints:\nmax_pods:\nallowed_unsafe_sysctls:", Fields()),
    ],
)
def test_values_are_read_as_they_were_typed_and_saving_keeps_them(text: str, expected: Fields, tmp_path: Path) -> None:
    assert fields(text) == fields(of_host(text)) == expected
    file, typed = tmp_path / "cluster.yaml", f"# Ours.\n{text}\n{of_host(text)}".replace("\n", "\r\n")
    file.write_bytes(typed.encode("utf-16"))
    inventory.save(file, struct.replace(inventory.parse(file.read_bytes()), id="abc", revision=2))
    assert file.read_bytes().decode("utf-16").startswith(typed)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("labels: disk=ssd", "labels: must be a mapping"),
        ("labels: {disk: [ssd]}", "labels: must be a mapping"),
        ("labels: [a=1, a=2]", "labels: a key is given twice"),
        ("labels: {disk: very fast}", "labels: disk=very fast: a valid label must"),
        ("labels: {a/b/c: d}", "labels: a/b/c=d: a "),
        ("labels: {kubernetes.io/hostname: a}", "labels: kubernetes.io/hostname=a: the cluster manages"),
        ("taints: a=b:NoSchedule", "taints: must be a list of KEY=VALUE:EFFECT"),
        ("taints:\n- a=b: NoSchedule", "taints: must be a list of KEY=VALUE:EFFECT without spaces"),
        ("taints: [a=b]", "taints: a=b: write KEY=VALUE:EFFECT or KEY:EFFECT"),
        ("taints: [a=b:NoSchedule-]", "taints: a=b:NoSchedule-: write KEY=VALUE:EFFECT"),
        ("taints: [{key: a}]", "taints: a:: write KEY=VALUE:EFFECT"),
        ("taints: [NoSchedule]", "taints: NoSchedule: name part must be non-empty"),
        ("taints: [a=b:NoSchedule, a=c:NoSchedule]", "taints: a=c:NoSchedule: an earlier taint"),
        ("taints: [node.kubernetes.io/out-of-service:NoExecute]", "taints: node.kubernetes.io/out-of-service:NoE"),
        ("max_pods: 0", "max_pods: 0 must be from 1"),
        ("max_pods: true", "max_pods: True must be a whole number"),
        ("allowed_unsafe_sysctls: net.*", "allowed_unsafe_sysctls: must be a list"),
        ("allowed_unsafe_sysctls: [vm.swappiness]", "allowed_unsafe_sysctls: 'vm.swappiness' is not confined"),
    ],
)
def test_a_bad_value_is_refused_with_its_field_and_the_rule(text: str, problem: str) -> None:
    for file, at in ((text, ""), (of_host(text), "hosts.m4.")):
        with pytest.raises(UserError, match=f"^{re.escape(at + problem)}"):
            inventory.parse(file.encode())


def node_yaml(present: str, text: str, earlier: Fields | None = None) -> object:
    """The new node.yaml, or None if the agent is left alone."""
    machine = Machine(
        "m4", Host("h4", "node"), replace(member(4), files={"node.yaml": f"name: m4\n{present}".encode()})
    )
    wanted = inventory.parse(of_host(text).encode())
    change = config_files.change_for(machine, wanted, (), [Description(earlier or Fields())])
    return yaml.safe_load(change.files["node.yaml"]) if change.restarts else None


def test_node_yaml_gets_and_loses_only_what_the_cluster_file_has_set() -> None:
    by_hand, ours = "max_pods: 50\nallowed_unsafe_sysctls: [kernel.sem]", Fields({}, [], 30, ["net.*"])
    text, after = (
        "max_pods: 30\nallowed_unsafe_sysctls: [net.*]",
        "max_pods: 30\nallowed_unsafe_sysctls: [kernel.sem, net.*]",
    )
    assert node_yaml(by_hand, text) == {"name": "m4", **yaml.safe_load(after)}
    assert node_yaml(after, text, ours) is None
    assert node_yaml(after, "", ours) == {"name": "m4", "allowed_unsafe_sysctls": ["kernel.sem"]}
    assert node_yaml(by_hand, "", ours) is None


def test_labels_restart_no_agent_unless_its_node_yaml_would_set_them_back() -> None:
    assert node_yaml("labels: {rack: a}", "labels: {disk: ssd}\ntaints: [a:NoSchedule]") is None
    assert node_yaml("labels: {rack: a, disk: hdd}", "labels: {disk: ssd}") == {"name": "m4", "labels": {"rack": "a"}}


@pytest.mark.parametrize(("role", "action"), [("node", Action.JOIN_NODE), ("master", Action.JOIN_MASTER)])
def test_a_machine_joins_with_max_pods_and_its_sysctls(role: Literal["node", "master"], action: Action) -> None:
    wanted = inventory.parse(of_host("max_pods: 30\nallowed_unsafe_sysctls: [net.*]").encode())
    step = Step(action, Machine("m4", Host("h4", role), bare(4)), "10.0.0.4")
    script = up.script(step, wanted, invitation=Invitation("10.0.0.1", "sha256:0", "t"))
    assert script.endswith(" --max-pods=30 '--sysctl=net.*'")


@pytest.mark.parametrize("name", node_fields.NAMES)
def test_a_field_of_the_nodes_below_settings_is_sent_to_its_place(name: str) -> None:
    with pytest.raises(UserError, match=f"settings: {name} is not a cluster setting") as raised:
        inventory.parse(f"settings: {{{name}: 30}}\n{of_host('')}".encode())
    assert raised.value.hint == "write it at the top level of the cluster file, or under a host"
