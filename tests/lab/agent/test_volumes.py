"""Volumes as real containers see them."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from kybern.api import resources
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PROVISIONED_BY, PROVISIONER
from kybern.api.kinds.storage import CSI_DRIVERS
from node.agent.pod import worker
from node.volumes import csi_drivers, csi_expansion
from node.volumes.fs.mounts import LinuxMounter
from tests import csi_driver
from tests.lab.agent.conftest import WAIT, Node, shell

DATA = [{"name": "v", "mountPath": "/data"}]


async def test_files_follow_their_config_map_and_a_sub_path_does_not(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(worker, "REFRESH_INTERVAL", 0.2)
    node.start()
    node.client.put(resources.CONFIG_MAPS, {"metadata": {"name": "c", "namespace": "default"}, "data": {"k": "old "}})
    name = {"path": "name", "fieldRef": {"fieldPath": "metadata.name"}}
    sources = [{"configMap": {"name": "c"}}, {"downwardAPI": {"items": [name]}}]
    mounts = [*DATA, {"name": "v", "mountPath": "data/nested/one", "subPath": "k"}]
    node.pod("web", shell(WAIT, volumeMounts=mounts), volumes=[{"name": "v", "projected": {"sources": sources}}])
    await node.running("web")
    await node.client.patch(resources.CONFIG_MAPS, "c", {"data": {"k": "new "}}, "default")
    script = (
        "until grep -q new /data/k; do sleep 0.1; done; touch /data/x 2>/dev/null || cat /data/nested/one /data/name"
    )
    assert await node.says("web", script) == "old web"


async def test_mount_propagation_from_host_to_container(node: Node, tmp_path: Path) -> None:
    mounter, shared = LinuxMounter(), tmp_path / "shared"
    shared.mkdir()
    mounter.mount_tmpfs(shared, None, 0o755)
    try:
        await asyncio.to_thread(subprocess.run, ["mount", "--make-shared", str(shared)], check=True)
        node.start()
        mounts = [*DATA, {"name": "v", "mountPath": "/follows", "mountPropagation": "HostToContainer"}]
        node.pod("web", shell(WAIT, volumeMounts=mounts), volumes=[{"name": "v", "hostPath": {"path": str(shared)}}])
        await node.running("web")
        (shared / "later").mkdir()
        mounter.mount_tmpfs(shared / "later", None, 0o755)
        (shared / "later/file").touch()
        assert await node.says("web", "find /data /follows -name file") == "/follows/later/file"
    finally:
        mounter.unmount_below(shared)


async def test_an_nfs_volume_is_mounted_by_the_hosts_program_and_keeps_its_files(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Not every kernel has NFS, so a script stands in for `mount` and binds a directory."""
    export, program = tmp_path / "export", tmp_path / "bin/mount"
    for folder in (export, program.parent, tmp_path / "real"):
        folder.mkdir()
    program.write_text(f'#!/bin/sh\necho "$*" > {export}/asked\nexec {shutil.which("mount")} --bind {export} "$5"\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{program.parent}:{os.environ['PATH']}")
    # The kernel lists the mount under another path than the agent knows it by.
    (tmp_path / "link").symlink_to("real")
    node.start(data_dir=tmp_path / "link")
    share = {"name": "v", "nfs": {"server": "127.0.0.1", "path": "/export"}}
    node.pod("web", shell(WAIT, volumeMounts=DATA), volumes=[share])
    await node.running("web")
    assert (await node.says("web", "cat /data/asked")).startswith("-t nfs -- 127.0.0.1:/export ")
    await node.clear()
    assert (export / "asked").exists()


async def test_csi_inline_volumes_and_block_device_expansion(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(csi_drivers, "_INTERVAL", 0.1)
    monkeypatch.setattr(csi_expansion, "INTERVAL", 0.1)
    settings = {"attachRequired": False, "volumeLifecycleModes": ["Ephemeral", "Persistent"]}
    node.client.put(CSI_DRIVERS, {"metadata": {"name": csi_driver.NAME}, "spec": settings})
    bound = {"spec": {"volumeName": "raw"}, "status": {"phase": "Bound"}}
    claim = node.client.put(PERSISTENT_VOLUME_CLAIMS, {"metadata": {"name": "raw", "namespace": "default"}, **bound})
    source = {"driver": csi_driver.NAME, "volumeHandle": "raw"}
    spec = {"csi": source, "volumeMode": "Block", "claimRef": {"uid": claim["metadata"]["uid"]}}
    node.client.put(PERSISTENT_VOLUMES, {"metadata": {"name": "raw"}, "spec": spec})
    kubelet = node.config.kubelet_dir
    (kubelet / "plugins_registry").mkdir(parents=True, exist_ok=True)
    async with csi_driver.serving(kubelet / "driver", kubelet, mounts=True) as driver:
        node.start()
        await node.until(driver.told.is_set)
        main = shell(WAIT, volumeMounts=DATA, volumeDevices=[{"name": "raw", "devicePath": "/dev/raw"}])
        raw = {"name": "raw", "persistentVolumeClaim": {"claimName": "raw"}}
        node.pod("web", main, volumes=[{"name": "v", "csi": {"driver": csi_driver.NAME}}, raw])
        await node.running("web")
        await node.says("web", "stat -c %F /dev/raw > /data/kind")
        assert [file.read_text() for file in driver.data.glob("*/kind")] == ["block special file\n"]
        # What the driver's resizer would do.
        size, pending = {"capacity": {"storage": "2Gi"}}, [{"type": "FileSystemResizePending", "status": "True"}]
        await node.client.patch(PERSISTENT_VOLUMES, "raw", {"spec": size})
        patch = {"status": {"conditions": pending}}
        await node.client.patch(PERSISTENT_VOLUME_CLAIMS, "raw", patch, "default", subresource="status")
        await node.until(lambda: node.client.all(PERSISTENT_VOLUME_CLAIMS)[0]["status"] == {"phase": "Bound", **size})
        assert driver.asked("expand").capacity_range.required_bytes == 2 << 30
        await node.clear()
        assert not list(kubelet.glob("pods/*"))
        assert {"plugins", "pods"} <= {folder.name for folder in kubelet.iterdir()}
        # Expanded while no pod has it: it grows before the next one starts, without the periodic check.
        monkeypatch.setattr(csi_expansion.NodeExpander, "check", lambda _: asyncio.sleep(0))
        await node.client.patch(PERSISTENT_VOLUMES, "raw", {"spec": {"capacity": {"storage": "3Gi"}}})
        marked = {"status": {"allocatedResourceStatuses": {"storage": "NodeResizePending"}}}
        await node.client.patch(PERSISTENT_VOLUME_CLAIMS, "raw", marked, "default", subresource="status")
        node.pod("next", shell(WAIT, volumeDevices=[{"name": "raw", "devicePath": "/dev/raw"}]), volumes=[raw])
        await node.running("next")
        assert driver.asked("expand").capacity_range.required_bytes == 3 << 30
        await node.clear()


async def test_backup_tools_find_volumes_where_a_kubelet_has_them(node: Node, tmp_path: Path) -> None:
    bound = {"spec": {"volumeName": "pv"}, "status": {"phase": "Bound"}}
    claim = node.client.put(PERSISTENT_VOLUME_CLAIMS, {"metadata": {"name": "data", "namespace": "default"}, **bound})
    spec = {"local": {"path": str(tmp_path / "volumes/pv")}, "claimRef": {"uid": claim["metadata"]["uid"]}}
    metadata = {"name": "pv", "annotations": {PROVISIONED_BY: PROVISIONER}}
    node.client.put(PERSISTENT_VOLUMES, {"metadata": metadata, "spec": spec})
    node.start()
    volumes = [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}, {"name": "e", "emptyDir": {}}]
    node.pod("web", shell(WAIT, volumeMounts=[*DATA, {"name": "e", "mountPath": "/e"}]), volumes=volumes)
    node.pod("bare", shell(WAIT))
    await node.running("web")
    await node.running("bare")
    await node.says("web", "touch /data/rows /e/rows")
    pods = node.config.kubelet_dir / "pods"
    assert {folder.name for folder in pods.iterdir()} == {p["metadata"]["uid"] for p in node.client.all(resources.PODS)}
    places = sorted("/".join(file.parts[-3:-1]) for file in pods.glob("*/volumes/*/*/rows"))
    assert places == ["kubernetes.io~empty-dir/e", "kubernetes.io~local-volume/pv"]
    await node.clear()
    assert not list(pods.iterdir())
    assert (tmp_path / "volumes/pv/rows").exists()
