"""Changes volumes to new directories, all of them or none, and cleans up. Writes PersistentVolumes and claims' holds.

Each volume first notes its new directory and the other volumes, and gets a hold that keeps pods away. One conditional
write then changes the first volume. From there on, whoever leads changes the others too; until then, whoever leads
can call it off, with a write to that same volume. The holds go last, so no pod sees a mixture.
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
from kybern.api.helpers import replication
from kybern.api.helpers.backups.volume_backups import encode
from kybern.api.helpers.backups.volume_transfers import (
    LEFTOVER_EVENT,
    PROVISIONAL,
    TRANSFER,
    Directory,
    Transfer,
    transfer_of,
)
from kybern.api.helpers.volume_binding import host_path_of
from kybern.api.kinds.core.volumes import (
    ACCEPT_DATA_LOSS,
    LOCAL_FINALIZER,
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    VOLUME_HOLD,
    VOLUME_IDENTITY,
    VOLUME_NODE,
)
from kybern.api.types import Node, Pod, decode
from kybern.backups.errors import BackupError
from kybern.client.events import WARNING
from kybern.document import Document
from kybern.key import Key
from kybern.pb.v1 import node_agent_pb2 as pb
from master.controllers.backups import planning
from master.controllers.backups.agents import ask_node
from master.controllers.backups.backup import Backups, message_of
from master.controllers.storage.persistent_volumes import NO_SOURCE, node_affinity_of, source_on
from master.controllers.storage.replicated.volumes import ANYWHERE
from master.controllers.util.volumes import Item, claims_of

_REMOVE_TIMEOUT = 600.0
_MAX_CONFLICTS = 5


def transfer_in(volume: Item | None) -> Transfer | None:
    """The transfer that a volume is part of."""
    return transfer_of(volume.metadata.annotations) if volume is not None else None


def is_switched(volume: Item) -> bool:
    """Whether a volume has the new directory of its transfer."""
    return (transfer := transfer_in(volume)) is not None and host_path_of(volume) == transfer.target.path


@contextlib.contextmanager
def unless_gone() -> Iterator[None]:
    """For a write with a uid: the object may be deleted, or replaced by another with its name."""
    try:
        yield
    except StatusError as error:
        if error.reason not in (Reason.NOT_FOUND, Reason.CONFLICT):
            raise


class Switching:
    """Methods raise BackupError, and StatusError when the API does not answer."""

    def __init__(self, backups: Backups) -> None:
        self._ask = backups.ask
        self._events = backups.controller.events
        self._client = backups.controller.client
        self._nodes = backups.caches.nodes

    async def find(self, name: str) -> Item | None:
        """A volume, by a live read."""
        try:
            return decode(await self._client.get(PERSISTENT_VOLUMES, name), Item)
        except StatusError as error:
            # The name may be a tenant's, and none that a volume can have.
            if error.reason not in (Reason.NOT_FOUND, Reason.BAD_REQUEST):
                raise
            return None

    async def _update(self, name: str, change: Callable[[Item], Document]) -> None:
        """Patch a volume, on condition that it is still as `change` saw it."""
        for attempts_left in reversed(range(_MAX_CONFLICTS)):
            if (volume := await self.find(name)) is None:
                raise BackupError(f"volume {name} was deleted meanwhile")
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
        """Note the new directory before it exists, so that it is never forgotten. `notes` keep new pods away."""

        def change(volume: Item) -> Document:
            if volume.deleting or host_path_of(volume) != old_path:
                raise BackupError(f"volume {name} is being deleted, or has just changed")
            if (earlier := transfer_in(volume)) is not None and earlier != transfer:
                self._give_up(volume, _leftover(volume, earlier))
            return {"metadata": {"annotations": {TRANSFER: encode(transfer), **notes}}}

        await self._update(name, change)

    async def commit(self, begun: Mapping[str, Transfer], obsolete: Mapping[str, Directory | None]) -> None:
        """Make the transfer of these volumes take effect. `obsolete` is what each may remove afterwards."""
        # The first comes last, so that the others have all that another leader needs to change them.
        for index, (name, transfer) in reversed(list(enumerate(begun.items()))):

            def change(volume: Item, transfer: Transfer = transfer, decides: bool = index == 0) -> Document:
                if transfer_in(volume) != transfer or volume.deleting:
                    raise BackupError(f"volume {volume.name} was changed meanwhile")
                ready = replace(transfer, obsolete=obsolete[volume.name])
                return (
                    self._switch(volume, ready) if decides else {"metadata": {"annotations": {TRANSFER: encode(ready)}}}
                )

            await self._update(name, change)

    def _switch(self, volume: Item, transfer: Transfer) -> Document:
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
        spec: Document = {**NO_SOURCE, **source_on(node, target.path), "nodeAffinity": affinity}
        if transfer.new_for:
            spec["claimRef"] = {"uid": transfer.new_for}
            meta["finalizers"] = list(dict.fromkeys((*volume.metadata.finalizers, LOCAL_FINALIZER)))
        return {"metadata": meta, "spec": spec}

    async def end(self, name: str) -> None:
        """Complete a volume's transfer if it has taken effect, or else call it off; and let pods start again."""
        if (volume := await self.find(name)) is None or (own := transfer_in(volume)) is None or own.ended:
            return
        members = []
        for other, identity in (own.volumes or {name: own.target.identity}).items():
            member = await self.find(other)
            if member is not None and (transfer := transfer_in(member)) and transfer.target.identity == identity:
                members.append((member, transfer))
        if any(is_switched(member) for member, _ in members):
            await self._complete(members)
            return
        for member, transfer in members:
            # Not read again: a change of the first volume whose answer was lost must make this fail.
            hold = {} if transfer.new_for else {VOLUME_HOLD: None}
            values = {TRANSFER: encode(replace(transfer, ended=True)), **hold}
            meta = {"uid": member.uid, "resourceVersion": member.metadata.resource_version, "annotations": values}
            await self._client.patch(PERSISTENT_VOLUMES, member.name, {"metadata": meta})

    async def _complete(self, members: Sequence[tuple[Item, Transfer]]) -> None:
        for member, transfer in members:
            if not is_switched(member):
                await self._update(member.name, functools.partial(self._switch, transfer=transfer))
        for member, transfer in members:
            owner = member.spec.get("claimRef") or {}
            if uid := transfer.new_for or owner.get("uid"):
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
        """End a volume's transfer, however far it got; returns False while a directory is left to remove."""
        await self.end(name)
        if (volume := await self.find(name)) is None or TRANSFER not in volume.metadata.annotations:
            return True
        if (transfer := transfer_in(volume)) is not None:
            pending_new = bool(transfer.new_for) and not is_switched(volume)
            if not pending_new:
                await self._remove_leftovers(volume)
            if not await self._remove(volume, _leftover(volume, transfer)):
                return False
            if pending_new:
                with unless_gone():
                    await self._client.delete(PERSISTENT_VOLUMES, name, uid=volume.uid)
                return True
        meta = {"uid": volume.uid, "annotations": {TRANSFER: None, VOLUME_HOLD: None}}
        with unless_gone():
            await self._client.patch(PERSISTENT_VOLUMES, name, {"metadata": meta})
        return True

    async def bound_pods(self, namespace: str, claims: Sequence[Key]) -> list[Pod]:
        """The pods with a node that have one of the claims. A live read: the cache may miss one just scheduled."""
        pods = (decode(item, Pod) for item in (await self._client.list(resources.PODS, namespace)).items)
        return [pod for pod in pods if pod.spec.node_name and not pod.finished and set(claims) & set(claims_of(pod))]

    async def delete_pod(self, pod: Pod) -> None:
        """Begin to delete a pod."""
        if not pod.deleting:
            with unless_gone():
                await self._client.delete(resources.PODS, pod.name, pod.namespace, uid=pod.uid)

    async def _remove_leftovers(self, volume: Item) -> None:
        """A scheduler that had not seen the hold yet may have sent a pod to the old node, where it would wait."""
        owner, directory = volume.spec.get("claimRef") or {}, planning.directory_of(volume)
        claim = Key(owner.get("namespace", ""), owner.get("name", ""))
        for pod in await self.bound_pods(claim.namespace, [claim]):
            if (
                directory
                and not replication.of_volume(volume)
                and pod.spec.node_name != directory.node
                and pod.controller
            ):
                await self.delete_pod(pod)

    async def _remove(self, volume: Item, directory: Directory | None) -> bool:
        if directory is None:
            return True
        # A replicated file system is wherever its primary is now. One that the volume has never had goes as a whole.
        record = replication.in_force(volume.metadata.annotations, {"local": {"path": directory.path}})
        if record is not None and replication.of_volume(volume) is None:
            return True
        node = self._nodes.get(Key("", record.primary if record is not None else directory.node))
        if node is None or planning.is_fenced(node):
            self._give_up(volume, directory)
            return True
        if node.ready:
            request = pb.VolumeRequest(step=pb.VolumeRequest.REMOVE, directory=message_of(directory))
            try:
                async with asyncio.timeout(_REMOVE_TIMEOUT):
                    await ask_node(self._ask, node, request)
            except (BackupError, TimeoutError) as error:
                text = f"{directory.path} is not removed yet: {str(error) or 'it takes long'}"
                self._events.record(volume, LEFTOVER_EVENT, text, type=WARNING)
            else:
                return True
        return False

    def _give_up(self, about: Item, directory: Directory | None) -> None:
        if directory is not None:
            text = f"{directory.path} on node {directory.node} is not needed, and could not be removed"
            self._events.record(about, "VolumeFailedDelete", text, type=WARNING)


def _leftover(volume: Item, transfer: Transfer) -> Directory | None:
    """The directory that the volume does not need."""
    return transfer.obsolete if is_switched(volume) else transfer.target
