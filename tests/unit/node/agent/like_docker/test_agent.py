"""An agent runs containers as Docker does if their pod asks for it, and only then."""

from __future__ import annotations

import asyncio
import json
import os
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest

from kybern.api import resources
from kybern.api.records.compose import docker_extras, image_facts, like_docker
from kybern.api.records.compose.docker_network import REPLACING_SINCE
from node.agent.like_docker import emulation, init, sandbox
from node.agent.nodestatus import machine_info
from node.agent.pod import draining
from node.runtime.interface import ContainerConfig, ContainerState, Device, Mount, ProcessLimits
from tests.unit.node.agent.bench import Bench, container, pod, scenario

CONFIG = {
    "Volumes": {"/srv/": {}},
    "ExposedPorts": {"80/tcp": {}, "53/udp": {}, "99999": {}},
    "Healthcheck": {"Test": ["CMD-SHELL", "check"], "Interval": 120 * 10**9},
}
MOUNT = [{"name": "v", "mountPath": "/srv"}]
MEMLOCK = {"ulimits": {"memlock": {"soft": -1, "hard": -1}}}


def start(node: Bench, config: dict[str, Any] = CONFIG) -> None:
    root = node.config.data_dir / "image"
    for folder in ("etc", "srv"):
        (root / folder).mkdir(parents=True)
    (root / "etc/passwd").write_text("toor:x:0:0::/:\napp:x:999:998::/:\nhuge:x:4294967296:1::/:\n")
    (root / "etc/group").write_text("video:x:44:\nstaff:x:50:\n")
    (root / "srv/app.conf").write_text("setting")
    (root / "outside").symlink_to(node.config.data_dir)
    (root / "above").symlink_to("../..")
    image = node.runtime.add_image("busybox:1")
    node.runtime.image_configs[image.id], node.runtime.image_roots[image.id] = config, root
    node.start()


def ask(
    node: Bench,
    request: dict[str, Any],
    *containers: dict[str, Any],
    of_pod: Any = None,
    extras: Any = None,
    **spec: Any,
) -> None:
    document = pod("p", *containers, **spec)
    text = json.dumps({"containers": {"main": request}, **(of_pod or {})})
    document["metadata"]["annotations"] = {like_docker.ANNOTATION: text}
    if extras:
        document["metadata"]["annotations"][docker_extras.ANNOTATION] = json.dumps(extras)
    node.client.put(resources.PODS, document)


async def config_of(node: Bench) -> ContainerConfig:
    await node.running("p")
    [running] = await node.containers("p")
    return node.runtime.config(running.id)


async def folder_at(node: Bench, path: str) -> Path:
    return next(mount.host_path for mount in (await config_of(node)).mounts if mount.container_path == path)


async def waiting(node: Bench) -> dict[str, str]:
    await node.until(lambda: "message" in node.entry("p").get("state", {}).get("waiting", {}))
    assert not await node.containers("p", running=False)
    return dict(node.entry("p")["state"]["waiting"])


def test_the_image_of_an_ordinary_pod_is_not_read(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        start(node)
        node.pod("p", containers=[container(volumeMounts=MOUNT)], volumes=[{"name": "v", "emptyDir": {}}])
        assert not list((await folder_at(node, "/srv")).iterdir())
        assert not node.prober.asked
        assert not {"image_config", "image_files"} & {method for method, _ in node.runtime.calls}
        assert like_docker.FEATURE in node.node().status.declared_features

    scenario(tmp_path, steps)


def test_an_unmounted_image_volume_is_filled_outlives_a_crash_and_is_reported(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        start(node)
        ask(node, {})
        folder = await folder_at(node, "/srv")
        (folder / "app.conf").rename(folder / "row")
        node.runtime.finish((await node.containers("p"))[0].id, 1)
        await node.until(lambda: node.entry("p")["restartCount"] == 1 and node.entry("p")["ready"])
        assert [file.name for file in (await folder_at(node, "/srv")).iterdir()] == ["row"]
        assert "VolumeNotKept" in node.reasons("p")

    scenario(tmp_path, steps)


@pytest.mark.parametrize(
    ("kind", "path", "files"),
    [("emptyDir", "/srv", ["app.conf"]), ("hostPath", "/srv", []), ("emptyDir", "/outside", []),
     ("emptyDir", "/above/srv", ["app.conf"])],
)  # fmt: skip
def test_only_the_pods_own_volumes_are_filled_and_only_from_the_image(tmp_path: Path, kind, path, files) -> None:
    async def steps(node: Bench) -> None:
        start(node, {})
        volume = {"name": "v", kind: {"path": str(tmp_path / "host")} if kind == "hostPath" else {}}
        ask(node, {"fill": [path]}, container(volumeMounts=[{"name": "v", "mountPath": path}]), volumes=[volume])
        assert [file.name for file in (await folder_at(node, path)).iterdir()] == files
        await asyncio.sleep(2)
        assert ("UnlikeDocker" in node.reasons("p")) == (kind == "hostPath")

    scenario(tmp_path, steps)


@pytest.mark.parametrize(
    ("files", "left"), [([], []), (["lost+found/#12"], ["lost+found"]), (["row"], ["lost+found", "row"])]
)
def test_a_new_disk_is_empty_also_where_nothing_is_filled(tmp_path: Path, files, left) -> None:
    async def steps(node: Bench) -> None:
        start(node, {})
        mounts = [{"name": "v", "mountPath": "/db"}]
        ask(node, {}, container(volumeMounts=mounts), volumes=[{"name": "v", "emptyDir": {}}])
        folder = await folder_at(node, "/db")
        (folder / "lost+found").mkdir()
        for name in files:
            (folder / name).touch()
        node.runtime.finish((await node.containers("p"))[0].id, 1)
        await node.until(lambda: node.entry("p")["restartCount"] == 1 and node.entry("p")["ready"])
        assert sorted(file.name for file in folder.iterdir()) == left

    scenario(tmp_path, steps)


def test_the_images_healthcheck_decides_readiness_also_after_the_agents_restart(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        start(node)
        node.prober.bad.add("main")
        ask(node, {})
        await node.running("p")
        await node.stop()
        node.start()
        await asyncio.sleep(10)
        assert not node.entry("p")["ready"]
        node.prober.bad.clear()
        assert await node.until(lambda: node.entry("p")["ready"]) < 6

    scenario(tmp_path, steps)


@pytest.mark.parametrize(("age", "least", "most"), [(1, 0, 2), (51, 0, 2), (101, 2, 6), (310, 60, 121)])
def test_health_checks_come_early_after_a_start(tmp_path: Path, age: int, least: int, most: int) -> None:
    async def steps(node: Bench) -> None:
        start(node, {})
        node.prober.bad.add("main")
        ask(node, {}, container(readinessProbe={"exec": {"command": ["true"]}, "periodSeconds": 120}))
        await node.running("p")
        await asyncio.sleep(age)
        node.prober.bad.clear()
        await asyncio.sleep(least)
        assert not node.entry("p")["ready"]
        await asyncio.sleep(most - least)
        assert node.entry("p")["ready"]

    scenario(tmp_path, steps)


@pytest.mark.parametrize("kind", ["readinessProbe", "startupProbe"])
def test_a_program_that_listens_between_two_checks_is_ready_before_the_second(tmp_path: Path, kind: str) -> None:
    async def steps(node: Bench) -> None:
        start(node, {})
        node.prober.bad.add("main")
        probe = {"tcpSocket": {"port": 80}, "periodSeconds": 1, "failureThreshold": 3}
        ask(node, {}, container() | {kind: probe})
        await node.until(lambda: bool(node.prober.asked))
        await asyncio.sleep(1.1)
        node.prober.bad.clear()
        await asyncio.sleep(0.3)
        assert node.entry("p")["ready"]
        # The failures between the regular checks have not counted.
        assert node.entry("p")["restartCount"] == 0

    scenario(tmp_path, steps)


@pytest.mark.parametrize(("sleep", "is_held", "is_running"), [(2, True, False), (2, False, True), (20, True, True)])
def test_only_composes_own_pause_of_a_held_site_ends_early(tmp_path, monkeypatch, sleep, is_held, is_running):
    async def steps(node: Bench) -> None:
        start(node, {})
        assert node.agent is not None
        node.agent.context.proxies_have_stopped = AsyncMock(return_value=True)
        ask(node, {}, container(lifecycle={"preStop": {"sleep": {"seconds": sleep}}}))
        await node.running("p")
        [running] = await node.containers("p")
        metadata = {"name": "web", "namespace": "default", "labels": {REPLACING_SINCE: "1"} if is_held else {}}
        endpoints = [{"addresses": ["10.244.0.2"], "targetRef": {"uid": running.pod.uid}}]
        node.client.put(
            resources.ENDPOINT_SLICES, {"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints}
        )
        await node.client.delete(resources.PODS, "p", "default")
        await asyncio.sleep(1.5)
        states = [each.state for each in await node.containers("p")]
        assert (ContainerState.RUNNING in states) == is_running

    monkeypatch.setattr(draining, "read_inbound", lambda _: draining.Inbound(is_open=False, accepted=0))
    scenario(tmp_path, steps)


@pytest.mark.parametrize(
    ("names", "context", "user"),
    [({"user": "app"}, {"runAsNonRoot": True}, "999:998"), ({"user": "app", "group": "staff"}, {}, "999:50"),
     ({"user": "toor"}, {"runAsUser": 7, "runAsGroup": 8}, "7:8")],
)  # fmt: skip
def test_users_and_groups_by_name(tmp_path: Path, names, context, user) -> None:
    async def steps(node: Bench) -> None:
        start(node, {})
        ask(node, {**names, "groups": ["video"]}, securityContext=context)
        security = (await config_of(node)).security
        assert (security.user, security.supplemental_groups) == (user, (44,))

    scenario(tmp_path, steps)


@pytest.mark.parametrize(
    ("asked", "of_pod", "config", "message"),
    [
        ({"user": "toor"}, {}, {}, "breaks non-root policy"),
        ({"user": "huge"}, {}, {}, "must be from 0 to"),
        ({"user": "ap"}, {}, {}, "no entry for 'ap'"),
        (MEMLOCK, {}, {}, "needs IPC_LOCK"),
        ({}, {"devices": {"v": "rw"}}, {}, "must be a hostPath volume"),
        ({}, {"tmpfs": {"v": {"uid": "0,suid"}}}, {}, "Expected `int`"),
        ({"privileged": True}, {}, {}, "unknown field `privileged`"),
        ({"after": {"main": "ready"}}, {}, {}, "no other container"),
        ({}, {}, {"Volumes": {f"/{n}": {} for n in range(33)}}, "at most 32 VOLUME"),
        ({}, {}, {"Volumes": {"/..": {}}}, "below /"),
        ({}, {}, {"Healthcheck": {"Test": 1}}, "configuration is not valid"),
    ],
)
def test_a_request_or_an_image_that_breaks_a_rule_starts_nothing(
    tmp_path: Path, asked, of_pod, config, message
) -> None:
    async def steps(node: Bench) -> None:
        start(node, config)
        main = container(volumeMounts=MOUNT, securityContext={"runAsNonRoot": True})
        ask(node, asked, main, of_pod=of_pod, volumes=[{"name": "v", "emptyDir": {}}])
        assert message in (await waiting(node))["message"]

    scenario(tmp_path, steps)


def test_each_start_gets_new_shared_memory(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        start(node, {})
        ask(node, {})
        folder = await folder_at(node, "/dev/shm")
        first = node.mounter.sources[folder]
        node.runtime.finish((await node.containers("p"))[0].id, 1)
        await node.until(lambda: node.entry("p")["restartCount"] == 1 and node.entry("p")["ready"])
        assert node.mounter.sources[folder] == first
        assert node.mounter.sources[folder] is not first

    scenario(tmp_path, steps)


def test_a_tmpfs_without_a_size_has_that_of_the_kernel(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        start(node, {})
        main = container(volumeMounts=MOUNT, resources={"limits": {"memory": "64Mi"}})
        ask(node, {}, main, of_pod={"tmpfs": {"v": {}}}, volumes=[{"name": "v", "emptyDir": {"medium": "Memory"}}])
        assert "size=" not in ",".join(node.mounter.sources[await folder_at(node, "/srv")])

    scenario(tmp_path, steps)


@pytest.mark.parametrize("has_all_ids", [True, False])
def test_processors_groups_and_the_domain_name_reach_the_runtime(tmp_path: Path, monkeypatch, has_all_ids) -> None:
    ping = {"name": "net.ipv4.ping_group_range", "value": "0 65535"}
    extras = {"containers": {"main": {"cpuset": "0-1", "foreignGroups": [7]}}, "domainname": "example.org"}
    monkeypatch.setattr(sandbox, "has_all_ids", lambda: has_all_ids)

    async def steps(node: Bench) -> None:
        monkeypatch.setattr(node.runtime, "run_sandbox", run := AsyncMock(wraps=node.runtime.run_sandbox))
        start(node, {})
        ask(node, {}, extras=extras, securityContext={"supplementalGroups": [7, 8], "sysctls": [ping]})
        config = await config_of(node)
        assert (config.process_limits, config.security.supplemental_groups) == (ProcessLimits(cpuset="0-1"), (8,))
        assert "\tp.example.org\tp\n" in (await folder_at(node, "/etc/hosts")).read_text()
        whole = {ping["name"]: "0 2147483647", "kernel.domainname": "example.org"}
        assert run.call_args.args[0].sysctls == (whole if has_all_ids else {ping["name"]: "0 65535"})

    scenario(tmp_path, steps)


def test_ulimits_devices_and_tmpfs_options_reach_the_runtime(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        start(node, {})
        mounts = [*MOUNT, {"name": "d", "mountPath": "/dev/mine"}]
        main = container(volumeMounts=mounts, securityContext={"capabilities": {"add": ["IPC_LOCK"]}})
        memory = {"name": "v", "emptyDir": {"medium": "Memory", "sizeLimit": "1Ki"}}
        of_pod = {"devices": {"d": "r"}, "tmpfs": {"v": {"mode": 0o700, "uid": 5}}}
        ask(node, MEMLOCK, main, of_pod=of_pod, volumes=[memory, {"name": "d", "hostPath": {"path": "/dev/null"}}])
        config = await config_of(node)
        assert config.process_limits == ProcessLimits({"memlock": (-1, -1)})
        assert config.devices == [Device(Path("/dev/null"), "/dev/mine", permissions="r")]
        assert "/dev/mine" not in [mount.container_path for mount in config.mounts]
        options = node.mounter.sources[await folder_at(node, "/srv")][2:]
        assert ",".join(options) == "nosuid,nodev,noexec,mode=700,uid=5,gid=0,size=1024"

    scenario(tmp_path, steps)


@pytest.mark.parametrize(
    ("tmpfs", "others", "is_kept"), [({"v": {}}, [], False), ({}, [], True), ({"v": {}}, ["sidecar"], True)]
)
def test_a_containers_own_tmpfs_is_empty_after_a_crash(tmp_path: Path, tmpfs, others, is_kept) -> None:
    async def steps(node: Bench) -> None:
        start(node, {})
        containers = [container(name, volumeMounts=MOUNT) for name in ("main", *others)]
        ask(node, {}, *containers, of_pod={"tmpfs": tmpfs}, volumes=[{"name": "v", "emptyDir": {"medium": "Memory"}}])
        await node.running("p")
        main = next(each.id for each in await node.containers("p") if each.name == "main")
        folder = next(mount.host_path for mount in node.runtime.config(main).mounts if mount.container_path == "/srv")
        (folder / "app.pid").touch()
        node.runtime.finish(main, 1)
        await node.until(lambda: node.entry("p")["restartCount"] == 1 and node.entry("p")["ready"])
        assert (folder / "app.pid").exists() == is_kept

    scenario(tmp_path, steps)


def test_an_inspection_reports_the_image_and_runs_nothing(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        start(node)
        ask(node, {"inspectOnly": True})
        state = await waiting(node)
        facts: dict[str, Any] = {"volumes": ["/srv"], "ports": [[53, "UDP"], [80, "TCP"]], "hasHealthCheck": True}
        facts["node"] = machine_info.architecture()
        assert (state["reason"], json.loads(state["message"])) == (image_facts.REASON, facts)
        assert not await node.runtime.sandboxes()

    scenario(tmp_path, steps)


@pytest.mark.parametrize(("state", "emulated"), [("enabled", ["riscv64"]), ("disabled", None)])
def test_an_inspection_reports_a_foreign_platform_its_emulator_and_a_named_user(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, state: str, emulated: list[str] | None
) -> None:
    async def steps(node: Bench) -> None:
        start(node)
        node.runtime.image_architectures = dict.fromkeys(node.runtime.image_configs, "riscv64")
        ask(node, {"inspectOnly": True, "user": "app"}, extras={"reportsUser": True})
        report = json.loads((await waiting(node))["message"])
        assert (report["platform"], report.get("emulated"), report["uid"]) == ("linux/riscv64", emulated, 999)

    (handlers := tmp_path / "binfmt_misc").mkdir()
    magic = "7f454c460201010000000000000000000200f300"
    (handlers / "qemu").write_text(f"{state}\ninterpreter /usr/bin/qemu-riscv64\nflags: POF\noffset 0\nmagic {magic}\n")
    monkeypatch.setattr(emulation, "HANDLERS", handlers)
    scenario(tmp_path, steps)


def test_a_container_waits_until_the_container_before_it_is_ready(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        start(node, {})
        node.prober.bad.add("vpn")
        vpn = container("vpn", readinessProbe={"exec": {"command": ["true"]}})
        ask(node, {"after": {"vpn": "ready"}}, container(), vpn)
        await asyncio.sleep(20)
        assert [running.name for running in await node.containers("p")] == ["vpn"]
        node.prober.bad.clear()
        await node.until(lambda: node.entry("p")["ready"])

    scenario(tmp_path, steps)


@pytest.mark.parametrize(("annotations", "phase"), [({}, "Succeeded"), ({like_docker.ANNOTATION: "{}"}, "Failed")])
def test_a_deleted_pod_has_not_completed_although_it_exits_with_0(tmp_path: Path, annotations, phase) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        document = pod("p", container(command=["sh", "-c", "trap; httpd"]), restartPolicy="OnFailure")
        document["metadata"] |= {"annotations": annotations, "finalizers": ["example.com/job"]}
        node.client.put(resources.PODS, document)
        await node.running("p")
        await node.client.delete(resources.PODS, "p", "default")
        await node.until(lambda: "Killing" in node.reasons("p"))
        node.runtime.finish((await node.containers("p"))[0].id, 0)
        await node.until(lambda: node.status("p")["phase"] == phase)

    scenario(tmp_path, steps)


@pytest.mark.parametrize(("mode", "yields", "uid"), [(0o600, False, 501), (0o600, True, 999), (0o444, True, 501)])
def test_a_mounted_file_gets_its_mode_and_owner_and_outlives_the_agent(tmp_path, monkeypatch, mode, yields, uid):
    owners = {}
    monkeypatch.setattr(os, "chown", lambda path, *ids: owners.update({path.resolve(): ids}))

    async def steps(node: Bench) -> None:
        start(node, {})
        node.client.put(resources.SECRETS, {"metadata": {"name": "s", "namespace": "default"}, "data": {"key": "aw=="}})
        extras = {"files": {"v": {"key": {"mode": mode, "owner": {"uid": 501, "gid": 20, "yields": yields}}}}}
        volumes = [{"name": "v", "secret": {"secretName": "s"}}]
        ask(node, {"user": "app"}, container(volumeMounts=MOUNT), extras=extras, volumes=volumes)
        key = (await folder_at(node, "/srv") / "key").resolve()
        await node.stop()
        node.start()
        await asyncio.sleep(100)
        assert (key.stat().st_mode & 0o777, owners[key]) == (mode, (uid, 20))

    scenario(tmp_path, steps)


def test_no_file_of_the_host_gets_another_mode(tmp_path):
    async def steps(node: Bench) -> None:
        start(node, {})
        (host := tmp_path / "host").mkdir(0o700)
        volumes = [{"name": "v", "hostPath": {"path": str(host)}}]
        ask(node, {}, container(volumeMounts=MOUNT), extras={"files": {"v": {".": {"mode": 0o777}}}}, volumes=volumes)
        assert (await folder_at(node, "/srv")).stat().st_mode & 0o777 == 0o700

    scenario(tmp_path, steps)


@pytest.mark.parametrize(
    ("own", "words"), [({}, ("entry", "cmd")), ({"args": ["a"]}, ("entry", "a")), ({"command": ["c"]}, ("c",))]
)
def test_an_init_starts_what_the_container_would(tmp_path, monkeypatch, own, words):
    monkeypatch.setattr(init, "find_program", lambda: tmp_path / "tini")

    async def steps(node: Bench) -> None:
        start(node, {"Entrypoint": ["entry"], "Cmd": ["cmd"]})
        ask(node, {}, {**container(), "command": [], **own}, extras={"init": ["main"], "ofALaterRelease": True})
        config = await config_of(node)
        assert (*config.command, *config.args) == ("/sbin/docker-init", "--", *words)
        assert Mount(tmp_path / "tini", "/sbin/docker-init", read_only=True) in config.mounts

    scenario(tmp_path, steps)


def test_a_node_without_tini_says_so_and_does_the_rest(tmp_path, monkeypatch):
    monkeypatch.setattr(init, "find_program", lambda: None)

    async def steps(node: Bench) -> None:
        start(node, {})
        ask(node, {}, extras={"init": ["main"]})
        assert (await folder_at(node, "/.dockerenv")).is_file()
        assert (await config_of(node)).closes_exec_pipes
        await node.until(lambda: "UnlikeDocker" in node.reasons("p"))

    scenario(tmp_path, steps)
