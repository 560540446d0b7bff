"""Storage drivers for tests of other volumes: there are none."""

from __future__ import annotations

from pathlib import Path
from typing import Any, cast

from node.volumes.csi import CsiVolumes
from node.volumes.csi_drivers import DriverRegistry
from node.volumes.interface import run_inline


def no_drivers(path: Path) -> CsiVolumes:
    """CSI volumes on a node where no driver has registered; nobody is asked anything."""
    nobody = cast(Any, None)
    return CsiVolumes(
        DriverRegistry(nobody, lambda: ("", ""), path, run_inline), nobody, nobody, run_inline, path / "kubelet", "n1"
    )
