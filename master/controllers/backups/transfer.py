"""Restores and moves: a new directory is filled, and one write of the PersistentVolume makes it the claim's.

Until that write the old directory is untouched, so an interruption changes nothing. Afterwards nothing names the old
one, so a node that returns neither uses nor removes it. Writes PersistentVolumes; deletes the pods that use them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import PurePosixPath

import msgspec

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import volume_backups
from kybern.api.helpers.volume_backups import TRANSFER, Backup, Directory, Request, Transfer
from kybern.api.helpers.volume_binding import class_of, host_path_of
from kybern.api.kinds.core.volumes import (
    ACCEPT_DATA_LOSS,
    PERSISTENT_VOLUMES,
    PROVISIONER,
    VOLUME_HOLD,
    VOLUME_IDENTITY,
    VOLUME_NODE,
)
from kybern.api.names import FILE_NAME_LENGTH
from kybern.api.types import Node, Pod, decode
from kybern.client.events import WARNING
from kybern.document import Document
from kybern.duration import format_age
from kybern.key import Key
from kybern.pb.v1 import node_agent_pb2 as pb
from master.controllers.backups import planning
from master.controllers.backups.backup import Backups, message_of
from master.controllers.backups.repository import BackupError, NoRepositoryError, Repository, Step, ask_node
from master.controllers.storage.persistent_volumes import new_volume, node_affinity_of, unsupported
from master.controllers.util.volumes import Item, claims_of

# Tells the user what is being done.
Progress = Callable[[str], Awaitable[None]]

_POLL_INTERVAL = 0.5
_BIND_TIMEOUT = 30.0
# Seconds that pods have to go, beyond their grace period.
_STOP_TIMEOUT = 120.0
_MAX_GRACE = 3600
_REMOVE_TIMEOUT = 600.0


@dataclass(frozen=True, slots=True)
class Outcome:
    """What was done, and what the user should know besides."""

    message: str
    warnings: tuple[str, ...] = ()


class Transfers:
    """Methods raise BackupError, and StatusError when the API does not answer. Call `settle` after each, always."""

    def __init__(self, backups: Backups) -> None:
        self._backups = backups
        self._controller = backups.controller
        self._client = backups.controller.client
        self._caches = backups.caches

    async def restore(self, claim: Item, request: Request, progress: Progress) -> Outcome:
        """Give a claim the files of a backup."""
        repository = await self._backups.repository(claim.namespace)
        old = self._backups.directory(claim) if claim.spec.get("volumeName") else None
        if old is not None:
            await self._check_replaceable(claim, old, request)
        target = self._choose_node(claim, request.node, old)
        backup = await self._choose_backup(repository, target, request.source or claim.name, request.backup)
        if old is None:
            claim = await self._provision(claim, target)
            old = self._backups.directory(claim)
        volume = await self._begin(claim, request, old, target, f"it is being restored on node {target.name}")
        await progress(f"restoring backup {backup.short_id} on node {target.name}")
        await self._fill(repository, target, volume, backup.id)
        await progress("stopping the pods that use the claim")
        await self._stop_pods(claim, old)
        # A pod may have written its first files meanwhile, or the node may be back.
        old = planning.directory_of(await self._read(volume.name)) or old
        state = await self._check_replaceable(claim, old, request)
        warnings = await self._switch(volume, target, old, state)
        age = format_age((self._controller.clock.now() - backup.time).total_seconds())
        return Outcome(f"restored backup {backup.short_id} ({age} old) on node {target.name}", warnings)

    async def move(self, claim: Item, request: Request, progress: Progress) -> Outcome:
        """Take a claim's files to another node, through a backup."""
        repository = await self._backups.repository(claim.namespace)
        old, source = self._backups.source(claim)
        if request.node == source.name:
            return Outcome(f"is on node {source.name} already")
        if not request.node:
            raise BackupError("a move needs the node that gets the volume")
        target = self._choose_node(claim, request.node, old)
        self._check_pods(claim)
        if reason := (await self._inspect(source, old)).missing:
            raise BackupError(f"the volume's data is missing: {old.path} on node {source.name} {reason}")
        # Whatever can fail beforehand should, while the pods still run.
        await self._backups.prepare(repository, claim, source)
        await repository.backups([target])
        volume = await self._begin(claim, request, old, target, f"it is being moved to node {target.name}")
        await progress("stopping the pods that use the claim")
        await self._stop_pods(claim, old)
        await progress(f"backing up on node {source.name}")
        backup = await self._backups.run(claim, stopped=True)
        await progress(f"restoring on node {target.name}")
        await self._fill(repository, target, volume, backup.id)
        warnings = await self._switch(volume, target, old, await self._inspect(source, old))
        return Outcome(f"moved from node {source.name} to node {target.name}", warnings)

    async def _choose_backup(self, repository: Repository, node: Node, source: str, prefix: str) -> Backup:
        try:
            return volume_backups.choose(await repository.backups([node]), source, prefix)
        except LookupError as error:
            raise BackupError(f"{error}; `kybern volume list` shows the backups") from error
        except NoRepositoryError as error:
            raise BackupError(f"claim {source} has no backup: {error}") from error

    async def _check_replaceable(self, claim: Item, old: Directory, request: Request) -> pb.VolumeResponse | None:
        """The state of the directory that a restore replaces; None if its node is fenced."""
        node = self._caches.nodes.get(Key("", old.node))
        if node is None or planning.is_fenced(node):
            return None
        if not node.ready:
            raise BackupError(
                f"the volume is on node {node.name}, which is not ready but may still run its pods. "
                f"Bring it back; or make sure that the machine is off, and add --fence {node.name}"
            )
        state = await self._inspect(node, old)
        if state.has_files and not state.missing and not request.overwrite:
            raise BackupError(
                f"claim {claim.name} has files on node {node.name}. Add --overwrite to replace them, "
                f"or restore next to them: kybern volume restore NEW-CLAIM --from {request.source or claim.name}"
            )
        self._check_pods(claim)
        return state

    def _check_pods(self, claim: Item) -> None:
        for pod in self._caches.pods_of(claim.key):
            if pod.spec.node_name and pod.controller is None and not pod.deleting:
                raise BackupError(f"pod {pod.name} uses the claim, and nothing would create it again; delete it first")

    def _choose_node(self, claim: Item, named: str, old: Directory | None) -> Node:
        users, nodes = self._caches.pods_of(claim.key), self._caches.nodes
        # A pod runs where all of its volumes are.
        siblings = filter(None, (self._caches.claims.get(key) for pod in users for key in claims_of(pod)))
        volumes = filter(None, (self._caches.volume_of(other) for other in siblings if other.uid != claim.uid))
        preferred = [d.node for d in (*map(planning.directory_of, volumes), old) if d is not None]
        kind = self._caches.classes.get(Key("", class_of(claim)))
        return planning.choose_node(nodes.all(), self._caches.pods.all(), kind, users, named=named, preferred=preferred)

    async def _inspect(self, node: Node, directory: Directory) -> pb.VolumeResponse:
        request = pb.VolumeRequest(step=Step.INSPECT, directory=message_of(directory))
        return await ask_node(self._backups.ask, node, request)

    async def _read(self, name: str) -> Item:
        return decode(await self._client.get(PERSISTENT_VOLUMES, name), Item)

    async def _patch(self, volume: Item, values: Document, spec: Document | None = None) -> Item:
        """Change annotations and spec, if the volume is still as it was read."""
        meta = {"uid": volume.uid, "resourceVersion": volume.metadata.resource_version, "annotations": values}
        patch = {"metadata": meta, "spec": spec or {}}
        return decode(await self._client.patch(PERSISTENT_VOLUMES, volume.name, patch), Item)

    async def _provision(self, claim: Item, node: Node) -> Item:
        """Give a claim that waits for its first pod a volume; returns the bound claim."""
        kind = self._caches.classes.get(Key("", class_of(claim)))
        if kind is None or kind.provisioner != PROVISIONER or unsupported(claim):
            raise BackupError(f"claim {claim.name} does not get a directory of the provisioner {PROVISIONER}")
        root = kind.parameters.get("path") or self._controller.context.cluster.volumes_dir
        try:
            await self._client.create(PERSISTENT_VOLUMES, new_volume(claim, kind, node, root))
        except StatusError as error:
            if error.reason != Reason.ALREADY_EXISTS:
                raise
        deadline = self._controller.clock.monotonic() + _BIND_TIMEOUT
        while self._controller.clock.monotonic() < deadline:
            await asyncio.sleep(_POLL_INTERVAL / 10)
            if (bound := self._caches.claims.get(claim.key)) is not None and self._caches.volume_of(bound) is not None:
                return bound
        raise BackupError(f"claim {claim.name} was not bound within {_BIND_TIMEOUT:g} s")

    async def _begin(self, claim: Item, request: Request, old: Directory, node: Node, hold: str) -> Item:
        """Note the new directory before it exists, so that it is never forgotten, and keep new pods away."""
        volume = await self._read(claim.spec["volumeName"])
        if volume.deleting or host_path_of(volume) != old.path:
            raise BackupError(f"volume {volume.name} is being deleted, or has just changed")
        if (earlier := volume_backups.transfer_of(volume.metadata.annotations)) is not None:
            self._give_up(claim, _leftover(volume, earlier))
        identity = f"{self._controller.context.rng.getrandbits(64):016x}"
        folder = f"{volume.name}_{claim.namespace}_{claim.name}"[: FILE_NAME_LENGTH - 9]
        target = Directory(node.name, str(PurePosixPath(old.path).with_name(f"{folder}_{identity[:8]}")), identity)
        return await self._patch(
            volume, {TRANSFER: volume_backups.encode(Transfer(request.id, target)), VOLUME_HOLD: hold}
        )

    async def _fill(self, repository: Repository, node: Node, volume: Item, backup: str) -> None:
        await repository.ask(node, Step.RESTORE, directory=message_of(_transfer(volume).target), backup=backup)

    async def _bound_pods(self, claim: Key) -> list[Pod]:
        """With a live read: the cache may miss a pod that was just scheduled."""
        pods = (decode(item, Pod) for item in (await self._client.list(resources.PODS, claim.namespace)).items)
        return [pod for pod in pods if pod.spec.node_name and not pod.finished and claim in claims_of(pod)]

    async def _delete(self, pod: Pod) -> None:
        try:
            await self._client.delete(resources.PODS, pod.name, pod.namespace, uid=pod.uid)
        except StatusError as error:
            if error.reason not in (Reason.NOT_FOUND, Reason.CONFLICT):
                raise

    async def _stop_pods(self, claim: Item, old: Directory) -> None:
        """Return once no pod can write to the old directory: each is gone, and its node says so or is fenced."""
        clock = self._controller.clock
        graces = (pod.spec.termination_grace_period_seconds or 0 for pod in self._caches.pods_of(claim.key))
        deadline = clock.monotonic() + _STOP_TIMEOUT + min(max(graces, default=0), _MAX_GRACE)
        while True:
            node = self._caches.nodes.get(Key("", old.node))
            alive = node is not None and not planning.is_fenced(node)
            if alive:
                self._check_pods(claim)
            pods = self._caches.pods_of(claim.key)
            pods = [pod for pod in pods if pod.spec.node_name] or await self._bound_pods(claim.key)
            for pod in pods:
                if not pod.deleting:
                    await self._delete(pod)
            if not pods and (node is None or not alive or not (await self._inspect(node, old)).in_use):
                return
            if clock.monotonic() > deadline:
                raise BackupError(f"{f'pod {pods[0].name}' if pods else 'a deleted pod'} still uses the claim")
            await asyncio.sleep(_POLL_INTERVAL)

    async def _switch(
        self, begun: Item, node: Node, old: Directory, state: pb.VolumeResponse | None
    ) -> tuple[str, ...]:
        """Make the new directory the volume's; returns warnings."""
        volume, transfer = await self._read(begun.name), _transfer(begun)
        if volume.uid != begun.uid or volume_backups.transfer_of(volume.metadata.annotations) != transfer:
            raise BackupError(f"volume {volume.name} was changed meanwhile")
        if state is not None and state.in_use:
            raise BackupError("a pod has started with the claim meanwhile")
        if reason := (await self._inspect(node, transfer.target)).missing:
            raise BackupError(f"{transfer.target.path} on node {node.name} {reason}")
        retained = volume.spec.get("persistentVolumeReclaimPolicy") != "Delete" and state and state.has_files
        stays = state is None or bool(state.missing) or bool(retained) or self._is_shared(volume, old)
        affinity, named = node_affinity_of(node)
        values = {
            TRANSFER: volume_backups.encode(Transfer(transfer.request, transfer.target, None if stays else old, True)),
            VOLUME_IDENTITY: transfer.target.identity,
            VOLUME_NODE: node.name if named else None,
            VOLUME_HOLD: None,
            ACCEPT_DATA_LOSS: None,
        }
        await self._patch(volume, values, {"hostPath": {"path": transfer.target.path}, "nodeAffinity": affinity})
        if not stays or not old.identity:
            return ()
        return (f"whatever is left of the old data stays in {old.path} on node {old.node}",)

    def _is_shared(self, volume: Item, old: Directory) -> bool:
        """Whether another volume or a pod's hostPath names the directory or a part of it."""
        paths = [host_path_of(other) for other in self._caches.volumes.all() if other.uid != volume.uid]
        pods = (pod for pod in self._caches.pods.all() if pod.spec.node_name == old.node)
        paths += [v.host_path.path for pod in pods for v in pod.spec.volumes if v.host_path is not None]
        return any(PurePosixPath(path).is_relative_to(old.path) for path in paths)

    async def settle(self, name: str) -> bool:
        """End a volume's restore or move, however far it got; returns False while a directory is left to remove."""
        try:
            volume = await self._read(name)
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
            return True
        if TRANSFER not in volume.metadata.annotations:
            return True
        transfer = volume_backups.transfer_of(volume.metadata.annotations)
        if transfer is not None and not transfer.ended:
            # First, so that a switch whose answer was lost cannot arrive after its directory is removed.
            ended = volume_backups.encode(msgspec.structs.replace(transfer, ended=True))
            volume = await self._patch(volume, {TRANSFER: ended, VOLUME_HOLD: None})
        if transfer is not None:
            await self._remove_strays(volume)
            if not await self._remove(volume, _leftover(volume, transfer)):
                return False
        await self._patch(await self._read(name), {TRANSFER: None, VOLUME_HOLD: None})
        return True

    async def _remove_strays(self, volume: Item) -> None:
        """A scheduler that had not seen the hold yet may have sent a pod to the old node, where it would wait."""
        owner, directory = volume.spec.get("claimRef") or {}, planning.directory_of(volume)
        for pod in await self._bound_pods(Key(owner.get("namespace", ""), owner.get("name", ""))):
            if directory and pod.spec.node_name != directory.node and pod.controller and not pod.deleting:
                await self._delete(pod)

    async def _remove(self, volume: Item, directory: Directory | None) -> bool:
        if directory is None:
            return True
        node = self._caches.nodes.get(Key("", directory.node))
        if node is None or planning.is_fenced(node):
            self._give_up(volume, directory)
            return True
        if node.ready:
            request = pb.VolumeRequest(step=Step.REMOVE, directory=message_of(directory))
            try:
                async with asyncio.timeout(_REMOVE_TIMEOUT):
                    await ask_node(self._backups.ask, node, request)
            except (BackupError, TimeoutError) as error:
                text = f"{directory.path} is not removed yet: {str(error) or 'it takes long'}"
                self._controller.events.record(volume, "VolumeFailedDelete", text, type=WARNING)
            else:
                return True
        return False

    def _give_up(self, about: Item, directory: Directory | None) -> None:
        if directory is not None:
            text = f"{directory.path} on node {directory.node} is not needed, and could not be removed"
            self._controller.events.record(about, "VolumeFailedDelete", text, type=WARNING)


def _transfer(volume: Item) -> Transfer:
    if (transfer := volume_backups.transfer_of(volume.metadata.annotations)) is None:
        raise BackupError(f"volume {volume.name} was changed meanwhile")
    return transfer


def _leftover(volume: Item, transfer: Transfer) -> Directory | None:
    """The directory that the volume does not need."""
    return transfer.obsolete if host_path_of(volume) == transfer.target.path else transfer.target
