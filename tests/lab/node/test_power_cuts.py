"""A service comes back by itself from power cuts that drop the page cache, during and just after its deploy."""

import hashlib
import os
import random

import pytest

from lab.cluster import state
from lab.host.names import Names
from lab.kubectl import ensure_kubectl
from tests.image_archives import saved, tar
from tests.lab.cluster.commands import shell
from tests.lab.engine import busybox_files, layer_of
from tests.lab.labs import PATIENT, LabCommand
from tests.lab.node.disks import Disk
from tests.lab.node.nodes import NODE, WAIT, OneNode, document
from tests.waiting import eventually

pytestmark = pytest.mark.long

# Each is a file that the runtime unpacks at that moment, or a later state of the pod.
MOMENTS = ("ready", "first-layer", "last-layer", "unpacked", "started")


@pytest.fixture(scope="module", params=[state.CONTAINERD, state.DOCKER])
def server(request, tmp_path_factory):
    command, file = LabCommand(f"p{os.getpid()}"), tmp_path_factory.mktemp("disk") / "ext4"
    try:
        command("up", "--masters", "1", "--nodes", "1", "--runtime", request.param, *PATIENT, timeout=300)
        node = OneNode(command, state.open_lab(Names(command.name)), ensure_kubectl())
        disk = Disk(node.lab, file)
        disk.install()
        yield node, disk
    finally:
        command("down", timeout=600)
        file.unlink(missing_ok=True)


def release(name):
    """The archive of an image with layers of its own, and the checksum of its data."""
    low, high = ({f"data/{part}{n:03}": random.randbytes(20_000) for n in range(400)} for part in "ab")
    first, last = {f"{name}.first-layer": b"", **low}, {f"{name}.last-layer": b"", **high, f"{name}.unpacked": b""}
    start = ["sh", "-c", f"touch /{name}.started; {WAIT}"]
    archive = saved(f"web:{name}", tar(first), layer_of(busybox_files()), tar(last), Cmd=start, Env=["PATH=/bin"])
    return archive, hashlib.sha256(b"".join((low | high).values())).hexdigest()


@pytest.mark.parametrize("commits_journal", [True, False], ids=["committed", "uncommitted"])
@pytest.mark.parametrize("moment", MOMENTS)
def test_a_service_comes_back_with_all_its_files(server, tmp_path, moment, commits_journal):
    (node, disk), name = server, f"{moment}-{commits_journal:d}"
    archive, checksum = release(name)
    (tmp_path / "web.tar").write_bytes(archive)
    eventually(lambda: node.attempt("get", "--raw", f"/api/v1/nodes/{NODE}/proxy/healthz"), timeout=120, interval=1)
    shell(node, f"kybern image push {tmp_path}/web.tar")
    labels, container = {"app": "web"}, {"name": "web", "image": f"web:{name}"}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [container]}}
    spec = {"selector": {"matchLabels": labels}, "strategy": {"type": "Recreate"}, "template": template}
    node.apply(document("Deployment", "web", "apps/v1", spec=spec))

    def serves():
        return checksum in (node.attempt("exec", "deployment/web", "--", "sh", "-c", "cat /data/* | sha256sum") or "")

    def has_come():
        folders = ("containerd/*.overlayfs/snapshots/*/fs", "docker/overlay2/*/diff")
        return any(any(node.lab.data(NODE).glob(f"{folder}/{name}.{moment}")) for folder in folders)

    def report():
        return f"{node.attempt('describe', 'pods')}\n{node.lab.log(NODE, 'node').read_text(errors='replace')[-3000:]}"

    eventually(serves if moment == "ready" else has_come, report, timeout=120, interval=0.005)
    disk.cut_power(commits_journal=commits_journal)
    eventually(serves, report, timeout=120, interval=2)
    print(f"{name}: {node.lab.log(NODE, 'node').read_bytes().count(b'damaged files')} layers repaired so far")
