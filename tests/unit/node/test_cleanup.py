"""What `kybern-node clear` removes of the pods' systemd units. The rest of the host is left out."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from kybern import command
from kybern.config import models
from kybern.pb.cri import runtime_pb2 as pb
from kybern.struct import replace
from node import cleanup
from node.runtime import drop_ins
from node.runtime.cri.runtime import CriRuntime
from tests.unit.node.agent.bench import Bench


@pytest.mark.parametrize("parent", ["", "pods.slice"])
async def test_the_drop_ins_go_with_the_pods(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, parent: str) -> None:
    (units := tmp_path / "system").mkdir()
    monkeypatch.setattr(drop_ins, "UNITS", units)
    monkeypatch.setattr(command, "run", Mock(return_value=command.CommandResult(0, "no", "")))
    for name in ("pod_cgroups", "csi_drivers", "pod_resources", "plugins", "_remove_cni_files"):
        monkeypatch.setattr(cleanup, name, Mock())
    for name in ("drbd", "_cri_settings"):
        monkeypatch.setattr(cleanup, name, AsyncMock())
    drop_ins.exempt_from_shutdown(["kybern.slice"], "cri-o", may_reload=False)
    drop_ins.set_oom_policy("cri-containerd-1.scope")
    endpoint, logs = f"unix://{tmp_path}/cri.sock", tmp_path / "log/pods"
    settings = models.CriRuntime(endpoint=endpoint, cgroup_parent=parent, log_directory=logs)
    runtime = CriRuntime(settings)
    monkeypatch.setattr(runtime._client, "runtime", service := AsyncMock())
    service.Version.return_value = pb.VersionResponse(runtime_name="containerd")
    service.ListPodSandbox.return_value = pb.ListPodSandboxResponse()
    service.ListContainers.return_value = pb.ListContainersResponse()
    try:
        config = replace(Bench(tmp_path).config, runtime=settings, network=False)
        assert await cleanup.clear(config, runtime, lambda _: None) == []
    finally:
        await runtime.close()
    assert list(units.iterdir()) == []
