"""Reading an image's files through containerd's API."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from kybern.linux import mount_points
from node.runtime.cri.runtime import CriRuntime
from node.runtime.interface import ContainerRuntimeError
from tests.image_archives import saved, tar
from tests.lab.containerd import Containerd

pytestmark = pytest.mark.parametrize("backend", ["containerd"], indirect=True)


def leftovers(backend: Containerd, folder: Path) -> list[object]:
    lines = (backend.ctr("snapshots", "list") + backend.ctr("leases", "list")).splitlines()
    return [*(line for line in lines if "kybern-" in line), *mount_points(folder)]


@pytest.mark.parametrize(("count", "options"), [(1, ()), (3, ()), (120, ()), (2, ("--no-unpack",))])
async def test_all_layers_are_mounted_read_only(
    backend: Containerd, runtime: CriRuntime, tmp_path: Path, count: int, options: tuple[str, ...]
) -> None:
    name = f"docker.io/library/layers:{count}"
    layers = [tar({"top": f"{n} of {count}".encode(), f"file-{n}": b""}) for n in range(1, count + 1)]
    backend.load(name, saved(name, *layers), *options)
    image = await runtime.image(name)
    assert image is not None
    async with runtime.image_files(image.id, tmp_path) as files:
        # This runs the garbage collector.
        backend.ctr("images", "rm", "--sync", name, image.id)
        assert await files.text("/top") == f"{count} of {count}"
        assert len(list((tmp_path / "view").iterdir())) == count + 1
        with pytest.raises(OSError, match="Read-only"):
            (tmp_path / "view/new").touch()
    assert leftovers(backend, tmp_path) == []


@pytest.fixture
def left_mounted(tmp_path: Path) -> Path:
    for name in ("volume", "volume.view"):
        (tmp_path / name).mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", tmp_path / "volume.view"], check=True)
    return tmp_path / "volume"


async def test_a_dead_agents_mount_is_replaced(backend: Containerd, runtime: CriRuntime, left_mounted: Path) -> None:
    await runtime.export_image("busybox:latest", left_mounted)
    assert os.access(left_mounted / "bin/busybox", os.X_OK)
    assert leftovers(backend, left_mounted.parent) == []


async def test_a_missing_image_is_not_taken_for_empty(backend: Containerd, runtime: CriRuntime, tmp_path: Path) -> None:
    with pytest.raises(ContainerRuntimeError, match="not found"):
        async with runtime.image_files(f"sha256:{'0' * 64}", tmp_path):
            pass
    assert leftovers(backend, tmp_path) == []
