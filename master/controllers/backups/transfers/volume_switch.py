"""Switches a group of volumes to new directories atomically, and cleans up afterwards.

This is the commit protocol of a transfer: a restore, move, import or conversion (`transfer.py`). A volume's old
directory is the source, and its new one the target. The steps are:

1. `begin` records the target and the other volumes on each PersistentVolume, and adds a hold: an annotation that keeps
   new pods away.
2. `commit` switches the first volume in one conditional write. Before that write, any leading master can abort the
   transfer by writing to that same volume.
3. `end` switches the other volumes, or aborts an uncommitted transfer. It removes the holds last, so no pod sees a
   mixture of old and new data. Any leader can do this.
4. `settle` removes the unused directory, and then the record.

The nodes are asked before another leader's transfer is aborted, and before any directory is removed (`evidence.py`).
Writes PersistentVolumes and the holds and classes of claims.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import Callable, Iterator, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.volume_binding import claim_key, host_path_of
from kybern.api.kinds.core.volumes import (
    ACCEPT_DATA_LOSS,
    LOCAL_FINALIZER,
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    PROVISIONER,
    STORAGE_PROVISIONER,
    VOLUME_HOLD,
    VOLUME_IDENTITY,
    VOLUME_NODE,
)
from kybern.api.records import replication
from kybern.api.records.backups import namespace_uids
from kybern.api.records.backups.volume_transfers import (
    LEFTOVER_EVENT,
    MOVED_TO_CLASS,
    PROVISIONAL,
    TRANSFER,
    Directory,
    Transfer,
    transfer_of,
)
from kybern.api.records.record_json import encode
from kybern.api.types import Node, Pod, decode
from kybern.backups.errors import BackupError
from kybern.client.events import WARNING
from kybern.client.interface import WriteOptions
from kybern.document import Document
from kybern.key import Key
from kybern.pb.v1 import node_agent_pb2 as pb
from master.controllers.backups import volume_location
from master.controllers.backups.agents import ask_node
from master.controllers.backups.backup import Backups, message_of
from master.controllers.backups.transfers import evidence
from master.controllers.backups.transfers.evidence import Disposal, Ending, Seen
from master.controllers.storage.persistent_volumes import NO_SOURCE, node_affinity_of
from master.controllers.storage.replicated.volumes import ANYWHERE
from master.controllers.util.volumes import Item, claims_of
from master.request_gate import has_epoch_changed

_REMOVE_TIMEOUT = 600.0
_INSPECT_TIMEOUT = 60.0
_MAX_CONFLICTS = 5


def transfer_in(volume: Item | None) -> Transfer | None:
    """Return the record of the restore, move or import that a volume is part of, or None."""
    return transfer_of(volume.metadata.annotations) if volume is not None else None


def is_switched(volume: Item) -> bool:
    """Return whether a volume already points to the new directory of its transfer."""
    return (transfer := transfer_in(volume)) is not None and host_path_of(volume) == transfer.target.path


@contextlib.contextmanager
def unless_gone() -> Iterator[None]:
    """Suppress the errors of a write with a UID precondition whose object has been deleted or replaced."""
    try:
        yield
    except StatusError as error:
        if error.reason not in (Reason.NOT_FOUND, Reason.CONFLICT):
            raise


class _VolumeDeletedError(BackupError):
    """A volume has been deleted since it was read."""


class VolumeSwitch:
    """Begins, commits and aborts the switch of PersistentVolumes to new directories, and removes the unused ones.

    Methods raise BackupError, and StatusError when the API does not answer.
    """

    def __init__(self, backups: Backups) -> None:
        self._ask = backups.ask
        self._events = backups.controller.events
        self._client = backups.controller.client
        self._nodes = backups.caches.nodes
        self._caches = backups.caches
        # For each volume, the target of the open transfer that this instance has begun. Such a transfer can be aborted
        # without asking the nodes: controllers restart after a restore of the store, so its record cannot be older than
        # the nodes' disks.
        self._begun: dict[str, Directory] = {}

    async def find(self, name: str) -> Item | None:
        """Read a PersistentVolume from the API, bypassing the cache. Return None if it does not exist."""
        try:
            return decode(await self._client.get(PERSISTENT_VOLUMES, name), Item)
        except StatusError as error:
            # The name may come from a tenant's claim, and so may be invalid.
            if error.reason not in (Reason.NOT_FOUND, Reason.BAD_REQUEST):
                raise
            return None

    async def _update(self, name: str, change: Callable[[Item], Document]) -> None:
        """Apply the patch that `change` builds, on condition that the volume is unchanged. Retry after a conflict."""
        for attempts_left in reversed(range(_MAX_CONFLICTS)):
            if (volume := await self.find(name)) is None:
                raise _VolumeDeletedError(f"volume {name} was deleted meanwhile")
            patch = change(volume)
            patch["metadata"] |= {"uid": volume.uid, "resourceVersion": volume.metadata.resource_version}
            try:
                await self._client.patch(PERSISTENT_VOLUMES, name, patch)
            except StatusError as error:
                if error.reason != Reason.CONFLICT or not attempts_left:
                    raise
            else:
                return

    async def begin(self, name: str, old_path: str, transfer: Transfer, notes: Mapping[str, str]) -> None:
        """Record a transfer on a volume before the new directory exists, so that the directory is never orphaned.

        `notes` are further annotations, such as the hold that keeps new pods away.
        """

        def change(volume: Item) -> Document:
            """Return the patch that records the transfer. Fail if the volume has changed or is being deleted."""
            if volume.deleting or host_path_of(volume) != old_path:
                raise BackupError(f"volume {name} is being deleted, or has just changed")
            if (earlier := transfer_in(volume)) is not None and earlier != transfer:
                self._report_leftover(volume, _leftover(volume, earlier))
            return {"metadata": {"annotations": {TRANSFER: encode(transfer), **notes}}}

        self._begun[name] = transfer.target
        await self._update(name, change)

    async def commit(self, begun: Mapping[str, Transfer], obsolete: Mapping[str, Directory | None]) -> None:
        """Commit a transfer by switching its first volume. `obsolete` has each volume's old directory to remove."""
        # The first volume is written last, so that by then another leader has all it needs to switch the others.
        for index, (name, transfer) in reversed(list(enumerate(begun.items()))):

            def change(volume: Item, transfer: Transfer = transfer, decides: bool = index == 0) -> Document:
                """Return the patch that records the old directory and, with `decides`, switches the volume."""
                if transfer_in(volume) != transfer or volume.deleting:
                    raise BackupError(f"volume {volume.name} was changed meanwhile")
                ready = replace(transfer, obsolete=obsolete[volume.name], revision=volume.metadata.resource_version)
                return (
                    self._switch(volume, ready) if decides else {"metadata": {"annotations": {TRANSFER: encode(ready)}}}
                )

            await self._update(name, change)

    def _switch(self, volume: Item, transfer: Transfer) -> Document:
        """Return the patch that points a volume to the new directory and node of its transfer."""
        target = transfer.target
        node = self._nodes.get(Key("", target.node)) or msgspec.convert({"metadata": {"name": target.node}}, Node)
        affinity, named = node_affinity_of(node)
        if replication.in_force(volume.metadata.annotations, {"local": {"path": target.path}}):
            affinity, named = ANYWHERE, False
        values = {
            TRANSFER: encode(transfer),
            VOLUME_IDENTITY: target.identity,
            VOLUME_NODE: node.name if named else None,
            ACCEPT_DATA_LOSS: None,
        }
        meta: Document = {"annotations": values}
        spec: Document = {**NO_SOURCE, "local": {"path": target.path}, "nodeAffinity": affinity}
        if transfer.storage_class:
            spec["storageClassName"] = transfer.storage_class
            # A move never makes data easier to lose, so the reclaim policy only ever changes to Retain.
            if (kind := self._caches.classes.get(Key("", transfer.storage_class))) and kind.reclaim_policy == "Retain":
                spec["persistentVolumeReclaimPolicy"] = "Retain"
        if transfer.new_for:
            spec["claimRef"] = {"uid": transfer.new_for}
            meta["finalizers"] = list(dict.fromkeys((*volume.metadata.finalizers, LOCAL_FINALIZER)))
        return {"metadata": meta, "spec": spec}

    async def set_class(self, claim: Key, uid: str, name: str, *, dry_run: bool = False) -> None:
        """Give a claim the class of its moved volume. Quotas and admission policies may refuse that."""
        kind = self._caches.classes.get(Key("", name))
        values = {MOVED_TO_CLASS: name, STORAGE_PROVISIONER: kind.provisioner if kind else PROVISIONER}
        patch = {"metadata": {"uid": uid, "annotations": values}, "spec": {"storageClassName": name}}
        await self._client.patch(
            PERSISTENT_VOLUME_CLAIMS, claim.name, patch, claim.namespace, options=WriteOptions(dry_run=dry_run)
        )

    async def _follow_class(self, volume: Item, name: str) -> None:
        """Give a claim its new class after the commit. A refusal is only reported, so that the pods can still start."""
        owner = volume.spec["claimRef"]
        try:
            with unless_gone():
                await self.set_class(Key(owner["namespace"], owner["name"]), owner["uid"], name)
        except StatusError as error:
            if error.reason not in (Reason.FORBIDDEN, Reason.INVALID, Reason.BAD_REQUEST):
                raise
            self._events.record(volume, "MoveFailed", f"its claim keeps the old class: {error.message}", type=WARNING)

    async def end(self, name: str) -> bool:
        """Complete a volume's transfer if it is committed, or else abort it, and let pods start again.

        Returns False while the outcome is unknown because a node does not answer.
        """
        while True:
            # If a volume of the group is deleted meanwhile, the attempt is repeated without it, so the loop ends.
            with contextlib.suppress(_VolumeDeletedError):
                return await self._end(name)

    async def _end(self, name: str) -> bool:
        if (volume := await self.find(name)) is None or (own := transfer_in(volume)) is None or own.ended:
            self._begun.pop(name, None)
            return True
        members = []
        for other, identity in (own.volumes or {name: own.target.identity}).items():
            member = await self.find(other)
            if member is not None and (transfer := transfer_in(member)) and transfer.target.identity == identity:
                members.append((member, transfer))
        if any(is_switched(member) for member, _ in members):
            await self._complete(members)
            return True
        ending = Ending.CALL_OFF if self._begun.get(name) == own.target else await self._ending_of(members)
        if ending is Ending.COMPLETE:
            await self._complete_lost_commit(members)
        elif ending is Ending.CALL_OFF:
            await self._abort(members)
        else:
            self._events.record(volume, LEFTOVER_EVENT, undecided(own), type=WARNING)
        return ending is not Ending.WAIT

    async def _ending_of(self, members: Sequence[tuple[Item, Transfer]]) -> Ending:
        """Inspect the old and new directories on their nodes, and decide how an interrupted transfer ends."""
        targets = [await self._inspect(member, transfer.target) for member, transfer in members]
        sources = [await self._inspect_source(member) for member, _ in members]
        return evidence.ending_of(
            targets,
            sources_exist=all(source is not None and source.exists for source in sources),
            deletes_sources=all(member.spec.get("persistentVolumeReclaimPolicy") == "Delete" for member, _ in members),
        )

    async def _complete_lost_commit(self, members: Sequence[tuple[Item, Transfer]]) -> None:
        """Complete a transfer that was committed, but whose commit the store has lost in a restore."""
        for member, _ in members:
            # The restored store may have brought back pods that use the old directory, so those are deleted.
            for pod in await self._pods_with(member):
                if pod.controller:
                    await self.delete_pod(pod)
        await self._complete(members)

    async def _abort(self, members: Sequence[tuple[Item, Transfer]]) -> None:
        """Abort a transfer: mark it as ended on every volume, and release the holds of the volumes that had data."""
        for member, transfer in members:
            # The patch is conditional on the version that was read before. It therefore fails if a commit has been
            # stored meanwhile, even one whose response was lost.
            hold = {} if transfer.new_for else {VOLUME_HOLD: None}
            values = {TRANSFER: encode(replace(transfer, ended=True)), **hold}
            meta = {"uid": member.uid, "resourceVersion": member.metadata.resource_version, "annotations": values}
            await self._client.patch(PERSISTENT_VOLUMES, member.name, {"metadata": meta})

    async def _complete(self, members: Sequence[tuple[Item, Transfer]]) -> None:
        """Switch the remaining volumes of a committed transfer, then release the holds of claims and volumes."""
        for member, transfer in members:
            if not is_switched(member):
                await self._update(member.name, functools.partial(self._switch, transfer=transfer))
        for member, transfer in members:
            owner = member.spec.get("claimRef") or {}
            if uid := transfer.new_for or owner.get("uid"):
                if transfer.storage_class:
                    await self._follow_class(member, transfer.storage_class)
                meta = {"uid": uid, "annotations": {VOLUME_HOLD: None, PROVISIONAL: None}}
                with unless_gone():
                    await self._client.patch(
                        PERSISTENT_VOLUME_CLAIMS, owner["name"], {"metadata": meta}, owner["namespace"]
                    )
            values = {TRANSFER: encode(replace(transfer, ended=True)), VOLUME_HOLD: None}
            await self._client.patch(
                PERSISTENT_VOLUMES, member.name, {"metadata": {"uid": member.uid, "annotations": values}}
            )

    async def settle(self, name: str) -> bool:
        """End a volume's transfer at whatever stage it is, and remove the unused directory and the record.

        Returns False if the clean-up is incomplete and has to be retried.
        """
        if not await self.end(name):
            return False
        if (volume := await self.find(name)) is None or TRANSFER not in volume.metadata.annotations:
            return True
        if (transfer := transfer_in(volume)) is not None:
            # A volume that was created for an aborted transfer has never had data, and is deleted with its directory.
            is_unused_new_volume = bool(transfer.new_for) and not is_switched(volume)
            if not is_unused_new_volume:
                await self._delete_misplaced_pods(volume)
            if not await self._dispose(volume, transfer):
                return False
            if is_unused_new_volume:
                with unless_gone():
                    await self._client.delete(PERSISTENT_VOLUMES, name, uid=volume.uid)
                return True
        meta = {"uid": volume.uid, "annotations": {TRANSFER: None, VOLUME_HOLD: None}}
        with unless_gone():
            await self._client.patch(PERSISTENT_VOLUMES, name, {"metadata": meta})
        return True

    async def bound_pods(self, namespace: str, claims: Sequence[Key]) -> list[Pod]:
        """Return the scheduled, unfinished pods that use any of the claims.

        The pods are read from the API, because the cache may miss a pod that has just been scheduled.
        """
        pods = (decode(item, Pod) for item in (await self._client.list(resources.PODS, namespace)).items)
        return [pod for pod in pods if pod.spec.node_name and not pod.finished and set(claims) & set(claims_of(pod))]

    async def delete_pod(self, pod: Pod) -> None:
        """Begin to delete a pod."""
        if not pod.deleting:
            with unless_gone():
                await self._client.delete(resources.PODS, pod.name, pod.namespace, uid=pod.uid)

    async def _pods_with(self, volume: Item) -> list[Pod]:
        """Return the scheduled, unfinished pods that use a volume's claim."""
        owner = volume.spec.get("claimRef") or {}
        claim = Key(owner.get("namespace", ""), owner.get("name", ""))
        return await self.bound_pods(claim.namespace, [claim])

    async def _delete_misplaced_pods(self, volume: Item) -> None:
        """Delete the controller-owned pods of a volume that are bound to a node which does not have the volume.

        A scheduler that had not seen the hold yet may have sent a pod to the old node, where the pod would be stuck.
        """
        directory = volume_location.directory_of(volume)
        for pod in await self._pods_with(volume):
            if (
                directory
                and not replication.of_volume(volume)
                and pod.spec.node_name != directory.node
                and pod.controller
            ):
                await self.delete_pod(pod)

    def _node_with(self, volume: Item, directory: Directory) -> Node | None:
        """Return the node that has a directory (for a replicated volume, the primary), or None if it is fenced."""
        record = _record_of(volume, directory)
        node = self._nodes.get(Key("", directory.node if record is None else record.disputed or record.primary))
        return None if volume_location.is_fenced(node) else node

    async def _inspect(self, volume: Item, directory: Directory, *, confirm: bool = False) -> Seen:
        """Ask a directory's node for its state.

        With `confirm`, the node also records that the directory is in effect.
        """
        if (node := self._node_with(volume, directory)) is None:
            return Seen.FENCED
        if not node.ready:
            return Seen.NO_ANSWER
        request = pb.VolumeRequest(step=pb.VolumeRequest.INSPECT, directory=message_of(directory), confirm=confirm)
        try:
            async with asyncio.timeout(_INSPECT_TIMEOUT):
                response = await ask_node(self._ask, node, request)
        except (BackupError, TimeoutError):
            return Seen.NO_ANSWER
        if response.unmounted and (record := _record_of(volume, directory)) is not None and record.blank:
            # The replicated file system does not exist yet, and may never be made, so waiting for it could last for
            # ever. If the record is wrong about that, the nodes set their copies aside instead of deleting them.
            return Seen.MISSING
        return evidence.seen_in(response)

    async def _inspect_source(self, volume: Item) -> Seen | None:
        """Inspect the old directory of a volume that is not switched. Return None if no pod has ever used it."""
        source = volume_location.directory_of(volume)
        return await self._inspect(volume, source) if source is not None and source.identity else None

    async def _dispose(self, volume: Item, transfer: Transfer) -> bool:
        """Delete or set aside the directory that a transfer has left unused. Return False if that has to wait."""
        directory = _leftover(volume, transfer)
        # The target is confirmed before the source is removed. A later leader that finds the source missing thus always
        # finds a confirmed target, and completes the transfer.
        target = await self._inspect(volume, transfer.target, confirm=is_switched(volume))
        if directory is None:
            return target is not Seen.NO_ANSWER
        if is_switched(volume):
            restored = await has_epoch_changed(self._client, transfer.revision)
            disposal = evidence.disposal_of_source(target, restored=restored)
            if disposal is not Disposal.WAIT and _record_of(volume, directory) and not replication.of_volume(volume):
                # The claim has left its replicated file system, which may never be mounted again. The nodes set its
                # copies aside as a whole, unless the record lets them delete them.
                if disposal is Disposal.DELETE:
                    await self._update(volume.name, _vacated)
                return True
        else:
            source = await self._inspect_source(volume)
            if _record_of(volume, directory) is not None and replication.of_volume(volume) is None:
                # The replicas of an aborted conversion are removed as a whole, together with the transfer's record.
                # Nodes keep any replica that a claim has used.
                if target is Seen.MISSING or source is None or source.exists:
                    return True
                disposal = Disposal.WAIT
            else:
                disposal = evidence.disposal_of_target(target, source)
            if target is Seen.MISSING:
                # The identity is cleared, so that the node spares the directory in case its disk has been mounted since
                # the inspection.
                directory = replace(directory, identity="")
        return await self._remove(volume, directory, disposal)

    async def _remove(self, volume: Item, directory: Directory, disposal: Disposal) -> bool:
        """Have a directory's node carry out a disposal. Return False if the disposal has to be retried."""
        if (node := self._node_with(volume, directory)) is None:
            self._report_leftover(volume, directory)
            return True
        if node.ready and disposal is Disposal.WAIT:
            text = f"{directory.path} stays until both the old and the new directory have been seen"
            self._events.record(volume, LEFTOVER_EVENT, text, type=WARNING)
        elif node.ready:
            step = pb.VolumeRequest.REMOVE if disposal is Disposal.DELETE else pb.VolumeRequest.SET_ASIDE
            request = pb.VolumeRequest(step=step, directory=message_of(directory), overwritten=_overwritten(volume))
            try:
                async with asyncio.timeout(_REMOVE_TIMEOUT):
                    await ask_node(self._ask, node, request)
            except (BackupError, TimeoutError) as error:
                text = f"{directory.path} is not removed yet: {str(error) or 'it takes long'}"
                self._events.record(volume, LEFTOVER_EVENT, text, type=WARNING)
            else:
                return True
        return False

    def _report_leftover(self, about: Item, directory: Directory | None) -> None:
        """Record a warning event which says that a leftover directory stays on its node."""
        if directory is not None:
            text = f"{directory.path} on node {directory.node} is left over from a transfer, and stays there"
            self._events.record(about, "VolumeFailedDelete", text, type=WARNING)


def undecided(transfer: Transfer) -> str:
    """Return the message for an interrupted transfer whose outcome is unknown because a node does not answer."""
    return (
        f"an interrupted transfer may have left the claim's newest data on node {transfer.target.node}, "
        "which cannot be checked now. Bring that node back, or fence it"
    )


def _record_of(volume: Item, directory: Directory) -> replication.Replication | None:
    """Return the replication record of the file system that a directory is in, or None if that is not replicated."""
    return replication.in_force(volume.metadata.annotations, {"local": {"path": directory.path}})


def _vacated(volume: Item) -> Document:
    """Return the patch which tells the nodes that their copies of a volume hold nothing that its claim needs."""
    record = replication.record_of(volume.metadata.annotations)
    return replication.patch_for(volume, replace(record, vacated=True)) if record is not None else {"metadata": {}}


def _overwritten(volume: Item) -> pb.TrashEntry | None:
    """Return the trash entry for a volume's old files, or None unless a restore or import has replaced them."""
    if (transfer := transfer_in(volume)) is None or not transfer.overwrites or not is_switched(volume):
        return None
    return pb.TrashEntry(
        claim=claim_key(volume),
        storage=str((volume.spec.get("capacity") or {}).get("storage", "")),
        storage_class=volume.spec.get("storageClassName", ""),
        access_modes=volume.spec.get("accessModes"),
        namespace_uid=volume.metadata.annotations.get(namespace_uids.NAMESPACE_UID, ""),
    )


def _leftover(volume: Item, transfer: Transfer) -> Directory | None:
    """Return the directory to remove after a transfer: the old directory after a switch, and otherwise the new."""
    return transfer.obsolete if is_switched(volume) else transfer.target
