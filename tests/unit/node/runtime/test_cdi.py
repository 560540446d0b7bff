"""CDI devices: passed on to runtimes that know them, resolved for the others."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from node.runtime import cdi
from node.runtime.cri import config as cri_config
from node.runtime.cri.setup import settings_of
from node.runtime.docker import config as docker_config
from node.runtime.interface import ContainerConfig, ContainerRuntimeError, Device, Mount, PodIdentity, Sandbox

GPU = "example.com/gpu=0"
CONFIG = ContainerConfig("main", "busybox", env=[("A", "pod"), ("B", "pod")], cdi_devices=[GPU])
SPEC = """
cdiVersion: 0.7.0
kind: example.com/gpu
containerEdits:
  env: [B=file, C=a=b]
  deviceNodes: [{path: /dev/ctl}]
  mounts: [{hostPath: /opt/lib, containerPath: /lib/gpu, options: [ro, nosuid, rbind, rslave]}]
devices:
- name: 0
  containerEdits:
    deviceNodes: [{path: /dev/gpu, hostPath: /dev/gpu0, permissions: rw}]
    additionalGids: [0, 44]
- name: "1"
  containerEdits: {deviceNodes: [{path: /dev/gpu1}]}
- name: "2"
  containerEdits: {deviceNodes: [{path: /dev/gpu2}]}
"""


@pytest.fixture
def folders(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> tuple[Path, Path]:
    static, dynamic = tmp_path / "etc", tmp_path / "run"
    static.mkdir()
    dynamic.mkdir()
    monkeypatch.setattr(cdi, "SPEC_DIRECTORIES", (static, dynamic, tmp_path / "missing"))
    return static, dynamic


def spec(**edits: Any) -> str:
    return json.dumps({"kind": "example.com/gpu", "devices": [{"name": "0", "containerEdits": edits}]})


def test_the_edits_of_the_file_and_of_the_requested_devices_are_applied(folders: tuple[Path, Path]) -> None:
    (folders[0] / "gpu.yaml").write_text(SPEC)
    (folders[0] / "broken.json").write_text("{")
    annotations = {"cdi.k8s.io/gpu_1": "example.com/gpu=1", "other": "kept"}
    config = cdi.inject(ContainerConfig("main", "busybox", env=CONFIG.env, cdi_devices=[GPU], annotations=annotations))
    assert config.env == [("A", "pod"), ("B", "file"), ("C", "a=b")]
    assert config.mounts == [Mount(Path("/opt/lib"), "/lib/gpu", read_only=True, propagation="rslave")]
    assert config.devices == [
        Device(Path("/dev/ctl"), "/dev/ctl"),
        Device(Path("/dev/gpu0"), "/dev/gpu", permissions="rw"),
        Device(Path("/dev/gpu1"), "/dev/gpu1"),
    ]
    assert (config.security.supplemental_groups, config.annotations) == ((44,), {"other": "kept"})
    assert not cdi.requested(config)


def test_a_later_directory_wins_and_two_files_in_one_conflict(folders: tuple[Path, Path]) -> None:
    (folders[0] / "gpu.yaml").write_text(SPEC)
    (folders[1] / "a.json").write_text(spec(env=["A=dynamic"]))
    assert cdi.inject(CONFIG).env == [("A", "dynamic"), ("B", "pod")]
    (folders[1] / "b.json").write_text(spec())
    with pytest.raises(ContainerRuntimeError, match=r"both .*a\.json and .*b\.json define"):
        cdi.inject(CONFIG)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (spec(hooks=[{"hookName": "createContainer", "path": "/bin/x"}]), "needs hooks, which takes a runtime"),
        (spec(mounts=[{"hostPath": "tmpfs", "containerPath": "/x", "type": "tmpfs"}]), "a mount of the type tmpfs"),
        (spec(somethingNew=1), "gpu.json is not valid.*somethingNew"),
        ("[]", f"unresolvable CDI devices {GPU}"),
    ],
)
def test_what_cannot_be_applied_is_refused(folders: tuple[Path, Path], text: str, message: str) -> None:
    (folders[0] / "gpu.json").write_text(text)
    with pytest.raises(ContainerRuntimeError, match=message):
        cdi.inject(CONFIG)


def test_runtimes_that_know_cdi_get_the_names() -> None:
    sandbox = Sandbox("id", PodIdentity("default", "web", "uid"), 0, True, datetime(2026, 1, 1, tzinfo=UTC))
    body = docker_config.container_body(sandbox, frozenset(), CONFIG, docker_config.Engine())
    assert body["HostConfig"]["DeviceRequests"] == [{"Driver": "cdi", "DeviceIDs": [GPU]}]
    assert [device.name for device in cri_config.container_config(sandbox, frozenset(), CONFIG).CDI_devices] == [GPU]
    assert settings_of({"enableCDI": True}, "containerd").cdi
    assert settings_of({}, "cri-o").cdi
    assert not settings_of({}, "containerd").cdi
