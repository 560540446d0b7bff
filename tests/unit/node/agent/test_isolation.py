"""What a pod or its image cannot make the agent do: set unsafe sysctls, run it as root, or hold up other pods."""

from __future__ import annotations

import asyncio
import os
import tracemalloc
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest

from kybern.api import resources
from kybern.api.records.compose import like_docker
from kybern.api.types import Pod
from node.agent.admission import MAX_CONTAINERS, forbidden_sysctl
from node.agent.containers import files
from node.agent.containers.env import expand
from node.agent.prober.worker import MAX_PARALLEL_PROBES, ProbeResult
from node.agent.state.model import MAX_GRACE_SECONDS, STOPPED_FOR_CHANGE, STOPPED_LABEL
from node.agent.staticpods.file_source import SOURCE, StaticPodSource
from node.runtime.interface import ContainerConfig, Sandbox
from tests.unit.node.agent.bench import Bench, container, pod, scenario

STATIC = "apiVersion: v1\nkind: Pod\nmetadata: {name: %s}\nspec: {containers: [{name: main, image: busybox:1}]}\n"


def sysctl(name: str) -> dict[str, Any]:
    return {"sysctls": [{"name": name, "value": "1"}]}


def waiting(node: Bench, name: str) -> str:
    return str(node.entry(name).get("state", {}).get("waiting", {}).get("message", ""))


@pytest.mark.parametrize(
    ("name", "spec", "admitted"),
    [
        ("net.ipv4.tcp_syncookies", {}, True),
        ("net/ipv4/tcp_syncookies", {}, True),
        ("net.core.somaxconn", {}, True),
        ("kernel.msgmax", {}, True),
        ("kernel.msgmni", {}, False),
        ("net.ipv4.ip_forward", {}, False),
        ("net.ipv4.tcp_syncookies", {"hostNetwork": True}, False),
        ("kernel.msgmax", {"hostIPC": True}, False),
    ],
)
def test_unsafe_sysctls_need_the_allow_list(tmp_path: Path, name: str, spec: Any, admitted: bool) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        document = pod("p", securityContext=sysctl(name), **spec)
        # Passing for a static pod does not skip admission.
        document["metadata"]["annotations"] = {SOURCE: "file"}
        node.client.put(resources.PODS, document)
        await node.until(lambda: node.status("p").get("phase") in ("Running", "Failed"))
        assert node.status("p").get("reason") == (None if admitted else "SysctlForbidden")
        if not (admitted or spec):
            assert node.status("p")["message"].endswith("see allowed_unsafe_sysctls in the cluster file or node.yaml")

    scenario(tmp_path, steps, allowed_unsafe_sysctls=["net.core.*", "kernel.msgmax"])


def test_a_pod_that_runs_with_an_unsafe_sysctl_keeps_running_and_restarting(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p", securityContext=sysctl("net.core.somaxconn"))
        await node.running("p")
        await node.stop()
        node.config.allowed_unsafe_sysctls.clear()
        node.start()
        await node.until(lambda: "SysctlNotAllowed" in node.reasons("p"))
        assert node.entry("p")["restartCount"] == 0
        node.runtime.finish((await node.containers("p"))[0].id, 1)
        await node.until(lambda: node.entry("p")["restartCount"] == 1 and node.entry("p")["ready"])

    scenario(tmp_path, steps, allowed_unsafe_sysctls=["net.*"])


@pytest.mark.parametrize(
    ("user", "context", "text"),
    [
        *((user, {}, "will run as root") for user in ("00", "+0", "-0", "000:1000")),
        ("4294967296", {}, "invalid user id"),
        ("\N{ARABIC-INDIC DIGIT ONE}", {}, "non-numeric user"),
        ("1000", {"runAsUser": 2**32}, "must be from 0 to"),
        ("1000", {"appArmorProfile": {"type": "Localhost", "localhostProfile": "unconfined"}}, "confines nothing"),
    ],
)
def test_root_and_unconfined_are_refused_in_every_spelling(tmp_path: Path, user: str, context: Any, text: str) -> None:
    async def steps(node: Bench) -> None:
        node.runtime.add_image("busybox:1", user)
        node.start()
        node.pod("p", securityContext={"runAsNonRoot": True, **context})
        await node.until(lambda: text in waiting(node, "p"))

    scenario(tmp_path, steps)


def test_variables_that_double_each_other_are_refused(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        env = [{"name": f"V{n + 1}", "value": f"$(V{n})$(V{n})"} for n in range(24)]
        node.pod("doubling", containers=[container(env=[{"name": "V0", "value": "x"}, *env])])
        node.pod("args", containers=[container(env=[{"name": "V", "value": "x" * 10**5}], args=["$(V)"] * 100)])
        data = {"metadata": {"name": "big", "namespace": "default"}, "data": {"k": "x" * 10**6}}
        node.client.put(resources.CONFIG_MAPS, data)
        sources = [{"prefix": f"P{n}", "configMapRef": {"name": "big"}} for n in range(10)]
        node.pod("from", containers=[container(envFrom=sources)])
        await node.until(lambda: all("exceed 6 MiB" in waiting(node, name) for name in ("doubling", "args", "from")))

    scenario(tmp_path, steps)


def test_unclosed_references_are_expanded_in_linear_time() -> None:
    assert expand("$(A)$$" + "$(" * 500_000, {"A": "a"}) == "a$" + "$(" * 500_000


def test_a_hosts_file_that_a_container_has_written_is_not_read_whole(tmp_path: Path) -> None:
    hosts = files.write_etc(tmp_path, hosts="ours\n", resolv="", hostname="p")["/etc/hosts"]
    hosts.write_bytes(b"ours\ncaf\xe9")
    os.truncate(hosts, 64 << 20)
    tracemalloc.start()
    try:
        files.write_etc(tmp_path, hosts="ours\n", resolv="", hostname="p")
        assert tracemalloc.get_traced_memory()[1] < 8 << 20
    finally:
        tracemalloc.stop()
    assert hosts.read_bytes() == b"ours\n"


def test_a_termination_message_is_read_only_from_a_regular_file(tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("secret")
    link, fifo = (files.message_path(tmp_path, "main", attempt) for attempt in (0, 1))
    link.parent.mkdir(parents=True)
    link.symlink_to(tmp_path / "secret")
    os.mkfifo(fifo)
    assert [files.read_message(tmp_path, "main", attempt) for attempt in (0, 1)] == ["", ""]


def test_starts_that_hang_do_not_keep_other_pods_from_starting(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        create = node.runtime.create_container

        async def hanging(sandbox: Sandbox, config: ContainerConfig) -> str:
            await asyncio.sleep(3600 if config.name != "main" else 0)
            return await create(sandbox, config)

        node.runtime.create_container = hanging  # type: ignore[method-assign]
        node.start()
        for number in range(4):
            node.pod(f"hangs{number}", containers=[container(f"c{n}") for n in range(20)])
        await asyncio.sleep(2)
        node.pod("other")
        await node.until(lambda: node.status("other").get("phase") == "Running", 60)
        await node.until(lambda: "SlowStart" in node.reasons("hangs0"), 60)

    scenario(tmp_path, steps)


def test_a_pod_runs_few_probes_at_once(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        running = peak = 0

        async def slow(*_: Any) -> ProbeResult:
            nonlocal running, peak
            running += 1
            peak = max(peak, running)
            await asyncio.sleep(1)
            running -= 1
            return ProbeResult(True)

        node.prober.probe = slow  # type: ignore[method-assign,assignment]
        node.start()
        probe = {"exec": {"command": ["true"]}, "periodSeconds": 1}
        node.pod("p", containers=[container(f"c{n}", readinessProbe=probe) for n in range(20)])
        await node.until(lambda: node.condition("p", "Ready").get("status") == "True")
        assert peak == MAX_PARALLEL_PROBES

    scenario(tmp_path, steps)


def test_a_pod_that_cannot_be_decoded_is_not_taken_for_deleted(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p")
        await node.running("p")
        await node.stop()
        await node.client.patch(resources.PODS, "p", {"spec": {"priority": "of a later version"}}, "default")
        node.start()
        await asyncio.sleep(70)
        assert await node.containers("p")

    scenario(tmp_path, steps)


def test_a_pod_with_too_many_containers_is_rejected(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p", containers=[container(f"c{n}") for n in range(MAX_CONTAINERS + 1)])
        await node.until(lambda: node.status("p").get("reason") == "TooManyContainers")

    scenario(tmp_path, steps)


def test_an_image_label_does_not_restart_a_finished_container(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        create = node.runtime.create_container

        async def inheriting(sandbox: Sandbox, config: ContainerConfig) -> str:
            return await create(sandbox, replace(config, labels={STOPPED_LABEL: STOPPED_FOR_CHANGE, **config.labels}))

        node.runtime.create_container = inheriting  # type: ignore[method-assign]
        node.start()
        node.pod("p", restartPolicy="Never")
        await node.running("p")
        node.runtime.finish((await node.containers("p"))[0].id)
        await node.until(lambda: node.status("p")["phase"] == "Succeeded")

    scenario(tmp_path, steps)


def test_the_runtime_gets_no_grace_period_that_overflows(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        periods: list[float] = []
        stop = node.runtime.stop_container

        async def noting(container_id: str, grace_seconds: float) -> None:
            periods.append(grace_seconds)
            await stop(container_id, 0)

        node.runtime.stop_container = noting  # type: ignore[method-assign]
        node.start()
        node.pod("p", terminationGracePeriodSeconds=2**63 - 1, activeDeadlineSeconds=5)
        await node.until(lambda: bool(periods))
        assert periods == [MAX_GRACE_SECONDS]

    scenario(tmp_path, steps)


def test_static_pods_outlast_a_bad_file_and_a_failing_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "good.yaml").write_text(STATIC % "good")
    (tmp_path / "deep.json").write_text("[" * 5000)
    (tmp_path / "number.yaml").write_text(STATIC.replace("spec: {", "spec: {priority: .inf, ") % "number")
    static = StaticPodSource(tmp_path, "n1")
    assert [static_pod.name for static_pod in static.read().values()] == ["good-n1"]

    def failing(*_: Any) -> None:
        raise OSError(5, "Input/output error")

    for method in ("open", "iterdir"):
        monkeypatch.setattr(Path, method, failing)
        assert [static_pod.name for static_pod in static.read().values()] == ["good-n1"]


def test_a_long_termination_message_keeps_its_end(tmp_path: Path) -> None:
    files.make_message_file(tmp_path, "main", 0).write_text("a" * 5000 + "the error")
    assert files.read_message(tmp_path, "main", 0) == "a" * 4087 + "the error"


@pytest.mark.parametrize(
    ("name", "spec", "admitted"),
    [
        ("net.core.somaxconn", {}, True),
        ("kernel.msgmni", {}, True),
        ("vm.overcommit_memory", {}, False),
        ("net.core.somaxconn", {"hostNetwork": True}, False),
    ],
)
def test_a_pod_of_compose_may_set_the_sysctls_that_are_confined_to_it(name, spec, admitted):
    document = pod("p", securityContext=sysctl(name), **spec)
    document["metadata"]["annotations"] = {like_docker.ANNOTATION: "{}"}
    assert (not forbidden_sysctl(msgspec.convert(document, Pod), ())) is admitted
