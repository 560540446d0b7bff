"""What both runtimes have arranged for a container before it starts: its OOM policy, and its limit on open files."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from aiohttp import web

from kybern import command
from kybern.config import models
from kybern.pb.cri import runtime_pb2 as pb
from node.runtime import drop_ins
from node.runtime.cri import config as cri_config
from node.runtime.cri import setup
from node.runtime.cri.runtime import CriRuntime
from node.runtime.interface import ContainerConfig, ContainerSecurityContext, PodIdentity, Sandbox
from tests.unit.node.runtime.docker.fake_engine import runtime_on

SANDBOX = Sandbox("s" * 64, PodIdentity("shop", "web", "u1"), 0, True, datetime.now(UTC), Path("/proc/1/ns/net"))
ID = "c" * 64
pytestmark = pytest.mark.parametrize("privileged", [False, True])


@pytest.fixture
def sandbox_pid() -> Iterator[int]:
    """A process with a soft limit of 1,024 open files, as under containerd 2."""
    script = "ulimit -Sn 1024; ulimit -Hn 2048; echo; read _"
    with subprocess.Popen(["sh", "-ec", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None and process.stdout.readline()
        yield process.pid


@pytest.fixture(autouse=True)
def units(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(drop_ins, "UNITS", tmp_path)
    monkeypatch.setattr(command, "run", Mock())


def has_oom_policy(scope: str) -> bool:
    return any("[Scope]\nOOMPolicy=kill\n" in file.read_text() for file in drop_ins.UNITS.glob(f"{scope}.d/*.conf"))


async def test_docker(sandbox_pid: int, privileged: bool) -> None:
    answers = {
        "version": {"Version": "26.1.5", "ApiVersion": "1.45"},
        "info": {"CgroupVersion": "2", "CgroupDriver": "systemd"},
        "json": dict.fromkeys(("Id", "Created", "Image", "LogPath"), "")
        | {"State": {"Pid": sandbox_pid}, "Config": {}},
        "create": {"Id": ID},
    }
    bodies = []

    async def engine(request: web.BaseRequest) -> web.Response:
        bodies.append(await request.read())
        return web.json_response(answers.get(request.path.rpartition("/")[2]))

    config = ContainerConfig("main", "app:1", security=ContainerSecurityContext(privileged=privileged))
    async with runtime_on(engine) as runtime:
        await runtime.create_container(SANDBOX, config)
    assert json.loads(bodies[-1])["HostConfig"]["Ulimits"] == [{"Name": "nofile", "Soft": 2048, "Hard": 2048}]
    assert has_oom_policy(f"docker-{ID}.scope") is not privileged


async def test_containerd(sandbox_pid: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, privileged: bool) -> None:
    runtime = CriRuntime(models.CriRuntime(endpoint=f"unix://{tmp_path}/cri.sock", log_directory=tmp_path))
    runtime._installation._settings = setup.CriSettings("pause", systemd_cgroups=True)
    monkeypatch.setattr(runtime._client, "runtime", service := AsyncMock())
    monkeypatch.setattr(setup, "has_oom_groups", lambda: True)
    service.Version.return_value = pb.VersionResponse(runtime_name="containerd")
    service.PodSandboxStatus.return_value = pb.PodSandboxStatusResponse(info={"info": json.dumps({"pid": sandbox_pid})})
    service.CreateContainer.return_value = pb.CreateContainerResponse(container_id=ID)
    config = ContainerConfig("main", "app:1", security=ContainerSecurityContext(privileged=privileged))
    try:
        await runtime.version()
        await runtime.create_container(SANDBOX, config)
    finally:
        await runtime.close()
    created = service.CreateContainer.call_args.args[0].config
    assert json.loads(created.labels[cri_config.PROCESS_LIMITS])["ulimits"] == {"nofile": [2048, 2048]}
    assert created.linux.resources.unified["memory.oom.group"] == "1"
    assert has_oom_policy(f"cri-containerd-{ID}.scope") is not privileged
