"""Volumes of a storage driver, over its socket."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from kybern.api import resources
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.kinds.storage import CSI_DRIVERS, CSI_NODES, VOLUME_ATTACHMENTS
from kybern.api.types import Pod
from kybern.client.fake import FakeClient
from kybern.clock import SystemClock
from node.agent.api_sources import ApiSources
from node.volumes.csi import CsiVolumes, attachment_name
from node.volumes.csi_drivers import DriverRegistry
from node.volumes.fs.mounts import LinuxMounter
from node.volumes.interface import VolumeError, run_in_thread
from node.volumes.persistent import PersistentVolumes
from tests.background import background
from tests.csi_driver import NAME, Driver, serving


class Node:
    """A node's volumes, and a driver beside them."""

    def __init__(self, client: FakeClient, driver: Driver, root: Path) -> None:
        self.client = client
        self.driver = driver
        self.root = root
        sources = ApiSources(client)
        self.drivers = DriverRegistry(client, lambda: ("n1", "uid-n1"), root, run_in_thread)
        self.csi = CsiVolumes(self.drivers, sources, sources.document, run_in_thread, root, "n1")
        self._persistent = PersistentVolumes(sources.document, LinuxMounter(), run_in_thread, self.csi)

    async def set_up(self, pod: Pod) -> Path:
        return await self._persistent.set_up(pod, pod.spec.volumes[0], self.root / "none")

    async def volume(self, handle: str, **spec: Any) -> None:
        """A bound claim `data` to a volume of the driver."""
        secret = {"namespace": "kube-system", "name": "storage"}
        csi = {
            "driver": NAME,
            "volumeHandle": handle,
            "volumeAttributes": {"speed": "high"},
            "nodeStageSecretRef": secret,
        }
        claim = {
            "metadata": {"name": "data", "namespace": "default"},
            "spec": {"volumeName": "pv"},
            "status": {"phase": "Bound"},
        }
        stored_claim = self.client.put(PERSISTENT_VOLUME_CLAIMS, claim)
        reference = {"namespace": "default", "name": "data", "uid": stored_claim["metadata"]["uid"]}
        self.client.put(
            PERSISTENT_VOLUMES, {"metadata": {"name": "pv"}, "spec": {"csi": csi, "claimRef": reference, **spec}}
        )

    def secret(self, password: str) -> None:
        meta = {"name": "storage", "namespace": "kube-system"}
        self.client.put(resources.SECRETS, {"metadata": meta, "data": {"password": password}})


def pod(name: str, source: dict[str, Any]) -> Pod:
    meta = {"name": name, "namespace": "default", "uid": f"uid-{name}"}
    spec = {"containers": [{"name": "c"}], "volumes": [{"name": "v", **source}], "serviceAccountName": "sa"}
    return msgspec.convert({"metadata": meta, "spec": spec}, Pod)


def in_use(node: Node) -> list[str]:
    return list((node.client.read(resources.NODES, "n1", "") or {})["status"].get("volumesInUse", ()))


CLAIMED = {"persistentVolumeClaim": {"claimName": "data"}}


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    # Names of sockets are short.
    with tempfile.TemporaryDirectory(prefix="csi-") as short:
        root = Path(short)
        client = FakeClient(SystemClock())
        client.put(resources.NODES, {"metadata": {"name": "n1"}})
        (root / "kubelet/plugins_registry").mkdir(parents=True)
        async with serving(root / "driver", root / "kubelet") as driver:
            csi_node = Node(client, driver, root / "kubelet")
            csi_node.secret("b3Blbg==")
            async with background(csi_node.drivers.run()):
                async with asyncio.timeout(30):
                    await driver.told.wait()
                yield csi_node


async def test_csi_driver_registration_reaches_the_api(node: Node) -> None:
    assert [(s.plugin_registered, s.error) for s in node.driver.registered] == [(True, "")]
    (entry,) = (node.client.read(CSI_NODES, "n1", "") or {})["spec"]["drivers"]
    keys = ["topology.example.com/rack"]
    assert entry == {"name": NAME, "nodeID": "host-1", "topologyKeys": keys, "allocatable": {"count": 7}}
    assert (node_object := node.client.read(resources.NODES, "n1", ""))
    assert node_object["metadata"]["labels"] == {keys[0]: "r1"}
    with pytest.raises(VolumeError, match=r"other\.example\.com not found in the list of registered CSI drivers"):
        node.drivers.get("other.example.com")


async def test_volume_attach_stage_publish_and_teardown(node: Node) -> None:
    await node.volume("vol-1")
    first, second = pod("a", CLAIMED), pod("b", CLAIMED)
    with pytest.raises(VolumeError, match="not attached to this node yet"):
        await node.set_up(first)
    name = attachment_name("vol-1", NAME, "n1")
    status = {"attached": True, "attachmentMetadata": {"lun": "3"}}
    node.client.put(VOLUME_ATTACHMENTS, {"metadata": {"name": name}, "spec": {}, "status": status})
    paths = [await node.set_up(each) for each in (first, second)]
    (paths[0] / "file").write_text("shared")
    assert (paths[1] / "file").read_text() == "shared"
    staged = node.driver.asked("stage")
    assert (dict(staged.secrets), dict(staged.publish_context)) == ({"password": "open"}, {"lun": "3"})
    assert dict(node.driver.asked("publish").volume_context) == {"speed": "high"}
    await node.csi.tear_down(first.uid)
    assert in_use(node) == [f"kubernetes.io/csi/{NAME}^vol-1"]
    assert [call for call, _ in node.driver.calls[-1:]] == ["unpublish"]
    await node.csi.tear_down(second.uid)
    assert in_use(node) == []
    assert [call for call, _ in node.driver.calls[-2:]] == ["unpublish", "unstage"]
    assert not list((node.root / "pods").glob("*"))
    assert (node.driver.data / "vol-1/file").read_text() == "shared"


async def test_csi_driver_errors_are_reported_verbatim(node: Node) -> None:
    node.client.put(CSI_DRIVERS, {"metadata": {"name": NAME}, "spec": {"attachRequired": False}})
    node.secret("d3Jvbmc=")
    await node.volume("vol-1")
    with pytest.raises(VolumeError, match="rpc error: code = UNAUTHENTICATED desc = the password is wrong"):
        await node.set_up(pod("a", CLAIMED))


async def test_inline_ephemeral_volume_needs_driver_support(node: Node) -> None:
    inline = pod("a", {"csi": {"driver": NAME, "volumeAttributes": {"size": "1"}}})
    with pytest.raises(VolumeError, match="volume mode Ephemeral not supported by driver"):
        await node.set_up(inline)
    spec = {"podInfoOnMount": True, "volumeLifecycleModes": ["Ephemeral"]}
    node.client.put(CSI_DRIVERS, {"metadata": {"name": NAME}, "spec": spec})
    await node.set_up(inline)
    volume_context = dict(node.driver.asked("publish").volume_context)
    assert volume_context["csi.storage.k8s.io/pod.name"] == "a"
    assert (volume_context["csi.storage.k8s.io/ephemeral"], volume_context["size"]) == ("true", "1")
    assert "stage" not in dict(node.driver.calls)


@pytest.mark.parametrize("required", [True, False])
async def test_a_volume_is_republished_while_its_pod_exists_if_the_driver_asks(node: Node, required: bool) -> None:
    inline = pod("a", {"csi": {"driver": NAME}})
    spec = {"requiresRepublish": required, "volumeLifecycleModes": ["Ephemeral"]}
    node.client.put(CSI_DRIVERS, {"metadata": {"name": NAME}, "spec": spec})
    await node.set_up(inline)
    await node.csi.republish(inline)
    await node.csi.tear_down(inline.uid)
    await node.csi.republish(inline)
    assert [call for call, _ in node.driver.calls].count("publish") == 1 + required
