"""A node of a drill mounts no volume outside the cluster that a pod names itself."""

import asyncio

import pytest

from kybern.api import errors, resources
from kybern.config import settings
from kybern.findings import Ref
from master.explain.kinds.containers import configuration
from node.volumes.manager import VolumeManager
from tests.unit.node.agent.bench import container, pod, scenario

SHARE = {"nfs": {"server": "127.0.0.1", "path": "/share"}}


@pytest.fixture
def mounted(tmp_path, monkeypatch):
    """The names of the pods whose volumes were set up."""
    names = set()

    async def set_up(_manager, pod):
        names.add(pod.name)
        return {"v": tmp_path}

    monkeypatch.setattr(VolumeManager, "set_up", set_up)
    monkeypatch.setattr(VolumeManager, "verify", set_up)
    return names


def store_settings(node, text):
    metadata = {"name": settings.NAME, "namespace": settings.NAMESPACE}
    node.client.put(resources.CONFIG_MAPS, {"metadata": metadata, "data": {settings.KEY: text}})


def test_inline_nfs_and_writable_csi_volumes_wait_until_the_drill_ends(tmp_path, mounted):
    async def steps(node):
        store_settings(node, "drill: true")
        node.start()
        node.pod("share", volumes=[{"name": "v", **SHARE}])
        node.pod("disk", volumes=[{"name": "v", "csi": {"driver": "disks"}}])
        node.pod("vault", volumes=[{"name": "v", "csi": {"driver": "vault", "readOnly": True}}])
        await asyncio.sleep(30)
        assert mounted == {"vault"}
        assert configuration(str(node.status("share")["containerStatuses"]), Ref("Pod", "share")).reason == "Drill"
        store_settings(node, "")
        await asyncio.sleep(90)
        assert mounted == {"vault", "share", "disk"}

    scenario(tmp_path, steps)


def test_a_share_waits_while_the_node_cannot_tell_whether_it_is_in_a_drill(tmp_path, mounted, monkeypatch):
    async def steps(node):
        get = node.client.get

        async def without_settings(resource, name, *arguments, **options):
            if name == settings.NAME:
                raise errors.unavailable("the store does not answer")
            return await get(resource, name, *arguments, **options)

        monkeypatch.setattr(node.client, "get", without_settings)
        node.start()
        node.pod("share", volumes=[{"name": "v", **SHARE}])
        node.pod("plain", volumes=[{"name": "v", "emptyDir": {}}])
        await asyncio.sleep(30)
        assert mounted == {"plain"}

    scenario(tmp_path, steps)


def test_a_host_path_waits_if_it_leads_to_a_network_file_system(tmp_path, mounted, monkeypatch):
    mounts = {"/": "ext4", f"{tmp_path}/mnt/nas": "nfs4", f"{tmp_path}/mnt/nas/scratch": "tmpfs"}
    mountinfo = tmp_path / "mountinfo"
    mountinfo.write_text("".join(f"1 1 0:1 / {point} rw shared:1 - {kind} x rw\n" for point, kind in mounts.items()))
    monkeypatch.setattr("node.volumes.drill._MOUNTINFO", mountinfo)
    (tmp_path / "link").symlink_to("mnt/nas")
    paths = {"on": "mnt/nas/db", "linked": "link/db", "above": "mnt", "reader": "mnt", "local": "mnt/nas/scratch"}

    async def steps(node):
        store_settings(node, "drill: true")
        node.start()
        for name, path in paths.items():
            document = pod(name, volumes=[{"name": "v", "hostPath": {"path": str(tmp_path / path)}}])
            mount = {"name": "v", "mountPath": "/v", "readOnly": name in ("on", "reader")}
            document["spec"]["containers"][0]["volumeMounts"] = [mount]
            node.client.put(resources.PODS, document)
        await asyncio.sleep(30)
        assert mounted == {"reader", "local"}
        store_settings(node, "")
        await asyncio.sleep(90)
        assert mounted == set(paths)

    scenario(tmp_path, steps)


def test_a_clouds_controller_waits_during_a_drill_and_a_network_plugin_does_not(tmp_path, mounted):
    async def steps(node):
        store_settings(node, "drill: true")
        node.start()
        tolerations = [{"key": "node.cloudprovider.kubernetes.io/uninitialized", "operator": "Exists"}]
        for name in ("hcloud-cloud-controller-manager", "cilium-operator"):
            node.pod(name, containers=[container(name)], tolerations=tolerations)
        await asyncio.sleep(30)
        assert mounted == {"cilium-operator"}
        statuses = node.status("hcloud-cloud-controller-manager")["containerStatuses"]
        assert configuration(str(statuses), Ref("Pod", "controller")).reason == "Drill"

    scenario(tmp_path, steps)


def test_a_clouds_controller_is_also_known_by_its_image_and_may_tolerate_everything(tmp_path, mounted):
    async def steps(node):
        store_settings(node, "drill: true")
        node.start()
        tolerations = [{"operator": "Exists"}]
        for name, image in (("ccm", "linode/linode-cloud-controller-manager"), ("exporter", "node-exporter")):
            node.pod(name, containers=[container(name) | {"image": image}], tolerations=tolerations)
        await asyncio.sleep(30)
        assert mounted == {"exporter"}

    scenario(tmp_path, steps)
