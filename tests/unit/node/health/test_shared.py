"""The findings that name a container which takes too much, on files like those of the kernel."""

from __future__ import annotations

import os
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import msgspec
import pytest

from kybern.api.types import Node, Pod
from kybern.config.rules.thresholds import MEMORY, Threshold
from master.explain.kinds.nodes import node_health
from node.agent.eviction.manager import PodUsage, node_message
from node.health import growth, shared
from node.runtime.interface import Container, ContainerState, PodIdentity
from node.runtime.stats import shared as kernel

NOW = datetime(2026, 1, 1, tzinfo=UTC)
MIB = 1 << 20


def container(name: str, **fields) -> Container:
    return replace(
        Container(name, "", PodIdentity("shop", name, name), name, 0, ContainerState.RUNNING, "", "", NOW), **fields
    )


def pod(limits=None, **status) -> Pod:
    spec = {"containers": [{"name": "side"}, {"name": "app", "resources": {"limits": limits or {}}}]}
    return msgspec.convert({"metadata": {"name": "app", "namespace": "shop"}, "spec": spec, "status": status}, Pod)


def write(root: Path, files: dict[str, object]) -> None:
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"{content}\n")


def named(findings) -> list[str]:
    return [finding.object.name for finding in findings if finding.object]


@pytest.mark.parametrize(
    ("count", "limit", "refused", "names"),
    [(2700, 3000, 0, ["app"]), (2000, 3000, 5, []), (9000, "max", 0, []), (1, 1, 0, []), (20, 20, 1, ["app"])],
)
def test_a_container_at_its_process_limit_is_named(tmp_path, count, limit, refused, names):
    write(tmp_path, {"pids.current": count, "pids.max": limit, "pids.events": f"max {refused}"})
    groups = [(container("gone"), str(tmp_path / "gone")), (container("app"), str(tmp_path))]
    assert named(shared.at_process_limits(groups)) == names


@pytest.mark.parametrize(("limits", "minutes", "names"), [({}, 1, ["app"]), ({}, 11, []), ({"memory": "1Gi"}, 1, [])])
def test_an_oom_kill_without_a_limit_is_named_for_a_while(limits, minutes, names):
    killed = container("app", reason="OOMKilled", finished_at=NOW - timedelta(minutes=minutes))
    assert named(shared.ended_for_memory(pod(limits), [killed], NOW)) == names


def test_an_eviction_for_memory_names_the_largest_container():
    message = node_message(PodUsage(pod(), {"side": 9 * MIB, "app": 300 * MIB}, {}), Threshold(MEMORY, "100Mi"), 0)
    condition = {"type": "DisruptionTarget", "status": "True", "lastTransitionTime": NOW.isoformat()}
    evicted = pod(reason="Evicted", message=message, conditions=[condition])
    (finding,) = shared.ended_for_memory(evicted, [], NOW)
    assert finding.cause.startswith("Container app used 300 MiB")
    assert not list(shared.ended_for_memory(evicted, [], NOW + timedelta(hours=1)))


@pytest.mark.parametrize(("ages", "names"), [((5, 30), ["app"]), ((5, 3600), []), ((100, 110), [])])
def test_a_log_flood_is_two_rotations_in_a_minute(tmp_path, ages, names):
    for number, age in enumerate(ages, start=1):
        (part := tmp_path / f"0.log.{number}").touch()
        os.truncate(part, 10 * MIB)
        os.utime(part, (0, NOW.timestamp() - age))
    os.utime(tmp_path, (0, NOW.timestamp() - ages[0]))
    assert named(shared.log_floods([container("app", log_path=tmp_path / "0.log")], NOW)) == names


def test_only_a_heavy_writer_is_blamed_for_a_busy_disk():
    containers, before = [container(name) for name in ("db", "app", "new")], {"db": 900 * MIB, "app": 0}
    for written, names in ((100, ["app"]), (5, [])):
        after = {"db": 901 * MIB, "app": written * MIB, "new": 999 * MIB}
        assert named(shared.heaviest_writer(containers, before, after, 10)) == names


@pytest.mark.parametrize(("used", "held", "names"), [(30, 20, ["app"]), (30, 2, []), (20, 20, [])])
def test_the_holder_of_the_last_terminals_is_named(tmp_path, used, held, names):
    write(tmp_path / "sys/kernel/pty", {"max": 40, "reserve": 10, "nr": used})
    write(tmp_path, {"cgroup.procs": "7\n8"})
    (tmp_path / "7/fd").mkdir(parents=True)
    for number in range(30):
        (tmp_path / f"7/fd/{number}").symlink_to("/dev/pts/ptmx" if number < held else "/dev/null")
    assert named(shared.table_holders([(container("app"), str(tmp_path))], tmp_path)) == names


def test_inotify_instances_and_watches_are_counted(tmp_path):
    write(tmp_path, {"cgroup.procs": 7, "7/fd/x": "", "7/fdinfo/3": "pos: 0\ninotify wd:2\ninotify wd:1"})
    (tmp_path / "7/fd/3").symlink_to("anon_inode:inotify")
    assert [kernel.held(table, str(tmp_path), tmp_path) for table in (kernel.INSTANCES, kernel.WATCHES)] == [1, 2]


@pytest.mark.parametrize(
    ("count", "address", "names"), [(95, "10.1.0.2", ["app"]), (95, "10.1.0.3", []), (9, "10.1.0.2", [])]
)
def test_the_pod_that_fills_conntrack_is_named(tmp_path, count, address, names):
    write(tmp_path / "sys/net/netfilter", {"nf_conntrack_count": count, "nf_conntrack_max": 100})
    lines = [f"ipv4 2 udp 17 9 src=10.1.0.{host} dst=192.0.2.1 src=192.0.2.1" for host in "222222223"]
    write(tmp_path, {"net/nf_conntrack": "\n".join(lines)})
    assert named(shared.connection_holders([pod(podIP=address)], tmp_path)) == names


def test_no_finding_claims_an_eviction_that_is_switched_off(tmp_path):
    conditions = [{"type": kind, "status": "True"} for kind in ("Ready", "PIDPressure")]
    node = msgspec.convert({"metadata": {"name": "n1"}, "status": {"conditions": conditions}}, Node)
    findings = [*node_health(node, NOW).findings, *growth.findings_of(tmp_path, [], 0, MIB, MIB, evicts=False)]
    assert ["evicts" in finding.cause for finding in findings] == [False, False]
