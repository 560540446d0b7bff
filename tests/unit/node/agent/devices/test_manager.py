"""Device plugins and the whole agent, on virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import pytest

from kybern import atomic_file
from kybern.api import resources
from node.agent.devices.allocation import ContainerEdits
from node.agent.devices.interface import PluginError
from node.agent.devices.manager import PLUGIN_TIMEOUT
from node.agent.nodestatus import machine_info
from node.runtime.interface import ContainerConfig
from tests.unit.node.agent.bench import Bench, container, scenario

GPU = "example.com/gpu"


class FakePlugin:
    """Tells a container its devices in the variable GPUS."""

    def __init__(self, ids: str, *, pre_start: bool = False) -> None:
        self.devices = dict.fromkeys(ids, True)
        self.advice: Sequence[str] = ()
        self.calls: list[tuple[str, str]] = []
        self.failing: set[str] = set()
        self.allocating = asyncio.Event()
        self.allocating.set()
        self._pre_start = pre_start
        self._changed = asyncio.Event()

    def set_health(self, device: str, *, healthy: bool) -> None:
        self.devices[device] = healthy
        self._changed.set()

    def die(self) -> None:
        self.failing = {"watch", "preferred", "allocate", "pre_start"}
        self._changed.set()

    def _enter(self, method: str, ids: Sequence[str] = ()) -> None:
        if method in self.failing:
            raise PluginError(f"{method} is broken")
        if method in ("allocate", "pre_start"):
            self.calls.append((method, "".join(ids)))

    async def watch(self) -> AsyncIterator[Mapping[str, bool]]:
        while True:
            self._changed.clear()
            self._enter("watch")
            yield dict(self.devices)
            await self._changed.wait()

    async def preferred(self, available: Sequence[str], included: Sequence[str], count: int) -> Sequence[str]:
        self._enter("preferred")
        await asyncio.sleep(0.1)
        return self.advice

    async def allocate(self, ids: Sequence[str]) -> ContainerEdits:
        self._enter("allocate", ids)
        await asyncio.sleep(0.1)
        await self.allocating.wait()
        return ContainerEdits(
            env={"GPUS": "".join(ids), "MODE": "plugin"},
            mounts=(("/opt/driver", "/driver", True), ("/opt/hosts", "/etc/hosts", True)),
            devices=tuple((f"/dev/gpu-{device}", f"/dev/{device}", "rw") for device in ids),
            annotations={"example.com/note": "x"},
            cdi_devices=(f"example.com/gpu={ids[0]}",),
            pre_start=self._pre_start,
        )

    async def pre_start(self, ids: Sequence[str]) -> None:
        self._enter("pre_start", ids)


def asking(count: int, name: str = "main", command: list[str] | None = None, **more: Any) -> dict[str, Any]:
    amounts = {GPU: str(count)}
    return container(name, command, resources={"limits": amounts, "requests": amounts}, **more)


def counts(node: Bench) -> tuple[str | None, str | None]:
    status = node.client.all(resources.NODES)[0]["status"]
    return status["capacity"].get(GPU), status["allocatable"].get(GPU)


async def plug(node: Bench, plugin: FakePlugin) -> FakePlugin:
    agent = node.agent or node.start()
    await agent.ready()
    agent.devices.register(GPU, plugin)
    await node.until(lambda: counts(node) == (str(len(plugin.devices)), str(sum(plugin.devices.values()))))
    return plugin


def container_id(node: Bench, pod: str, name: str = "main") -> str:
    return str(node.entry(pod, name)["containerID"].partition("//")[2])


def config(node: Bench, pod: str, name: str = "main") -> ContainerConfig:
    return node.runtime.config(container_id(node, pod, name))


def gpus(node: Bench, pod: str, name: str = "main") -> str:
    return dict(config(node, pod, name).env)["GPUS"]


def waiting(node: Bench, pod: str) -> str:
    return str(node.entry(pod).get("state", {}).get("waiting", {}).get("message", ""))


async def start(node: Bench, pod: str, count: int = 1, **spec: Any) -> str:
    node.pod(pod, containers=[asking(count)], **spec)
    await node.running(pod)
    return gpus(node, pod)


async def restart_agent(node: Bench) -> None:
    await node.stop()
    await node.start().ready()


async def runs_again(node: Bench, pod: str) -> None:
    await node.until(lambda: node.entry(pod)["restartCount"] > 0 and "running" in node.entry(pod)["state"], 120)


def test_a_container_gets_what_the_plugin_answers_and_its_own_settings_win(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        await plug(node, FakePlugin("abc"))
        main = asking(2, command=["serve", "$(GPUS)"], env=[{"name": "MODE", "value": "pod"}])
        node.pod("web", containers=[main, container("plain")])
        await node.running("web")
        given = config(node, "web")
        assert given.command == ("serve", "ab")
        assert [value for name, value in given.env if name == "MODE"] == ["pod"]
        assert [(str(d.host_path), d.cgroup_permissions) for d in given.devices] == [
            ("/dev/gpu-a", "rw"),
            ("/dev/gpu-b", "rw"),
        ]
        assert [m.container_path for m in given.mounts if m.host_path.is_relative_to("/opt")] == ["/driver"]
        assert (given.cdi_devices, given.annotations) == (("example.com/gpu=a",), {"example.com/note": "x"})
        assert not config(node, "web", "plain").devices

    scenario(tmp_path, steps)


def test_pods_that_arrive_together_get_different_devices_whatever_the_plugin_prefers(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        plugin = await plug(node, FakePlugin("abc"))
        plugin.advice = ["unknown", "c"]
        for name in "wxyz":
            node.pod(name, containers=[asking(1)])
        await node.running(*"wxy")
        assert [gpus(node, name) for name in "wxy"] == ["c", "a", "b"]
        await node.until(lambda: node.status("z").get("reason") == f"OutOf{GPU}")

    scenario(tmp_path, steps)


def test_an_unhealthy_device_counts_as_capacity_and_is_not_allocated(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        plugin = await plug(node, FakePlugin("ab"))
        plugin.failing = {"preferred"}
        plugin.set_health("a", healthy=False)
        await node.until(lambda: counts(node) == ("2", "1"), 2)
        assert await start(node, "web") == "b"
        plugin.set_health("b", healthy=False)
        await node.until(lambda: counts(node) == ("2", "0"), 2)
        assert len(await node.containers("web")) == 1

    scenario(tmp_path, steps)


def test_containers_reuse_the_devices_of_init_containers_but_not_of_sidecars(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        await plug(node, FakePlugin("abcde"))
        init = [asking(2, "one", ["true"]), asking(1, "sidecar", restartPolicy="Always"), asking(2, "two", ["true"])]
        node.pod("web", initContainers=init, containers=[asking(1), asking(2, "second")])
        await node.running("web")
        names = ("one", "sidecar", "two", "main", "second")
        assert [gpus(node, "web", name) for name in names] == ["ab", "a", "bc", "b", "cd"]
        assert await start(node, "other") == "e"

    scenario(tmp_path, steps)


def test_a_failed_allocate_rejects_the_pod_and_frees_the_device(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        plugin = await plug(node, FakePlugin("a"))
        plugin.failing = {"allocate"}
        node.pod("web", containers=[asking(1)])
        await node.until(lambda: node.status("web").get("phase") == "Failed")
        assert node.status("web")["reason"] == "UnexpectedAdmissionError"
        assert "allocate is broken" in node.status("web")["message"]
        plugin.failing = set()
        assert await start(node, "next") == "a"

    scenario(tmp_path, steps)


def test_a_plugin_that_hangs_delays_no_other_pod(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        plugin = await plug(node, FakePlugin("a"))
        plugin.allocating.clear()
        node.pod("stuck", containers=[asking(1)])
        await node.until(lambda: bool(plugin.calls))
        node.pod("plain")
        await node.running("plain")
        assert not await node.containers("stuck")

    scenario(tmp_path, steps)


def test_the_device_of_a_completed_pod_is_free(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        await plug(node, FakePlugin("a"))
        node.pod("job", containers=[asking(1, command=["true"])], restartPolicy="Never")
        await node.until(lambda: node.status("job").get("phase") == "Succeeded")
        assert await start(node, "next") == "a"

    scenario(tmp_path, steps)


def test_a_pod_waits_for_the_device_of_a_force_deleted_pod_that_still_runs(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        await plug(node, FakePlugin("a"))
        node.pod("old", containers=[asking(1, command=["sh", "-c", "trap '' TERM; httpd"])])
        await node.running("old")
        await node.client.delete(resources.PODS, "old", "default", grace_seconds=0)
        node.pod("new", containers=[asking(1)])
        await node.until(lambda: "a pod that is ending" in waiting(node, "new"))
        assert [c.pod.name for c in await node.containers()] == ["old"]
        await node.running("new")
        assert [c.pod.name for c in await node.containers()] == ["new"]

    scenario(tmp_path, steps)


def test_pre_start_comes_before_every_start_and_its_failure_holds_the_container(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        plugin = await plug(node, FakePlugin("a", pre_start=True))
        plugin.failing = {"pre_start"}
        node.pod("web", containers=[asking(1)])
        await node.until(lambda: "pre_start is broken" in waiting(node, "web"))
        plugin.failing = set()
        await node.running("web")
        node.runtime.finish(container_id(node, "web"), 1)
        await runs_again(node, "web")
        assert plugin.calls == [("allocate", "a"), ("pre_start", "a"), ("pre_start", "a")]

    scenario(tmp_path, steps)


def test_a_plugin_that_dies_takes_allocatable_at_once_and_capacity_later(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        plugin = await plug(node, FakePlugin("ab"))
        assert await start(node, "web") == "a"
        plugin.die()
        await node.until(lambda: counts(node) == ("2", "0"), 2)
        assert await node.until(lambda: counts(node) == ("0", "0"), 2 * PLUGIN_TIMEOUT) > PLUGIN_TIMEOUT - 2
        await asyncio.sleep(PLUGIN_TIMEOUT + 1)
        node.runtime.finish(container_id(node, "web"), 1)
        await runs_again(node, "web")
        assert gpus(node, "web") == "a"
        await node.client.delete(resources.PODS, "web", "default", grace_seconds=0)
        await asyncio.sleep(PLUGIN_TIMEOUT + 1)
        assert node.agent is not None
        assert node.agent.devices.counts() == {}

    scenario(tmp_path, steps)


def test_a_broken_stream_is_opened_again_and_a_replaced_plugin_no_longer_counts(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        old = await plug(node, FakePlugin("a"))
        old.die()
        await node.until(lambda: counts(node) == ("1", "0"))
        old.failing = set()
        await node.until(lambda: counts(node) == ("1", "1"))
        assert await start(node, "web") == "a"
        await plug(node, FakePlugin("ab"))
        old.die()
        assert await start(node, "second") == "b"
        assert counts(node) == ("2", "2")

    scenario(tmp_path, steps)


def test_allocations_survive_a_restart_of_the_agent_and_new_pods_wait_for_the_plugin(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        await plug(node, FakePlugin("ab"))
        assert await start(node, "web") == "a"
        await node.stop()
        # No running container's label tells of the device now.
        node.runtime.finish(container_id(node, "web"), 1)
        node.pod("new", containers=[asking(1)])
        await restart_agent(node)
        await runs_again(node, "web")
        await asyncio.sleep(10)
        assert counts(node) == ("0", "0")
        plugin = await plug(node, FakePlugin("ab"))
        await node.running("new")
        assert (gpus(node, "web"), gpus(node, "new"), plugin.calls) == ("a", "b", [("allocate", "b")])

    scenario(tmp_path, steps)


def test_running_containers_keep_their_devices_when_the_checkpoint_is_damaged(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        await plug(node, FakePlugin("ab"))
        assert await start(node, "web") == "a"
        (tmp_path / "devices.json").write_text('{"allocations": [')
        await restart_agent(node)
        await plug(node, FakePlugin("abc"))
        assert await start(node, "new") == "b"
        node.runtime.finish(container_id(node, "web"), 1)
        await runs_again(node, "web")
        assert gpus(node, "web") == "a"

    scenario(tmp_path, steps)


def test_after_a_reboot_a_pod_waits_for_its_plugin_however_long(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def steps(node: Bench) -> None:
        await plug(node, FakePlugin("a"))
        await start(node, "web")
        await node.stop()
        node.runtime.restore(kill=True)
        monkeypatch.setattr(machine_info, "boot_id", lambda: "another")
        await restart_agent(node)
        await asyncio.sleep(2 * PLUGIN_TIMEOUT + 60)
        assert f"the device plugin for {GPU} is not registered" in waiting(node, "web")
        await plug(node, FakePlugin("z"))
        await runs_again(node, "web")
        assert gpus(node, "web") == "z"

    scenario(tmp_path, steps)


def test_no_container_starts_before_its_allocation_is_on_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write = atomic_file.write

    def full(path: Path, data: bytes, **options: Any) -> None:
        if path.name == "devices.json":
            raise OSError("No space left on device")
        write(path, data, **options)

    async def steps(node: Bench) -> None:
        await plug(node, FakePlugin("a"))
        with monkeypatch.context() as patch:
            patch.setattr(atomic_file, "write", full)
            node.pod("web", containers=[asking(1)])
            await node.until(lambda: "No space left" in waiting(node, "web"))
        await node.running("web")

    scenario(tmp_path, steps)
