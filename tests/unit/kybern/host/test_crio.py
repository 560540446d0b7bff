"""What is read from CRI-O's socket, and what skopeo is told."""

import asyncio
import tomllib
from pathlib import Path

import pytest

from kybern import command
from kybern.host import crio
from node.runtime.cri import crio_store, setup
from node.runtime.interface import ContainerRuntimeError

CONFIG = b"""
[crio]
root = "/images"
runroot = "/state"
storage_driver = "overlay"
storage_option = ["overlay.mountopt=nodev,metacopy=on", "overlay.skip_mount_home=true"]
image = {pause_image = "reg.example/pause:3", pause_command = "/pause", signature_policy = "/policy.json"}
network = {network_dir = "/networks", plugin_dirs = ["/plugins"]}
runtime = {cgroup_manager = "cgroupfs"}
"""
NAME = "reg.example/app:1"
SOURCE = "127.0.0.1:4000/secret:1"


@pytest.fixture
async def config(tmp_path, monkeypatch):
    async def answer(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.0 200 OK\r\n\r\n" + CONFIG)
        writer.close()

    # The absolute path may be too long for a socket.
    monkeypatch.chdir(tmp_path)
    async with await asyncio.start_unix_server(answer, "socket"):
        return await crio_store.read_config(Path("socket"))


async def test_the_cni_folders_and_the_cgroup_driver_are_crios_own(config):
    settings = setup.settings_of_crio(config)
    assert (settings.cni_configurations, settings.cni_plugins) == (Path("/networks"), (Path("/plugins"),))
    assert not settings.systemd_cgroups


async def test_a_pull_follows_the_signature_policy_and_keeps_its_source_off_the_command_line(config, monkeypatch):
    calls = []

    async def run(arguments, *, stdin, **_):
        calls.append((arguments, tomllib.loads(stdin)["registry"]))

    monkeypatch.setattr(command, "run_async", run)
    await crio.pull_image(config, SOURCE, NAME)
    ((arguments, registries),) = calls
    assert "--policy=/policy.json" in arguments
    assert arguments[-1] == f"containers-storage:[overlay@/images+/state:overlay.skip_mount_home=true]{NAME}"
    assert "secret" not in " ".join(arguments)
    assert registries == [{"prefix": "reg.example/app", "location": "127.0.0.1:4000/secret", "insecure": True}]


async def test_without_skopeo_a_pull_says_so_and_the_pause_image_is_left_to_crio(config, monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    await crio_store.import_pause(config)
    with pytest.raises(ContainerRuntimeError, match="CRI-O needs skopeo"):
        await crio_store.pull_image(config, SOURCE, NAME)
