"""A real API server, and a node whose agent has the real steps for volumes in a test's folder."""

from __future__ import annotations

import asyncio
import contextlib
import os
import subprocess
from collections.abc import AsyncIterator
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest import mock

from kybern.api import resources
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PROVISIONED_BY, VOLUME_IDENTITY
from kybern.api.kinds.rbac import ROLE_BINDINGS
from kybern.api.records.backups import namespace_uids
from kybern.api.records.backups.volume_backups import Backup
from kybern.api.records.backups.volume_transfers import new_claim
from kybern.backups.marks import PARTIAL
from kybern.client.kubeconfig import read_access
from kybern.client.objects import ObjectsClient
from kybern.clock import LoopClock, SystemClock
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster, VolumeBackup
from kybern.document import Document
from kybern.pb.v1 import node_agent_pb2 as pb
from master.controllers.backups.repository import Destinations
from node.backup.scratch import Scratch
from node.backup.steps import VolumeSteps
from node.runtime.fake.runtime import FakeRuntime
from node.serving.service import NodeAgentServer
from node.volumes import identity
from tests.integration.control.served import ServedWorld, serving
from tests.integration.logs.site import make, register
from tests.integration.rest.serving import Served, node_tls, serve
from tests.integration.ui.cluster import token
from tests.ports import free_port


@dataclass
class Site:
    """The cluster. No controller runs, so a test binds its claims itself."""

    world: ServedWorld
    served: Served
    agent: NodeAgentServer
    steps: VolumeSteps
    disks: RoomyDisks
    settings: LiveSettings
    folder: Path

    def api(self, bearer: str = "") -> ObjectsClient:
        access = read_access([self.served.kubeconfig()])
        return ObjectsClient(replace(access, certificate=b"", key=b"", token=bearer) if bearer else access)

    async def namespace(self, name: str) -> Document:
        namespace = await make(self.world, resources.NAMESPACES, {"metadata": {"name": name}})
        await make(self.world, resources.SERVICE_ACCOUNTS, {"metadata": {"name": "default"}}, name)
        return namespace

    async def editor(self, name: str, namespace: str) -> str:
        """A token with the rules of the role `edit` in a namespace. No controller aggregates them here."""
        binding = {
            "metadata": {"name": f"{name}-views"},
            "roleRef": {"kind": "ClusterRole", "name": "system:aggregate-to-view"},
            "subjects": [{"kind": "ServiceAccount", "name": name, "namespace": "kube-system"}],
        }
        await make(self.world, ROLE_BINDINGS, binding, namespace)
        return await token(self.world, name, "system:aggregate-to-edit", namespace)

    async def claim(self, namespace: str, name: str, *, provisioned: bool = True) -> Path:
        """Create a claim that is bound to a directory on the node, and return that."""
        path, volume = self.folder / "volumes" / f"{namespace}-{name}", f"{namespace}-{name}"
        identity.write(path, volume)
        document = new_claim(name, "1Gi", "local")
        document["spec"]["volumeName"] = volume
        claim = await make(self.world, PERSISTENT_VOLUME_CLAIMS, document, namespace)
        term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["n1"]}]}
        spec = {
            "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": str(path)},
            "claimRef": {"namespace": namespace, "name": name, "uid": claim["metadata"]["uid"]},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
        }  # fmt: skip
        notes = {VOLUME_IDENTITY: volume, **({PROVISIONED_BY: "kybern.io/local"} if provisioned else {})}
        await make(self.world, PERSISTENT_VOLUMES, {"metadata": {"name": volume, "annotations": notes}, "spec": spec})
        await self.mark_bound(namespace, name)
        return path

    async def mark_bound(self, namespace: str, name: str) -> None:
        status = {"status": {"phase": "Bound"}}
        await self.world.client.patch(PERSISTENT_VOLUME_CLAIMS, name, status, namespace, subresource="status")

    async def back_up(self, namespace: str, name: str, *uids: str) -> list[Backup]:
        """Back a claim up as the controller would, once for each UID that its namespace is to have had."""
        opener = Destinations(self.world.client, self.settings, SystemClock(), lambda _, step: self.steps.run(step))
        destination, volume, backups = await opener.open(), f"{namespace}-{name}", []
        listing = await destination.prepare(repository := destination.repository(namespace))
        for uid in uids:
            step = pb.VolumeRequest(
                step=pb.VolumeRequest.BACK_UP, repository=await destination.node_access(repository), claim=name,
                directory=pb.VolumeDirectory(path=str(self.folder / "volumes" / volume), identity=volume),
                tags=[PARTIAL, f"{namespace_uids.TAG}={uid}"],
            )  # fmt: skip
            saved = (await self.steps.run(step)).backups[0]
            backup, listing = await destination.commit(
                repository, listing, saved.id, datetime.now(UTC), tags=saved.tags, host=name, path=saved.path
            )
            backups.append(backup)
        return backups


class RoomyDisks:
    """Disks that grant every temporary copy, unless `has_room` is cleared."""

    has_room = True

    def add(self, holder: object) -> None:
        pass

    @contextlib.asynccontextmanager
    async def scratch(self, path: Path, size: int) -> AsyncIterator[bool]:
        yield self.has_room

    async def is_short(self, path: Path) -> bool:
        return False


def steps_in(folder: Path, disks: Any = None) -> VolumeSteps:
    """A node's steps, with room for temporary copies unless `disks` refuse it."""
    (folder / "node/backups").mkdir(parents=True)
    with mock.patch("node.backup.volume_reader.Scratch", lambda records, _: Scratch(records, disks or RoomyDisks())):
        return VolumeSteps(folder / "node", FakeRuntime(SystemClock(), 0))


@contextlib.asynccontextmanager
async def site_in(folder: Path) -> AsyncIterator[Site]:
    """The cluster, with its files in a folder."""
    clock = LoopClock(datetime.now(UTC) - timedelta(seconds=asyncio.get_running_loop().time()))
    (folder / "destination").mkdir(parents=True)
    settings = LiveSettings(Cluster(volume_backup=VolumeBackup(destination=str(folder / "destination"))))
    async with (
        serving(nodes=0, clock=clock) as world,
        serve(
            world.server.handlers, world.server.authenticator, folder, client=world.client, settings=settings
        ) as rest,
    ):
        address, steps = f"127.0.0.1:{free_port()}", steps_in(folder, disks := RoomyDisks())
        await register(world, "n1", address)
        agent = NodeAgentServer(address, node_tls(folder, "n1"), FakeRuntime(SystemClock(), 0), name="n1")
        agent.service.volume_step = steps.run
        await agent.start()
        try:
            yield Site(world, rest, agent, steps, disks, settings, folder)
        finally:
            await agent.stop(0)
            await steps.close()


def fill(volume: Path) -> None:
    """Give a volume one file of each kind that an export must keep."""
    (volume / "closed").mkdir()
    (volume / "closed/a b\n").write_text("rows")
    (volume / "hard").hardlink_to(volume / "closed/a b\n")
    (volume / "link").symlink_to("/etc/passwd")
    (volume / "large").write_bytes(os.urandom(5 << 20))
    with (volume / "sparse").open("wb") as file:
        file.seek(64 << 20)
        file.write(b"end")
    os.mkfifo(volume / "fifo")
    for path, mode in ((volume / "hard", 0o4750), (volume / "closed", 0o500), (volume, 0o2700)):
        os.chown(path, 70, 71)
        path.chmod(mode)


def listing(root: Path) -> list[bytes]:
    """The names, kinds, modes, owners, links, times and digests of a folder's files."""
    script = r"find . -printf '%p %y %m %U:%G %n %l %T@\0'; find . -type f -exec md5sum -z {} +"
    return sorted(subprocess.run(["sh", "-c", script], cwd=root, capture_output=True, check=True).stdout.split(b"\0"))
