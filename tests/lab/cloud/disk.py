"""The node's part of a CSI driver whose disks all hosts reach. Run it on a host, with the folder of the disks."""

import asyncio
import sys
import tempfile
from pathlib import Path

from tests import csi_driver


async def main(disks: Path) -> None:
    kubelet = Path("/var/lib/kubelet")
    await asyncio.to_thread((kubelet / "plugins_registry").mkdir, parents=True, exist_ok=True)
    async with csi_driver.serving(Path(tempfile.mkdtemp(dir="/run")), kubelet, mounts=True) as driver:
        driver.data = disks
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1])))
