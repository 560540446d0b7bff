"""A CNI configuration of the host wires the pods, with Debian's own plugins."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.containerd import Containerd, containerd
from tests.lab.runtime.backends import runtime_on
from tests.lab.runtime.pods import Pods

pytestmark = pytest.mark.lab
NAMESPACE = f"kybcni{os.getpid()}"
PLUGINS = Path("/usr/lib/cni")


@pytest.fixture
def host() -> Iterator[Containerd]:
    subprocess.run(["ip", "netns", "add", NAMESPACE], check=True)
    try:
        # The plugins change the network that their containerd is in.
        with containerd(f"/run/netns/{NAMESPACE}") as daemon:
            daemon.load_busybox()
            yield daemon
    finally:
        subprocess.run(["ip", "netns", "delete", NAMESPACE], check=True)


def configure(host: Containerd) -> None:
    addresses = {"type": "host-local", "subnet": "10.177.0.0/24", "dataDir": str(host.folder / "addresses")}
    plugins = [{"type": "ptp", "ipam": addresses}, {"type": "bandwidth", "capabilities": {"bandwidth": True}}]
    network = {"cniVersion": "0.4.0", "name": "theirs", "plugins": plugins}
    host.plugins.mkdir(exist_ok=True)
    for name in ("ptp", "host-local", "loopback", "bandwidth"):
        (host.plugins / name).symlink_to(PLUGINS / name)
    (host.networks / "10-theirs.conflist").write_text(json.dumps(network))


async def test_pods_are_wired_by_the_hosts_own_configuration(host: Containerd) -> None:
    configure(host)
    runtime = runtime_on(host)
    await runtime.prepare()
    pods = Pods(runtime)
    sandbox = await pods.sandbox(annotations={"kubernetes.io/ingress-bandwidth": "100M"})
    assert b"rate 100Mbit" in await asyncio.to_thread(subprocess.check_output, ["tc", "-n", NAMESPACE, "qdisc"])
    assert sandbox.address.startswith("10.177.0.")
    assert sandbox.address in await pods.says("ip -o -4 address show dev eth0", sandbox=sandbox)
    # Another agent learns it from the runtime.
    other = runtime_on(host)
    assert list(await other.sandboxes()) == [sandbox]
    await other.close()
    await pods.close()
    await runtime.close()
