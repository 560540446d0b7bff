"""Transfers: the restores, moves, imports and conversions that give claims new directories.

`requests.py` starts a transfer for a group of claims that must change together. A conversion turns a local volume into
a replicated one. Each transfer has these steps:

1. Check the request, and choose a node for each claim.
2. Record the transfer on each PersistentVolume, which is created if needed, with a hold: an annotation that keeps new
   pods away.
3. Have the nodes fill the new directories, and delete the pods that use the claims. A move or conversion deletes the
   pods first, because it copies their files: on their node, or through a backup to another one.
4. Commit: switch all volumes to their new directories at once (`volume_switch.py`).
5. `end` removes the holds, and `tidy` removes the directories that are not used.

Until the commit the old directories are untouched, so an interruption changes nothing. Afterwards no volume refers to
them, so a node that returns neither uses nor removes them. A fenced node, which is deleted or known to be off, is not
waited for.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import PurePosixPath
from typing import Protocol

from msgspec.structs import replace

from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.volume_binding import class_of, host_path_of, is_bound, path_in, requested, same_node_as
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PROVISIONER, VOLUME_HOLD
from kybern.api.records import replication
from kybern.api.records.backups.volume_transfers import RECEIVING, TRANSFER, Directory, Request, Transfer, hints_of
from kybern.api.records.record_json import encode
from kybern.api.records.replication import Replication
from kybern.api.syntax.names import FILE_NAME_LENGTH
from kybern.api.types import Node, decode
from kybern.backups.errors import BackupError
from kybern.backups.steps import Step
from kybern.claims.descriptions import describe_claim
from kybern.document import Document
from kybern.duration import format_age
from kybern.formatting import argument
from kybern.key import Key
from kybern.pb.v1 import node_agent_pb2 as pb
from master.controllers.backups import volume_location
from master.controllers.backups.agents import ask_node
from master.controllers.backups.backup import Backups, message_of
from master.controllers.backups.transfers import placement, tenancy
from master.controllers.backups.transfers.sources import Sources
from master.controllers.backups.transfers.volume_switch import VolumeSwitch, is_switched, transfer_in, undecided
from master.controllers.storage.persistent_volumes import BUILT_IN, new_volume, unsupported, volume_name
from master.controllers.storage.replicated.volumes import new_record
from master.controllers.util.volumes import Item, allows, claims_of

Asked = Sequence[tuple[Item, Request]]

_POLL_INTERVAL = 0.5
# The informers' caches can be polled more often, because that sends no request.
_CACHE_POLL_INTERVAL = 0.05
_BIND_TIMEOUT = 30.0
_COPIES_TIMEOUT = 120.0
# Seconds that pods get to terminate, in addition to their grace period.
_STOP_TIMEOUT = 120.0
_MAX_GRACE = 3600
# The seconds that nodes get to reach a new leader, and the seconds between two attempts to ask them.
_RECONNECT_TIMEOUT = 60.0
_RECONNECT_INTERVAL = 5.0


class Progress(Protocol):
    """A function that tells the user what is being done with a claim, with any warnings that apply beforehand."""

    async def __call__(self, claim: Item, message: str, warnings: Sequence[str] = ()) -> None:
        """Publish the message. The warnings stay published until the request ends."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a successful transfer of one claim: a message and warnings for the user."""

    message: str
    warnings: tuple[str, ...] = ()


@dataclass(slots=True)
class _Part:
    """One claim's share of a transfer. `node` is the target, and `old` is None if the claim has no volume yet."""

    claim: Item
    request: Request
    old: Directory | None
    node: Node
    # The record of the replicated file system that a conversion gives the volume.
    record: Replication | None = None
    # The most bytes that a quota allows an import to write; None for no limit.
    limit: int | None = None
    # The class that a move gives the claim, and that class's folder for volumes.
    new_class: str = ""
    root: str = ""
    # Set by `_begin`.
    transfer: Transfer = field(init=False)
    warnings: list[str] = field(default_factory=list)
    namespace_uids: Sequence[str] = ()

    @property
    def directory(self) -> pb.VolumeDirectory:
        """The claim's new directory, as the message for its node."""
        message = message_of(self.transfer.target)
        message.namespace_uids.extend(self.namespace_uids)
        return message


class Transfers:
    """Restores, imports, moves and converts the volumes of claims.

    Each of these operations takes claims of one namespace, returns an outcome for each claim, and must always be
    followed by `end`. Methods raise BackupError, and StatusError when the API does not answer.
    """

    def __init__(self, backups: Backups) -> None:
        self._backups = backups
        self._controller = backups.controller
        self._client = backups.controller.client
        self._caches = backups.caches
        self._sources = Sources(backups)
        self._switch = VolumeSwitch(backups)
        self.settle = self._switch.settle

    async def restore(self, asked: Asked, progress: Progress) -> list[Outcome]:
        """Restore backups into new directories, stop the claims' pods, and switch the claims to those directories."""
        parts = await self._plan_replacement(asked)
        sources = [await self._sources.for_restore(part.claim, part.request, part.node) for part in parts]
        for part, (_, backup) in zip(parts, sources, strict=True):
            await tenancy.check_restore(self._client, part.claim, backup)
        await self._begin(parts, "restored", progress)
        outcomes = []
        for part, (source, backup) in zip(parts, sources, strict=True):
            age = format_age(max((self._controller.clock.now() - backup.time).total_seconds(), 0))
            what = f"backup {backup.short_id} from {backup.origin} ({age} old) on node {part.node.name}"
            await progress(
                part.claim, f"restoring {what}", await self._forecast(part, part.directory, snapshot=source.snapshot)
            )
            await source.fill(part.node, part.directory)
            part.warnings += (f"when the backup was made: {warning}" for warning in backup.warnings)
            outcomes.append(f"restored {what}")
        await self._replace(parts, progress)
        return [Outcome(text, tuple(part.warnings)) for part, text in zip(parts, outcomes, strict=True)]

    async def import_(self, asked: Asked, progress: Progress) -> list[Outcome]:
        """Replace the claims' files with the archives that the user uploads to the nodes during this call."""
        parts = await self._plan_replacement(asked)
        for part in parts:
            size = hints_of(part.claim.metadata.annotations, part.request).size
            part.limit = await tenancy.size_limit(self._client, part.claim, size or 0)
        await self._begin(parts, "imported", progress)
        for part in parts:
            hints = hints_of(part.claim.metadata.annotations, part.request)
            size = 0 if hints.node == part.node.name else hints.size
            await progress(
                part.claim, RECEIVING, await self._forecast(part, part.directory, size=size) if size != 0 else ()
            )
            step = pb.VolumeRequest(step=Step.IMPORT, directory=part.directory, size=size, claim=part.claim.name)
            await ask_node(self._backups.ask, part.node, step)
        await self._replace(parts, progress)
        return [Outcome(f"imported on node {part.node.name}", tuple(part.warnings)) for part in parts]

    async def move(self, asked: Asked, progress: Progress) -> list[Outcome]:
        """Move the claims' volumes to another node or class, while their pods are stopped."""
        parts: list[_Part] = []
        homes, converted = {}, []
        # All checks come first, so that a failure is found while the pods still run.
        for claim, request in asked:
            old, homes[claim.name] = self._backups.source(claim)
            if record := self._backups.replication(claim):
                if request.to_class == record.storage_class and not request.node:
                    converted.append((claim, request.to_class))
                    continue
                if not request.to_class or self._class_for(claim, request.to_class)[0].provisioner != PROVISIONER:
                    raise BackupError(
                        f"claim {claim.name} is replicated on {record.primary} and {record.peer}, and follows its "
                        "pods; drain a node to move them, or give it one copy again with --class local"
                    )
            elif not request.node and not request.to_class:
                raise BackupError("a move needs the node that gets the volume, or its class")
            if record or request.node not in ("", old.node) or request.to_class not in ("", class_of(claim)):
                parts.append(await self._plan_move(claim, request, old, parts))
                await self._check_movable(parts[-1], homes[claim.name], old)
        if parts:
            await self._copy_all(parts, homes, "moved", progress)
        # A claim that an earlier conversion made replicated still names its old class, so only that name is changed.
        for claim, name in converted:
            await self._switch.set_class(claim.key, claim.uid, name)
            await self._client.patch(PERSISTENT_VOLUMES, _volume_name(claim), {"spec": {"storageClassName": name}})
        outcomes = {
            claim.name: Outcome(f"has the class {own.to_class}" if own.to_class else f"is on node {own.node} already")
            for claim, own in asked
        }
        for part in parts:
            way = (
                f"to the class {part.new_class} on" if part.new_class else f"from node {homes[part.claim.name].name} to"
            )
            outcomes[part.claim.name] = Outcome(f"moved {way} node {part.node.name}", tuple(part.warnings))
        return list(outcomes.values())

    async def _plan_move(self, claim: Item, request: Request, old: Directory, earlier: Sequence[_Part]) -> _Part:
        """Choose the node and class for a claim's move. Without a node in the request, it keeps its present node."""
        # A converted claim still has the name of its local class.
        keeps_name = request.to_class in ("", class_of(claim))
        if keeps_name and self._backups.replication(claim) is None:
            return _Part(claim, request, old, await self._choose_node(claim, request.node, old, ()))
        kind, root = self._class_for(claim, request.to_class)
        await self._switch.set_class(claim.key, claim.uid, kind.name, dry_run=True)
        if not keeps_name:
            others = (part.claim for part in earlier if part.new_class not in ("", class_of(part.claim)))
            await tenancy.check_room_in(self._client, [*others, claim], kind)
        node = await self._choose_node(claim, request.node or old.node, old, (), kind=kind)
        part = _Part(claim, request, old, node, new_class=kind.name, root=root)
        if kind.provisioner == replication.PROVISIONER:
            if node.name != old.node:
                raise BackupError(f"a volume of the class {kind.name} follows its pods; leave out --to")
            part.record = new_record(_volume_name(claim), claim, kind, node.name, root)
        return part

    async def convert(self, asked: Asked, progress: Progress) -> list[Outcome]:
        """Convert the claims' local volumes to replicated volumes, copying the files as a move does."""
        parts = []
        for claim, request in asked:
            old, home = self._backups.source(claim)
            if self._backups.replication(claim) is None:
                kind, root = self._class_for(claim, request.storage_class)
                if kind.provisioner != replication.PROVISIONER:
                    raise BackupError(f"storage class {kind.name} is not of the provisioner {replication.PROVISIONER}")
                if not allows(kind, home):
                    raise BackupError(f"the claim is on node {home.name}, which has no DRBD or is not for that class")
                await tenancy.check_class(self._client, claim, kind)
                record = new_record(_volume_name(claim), claim, kind, home.name, root)
                parts.append(_Part(claim, request, old, home, record))
                await self._check_movable(parts[-1], home, old)
        if parts:
            await self._copy_all(parts, {part.claim.name: part.node for part in parts}, "converted", progress)
        done = {part.claim.name: Outcome("converted to a replicated volume", tuple(part.warnings)) for part in parts}
        return [done.get(claim.name) or Outcome("is replicated already") for claim, _ in asked]

    async def _forecast(
        self,
        part: _Part,
        directory: pb.VolumeDirectory,
        *,
        snapshot: pb.VolumeBackup | None = None,
        size: int | None = None,
    ) -> list[str]:
        """Ask the target node which trash entries a restore or import would purge, and return that as warnings.

        The node may refuse the transfer, which raises BackupError.
        """
        step = pb.VolumeRequest(step=Step.FORECAST, directory=directory, snapshot=snapshot, size=size)
        response = await ask_node(self._backups.ask, part.node, step)
        # If the size of the files is unknown, they are assumed to be no larger than their claim.
        is_harmless = snapshot is None and size is None and response.spare_bytes > requested(part.claim)
        warnings = [] if is_harmless else list(response.warnings)
        return [f"on node {part.node.name}, {warning}" for warning in warnings]

    async def _copy_all(self, parts: Sequence[_Part], homes: Mapping[str, Node], verb: str, progress: Progress) -> None:
        """Begin a transfer, stop the pods, copy each claim's files to its new directory, and commit."""
        await self._begin(parts, verb, progress)
        await self._stop_pods(parts, progress)
        for part in parts:
            await self._copy(part, homes[part.claim.name], progress)
        await self._commit(parts, [await self._inspect_old(part) for part in parts])

    async def end_earlier(self, claim: Item) -> None:
        """Complete or abort a claim's previous transfer, which must end before a new transfer begins."""
        if (found := await self._transfer_of(claim)) is None:
            return
        name, transfer = found
        deadline = self._controller.clock.monotonic() + _RECONNECT_TIMEOUT
        while not await self._switch.end(name):
            if self._controller.clock.monotonic() > deadline:
                raise BackupError(undecided(transfer))
            await asyncio.sleep(_RECONNECT_INTERVAL)

    async def end(self, claim: Item, request: Request) -> Outcome | None:
        """Complete or abort the transfer that a claim is part of. Return an outcome if the request took effect."""
        if (found := await self._transfer_of(claim)) is None:
            return None
        name, transfer = found
        await self._switch.end(name)
        volume = await self._switch.find(name)
        if volume is None or transfer.request != request.id or not is_switched(volume):
            return None
        deadline = self._controller.clock.monotonic() + _BIND_TIMEOUT
        while transfer.new_for and self._controller.clock.monotonic() < deadline:
            if (latest := self._caches.claims.get(claim.key)) is None or is_bound(latest):
                break
            await asyncio.sleep(_CACHE_POLL_INTERVAL)
        return Outcome(f"the {request.action} is done: its data is on node {transfer.target.node}")

    async def is_undecided(self, claim: Item) -> bool:
        """Return whether a claim has a transfer that has not ended.

        A restored store may have lost the transfer's commit.
        """
        return (found := await self._transfer_of(claim)) is not None and not found[1].ended

    async def tidy(self, claim: Item) -> None:
        """End a claim's transfer, if it has one, and remove the directory that the transfer has left unused."""
        if (found := await self._transfer_of(claim)) is not None:
            await self.settle(found[0])

    async def _transfer_of(self, claim: Item) -> tuple[str, Transfer] | None:
        """Return the name of a claim's volume and the transfer recorded on it, or None if there is no transfer."""
        volume = await self._switch.find(_volume_name(claim))
        if volume is None or (transfer := transfer_in(volume)) is None:
            return None
        # The volume must refer back to the claim, because a tenant can write any volume's name into a claim.
        owners = (transfer.new_for, (volume.spec.get("claimRef") or {}).get("uid"))
        return (volume.name, transfer) if claim.uid in owners else None

    async def _plan_replacement(self, asked: Asked) -> list[_Part]:
        """Plan a restore or import: check that each claim's files may be replaced, and choose the target nodes."""
        parts: list[_Part] = []
        for claim, request in asked:
            old = self._backups.directory(claim) if claim.spec.get("volumeName") else None
            node = await self._primary_of(claim, request, old)
            await self._check_replaceable(claim, old, request)
            hinted = hints_of(claim.metadata.annotations, request).node
            node = node or await self._choose_node(claim, request.node, old, parts, hinted)
            parts.append(_Part(claim, request, old, node))
        return parts

    async def _primary_of(self, claim: Item, request: Request, old: Directory | None) -> Node | None:
        """Return the node that has a replicated claim's file system mounted, or None if the claim is not replicated."""
        if (record := self._backups.replication(claim)) is None:
            return None
        node = self._caches.nodes.get(Key("", record.primary))
        if node is None or not node.ready or record.primary in record.faults:
            raise BackupError(
                f"the replicated volume of claim {claim.name} is not mounted; if both of its copies are lost, "
                "delete the claim, and a restore creates it again"
            )
        if request.node not in ("", node.name):
            raise BackupError(f"claim {claim.name} is replicated, and mounted on node {node.name}; leave out --to")
        if reason := (await tenancy.closed_nodes(self._controller, self._caches, claim, old)).get(node.name):
            raise BackupError(f"node {node.name} {reason}")
        return node

    async def _replace(self, parts: Sequence[_Part], progress: Progress) -> None:
        """Stop the pods, check again that the old files may be replaced, and commit the transfer."""
        await self._stop_pods(parts, progress)
        states = []
        for part in parts:
            # The old directory is checked again, because a pod may have written its first files meanwhile, or a fenced
            # node may be back.
            if part.old is not None and (volume := await self._switch.find(_volume_name(part.claim))) is not None:
                part.old = volume_location.directory_of(volume) or part.old
            states.append(await self._check_replaceable(part.claim, part.old, part.request))
        await self._commit(parts, states)

    async def _check_replaceable(
        self, claim: Item, old: Directory | None, request: Request
    ) -> pb.VolumeResponse | None:
        """Raise BackupError unless a claim's old directory may be replaced, and return the directory's state.

        Returns None if there is no old directory, or if its node is fenced.
        """
        node = self._live_node(old)
        if old is None or node is None:
            return None
        if not node.ready:
            raise BackupError(
                f"the volume is on node {node.name}, which is not ready but may still run its pods. "
                f"Bring it back; or make sure that the machine is off, and add --fence {node.name}"
            )
        state = await self._ask(node, Step.INSPECT, message_of(old))
        if state.has_files and not state.missing and not request.overwrite:
            command = f"kybern backup volume restore NEW-CLAIM --from {argument(request.source or claim.name)}"
            beside = f", or restore next to them: {command}"
            at_stake = describe_claim(claim, self._controller.clock.now())
            raise BackupError(
                f"claim {at_stake} has files on node {node.name}. Add --overwrite to replace them"
                + (beside if request.action == "restore" else "")
            )
        self._check_pods(claim)
        return state

    async def _check_movable(self, part: _Part, home: Node, old: Directory) -> None:
        """Raise BackupError unless a claim can be moved: its pods can be recreated, and both nodes can copy."""
        self._check_pods(part.claim)
        if reason := (await self._ask(home, Step.INSPECT, message_of(old))).missing:
            raise BackupError(f"the volume's data is missing: {old.path} on node {home.name} {reason}")
        if part.node.name != home.name:
            # The target must answer before the pods are stopped.
            await self._ask(part.node, Step.INSPECT, message_of(old))
            await self._sources.prepare_move(part.claim, home, part.node)

    async def _copy(self, part: _Part, home: Node, progress: Progress) -> None:
        """Copy a claim's files to the new directory, and compare the digests of both directories."""
        old, stays = message_of(self._backups.directory(part.claim)), part.node.name == home.name
        if stays:
            await progress(part.claim, f"copying on node {home.name}")
            await ask_node(
                self._backups.ask, home, pb.VolumeRequest(step=Step.COPY, directory=part.directory, source=old)
            )
        else:
            await progress(part.claim, f"backing up on node {home.name}")
            source = await self._sources.for_move(part.claim)
            await progress(part.claim, f"restoring on node {part.node.name}")
            await source.fill(part.node, part.directory)
        await progress(part.claim, "comparing the copy with the original")
        copy = await self._ask(part.node, Step.DIGEST, part.directory)
        # The original is hashed last, so that its digest covers anything that was written during the copy.
        original = await self._ask(home, Step.DIGEST, old)
        if not copy.digest or copy.digest != original.digest:
            known = f": {'; '.join(original.warnings)}" if original.warnings else ""
            raise BackupError(
                f"the copy of claim {part.claim.name} on node {part.node.name} differs from the original, "
                f"which stays on node {home.name}{known}"
            )
        # These warnings say what a backup does not keep.
        part.warnings += () if stays else original.warnings

    def _check_pods(self, claim: Item) -> None:
        """Raise BackupError if a pod without a controller uses the claim, because nothing would recreate that pod."""
        for pod in self._caches.pods_of(claim.key):
            if pod.spec.node_name and pod.controller is None and not pod.deleting:
                raise BackupError(f"pod {pod.name} uses the claim, and nothing would create it again; delete it first")

    def _live_node(self, directory: Directory | None) -> Node | None:
        """Return a directory's node, or None if there is no directory or the node is fenced."""
        node = self._caches.nodes.get(Key("", directory.node)) if directory is not None else None
        return None if volume_location.is_fenced(node) else node

    async def _choose_node(
        self,
        claim: Item,
        named: str,
        old: Directory | None,
        earlier: Sequence[_Part],
        hinted: str = "",
        *,
        kind: Item | None = None,
    ) -> Node:
        """Choose the node for a claim's new directory: preferably that of its pods' other volumes, or else `hinted`."""
        caches, users = self._caches, self._caches.pods_of(claim.key)
        chosen = {part.claim.key: part.node.name for part in earlier}

        def home(key: Key) -> str:
            """Return the node that has or will get a claim's volume, or an empty string if that is unknown."""
            other = caches.claims.get(key)
            if other is None or key in chosen or VOLUME_HOLD in other.metadata.annotations:
                return chosen.get(key, "")
            volume = caches.volume_of(other)
            directory = volume_location.directory_of(volume) if volume is not None else None
            return directory.node if directory is not None else ""

        # The nodes of the pods' other volumes are preferred, because a pod can run only where all of its volumes are.
        siblings = sorted({key for pod in users for key in claims_of(pod)} - {claim.key}, key=lambda k: k not in chosen)
        siblings += (Key(claim.namespace, name) for name in same_node_as(claim.metadata.annotations))
        preferred = [*filter(None, (*map(home, siblings), hinted)), *([old.node] if old is not None else [])]
        # A pod that is not scheduled yet will run where its volumes are, so it counts against that node's resources.
        waiting = (pod for pod in caches.pods.all() if not pod.spec.node_name)
        expected = {pod.uid: next(filter(None, map(home, claims_of(pod))), "") for pod in waiting}
        expected |= {pod.uid: node for key, node in chosen.items() for pod in caches.pods_of(key)}
        kind = kind or caches.classes.get(Key("", class_of(claim)))
        closed = await tenancy.closed_nodes(self._controller, caches, claim, old)
        return placement.choose_node(
            caches.nodes.all(), caches.pods.all(), kind, users,
            named=named, preferred=preferred, expected=expected, closed=closed,
        )  # fmt: skip

    async def _ask(self, node: Node, step: Step.Step.ValueType, directory: pb.VolumeDirectory) -> pb.VolumeResponse:
        """Run a step that involves only a directory on a node, and return the response."""
        return await ask_node(self._backups.ask, node, pb.VolumeRequest(step=step, directory=directory))

    async def _inspect_old(self, part: _Part) -> pb.VolumeResponse | None:
        """Inspect a claim's old directory. Return None if there is none, or if its node is fenced."""
        node = self._live_node(part.old)
        return None if node is None or part.old is None else await self._ask(node, Step.INSPECT, message_of(part.old))

    async def _begin(self, parts: Sequence[_Part], verb: str, progress: Progress) -> None:
        """Choose the new directories, create any missing volumes, and record the transfer and a hold on each volume."""
        rng = self._controller.context.rng
        # Each new directory gets a random identity, by which its node tells it from any other directory at that path.
        volumes = {_volume_name(part.claim): f"{rng.getrandbits(64):016x}" for part in parts}
        # The new volumes are built before anything is written, because building one may be refused.
        documents = [None if part.old is not None else self._new_volume(part) for part in parts]
        for part, document in zip(parts, documents, strict=True):
            part.namespace_uids = sorted(self._caches.lineage(part.claim.namespace))
            # A new replicated volume takes all of its space as soon as it is created, so the node is asked first what
            # that would purge.
            if document is not None and (record := replication.record_of(document["metadata"]["annotations"])):
                beside = PurePosixPath(record.folder).with_name(
                    f"copy_{part.claim.namespace}_{part.claim.name}"[:FILE_NAME_LENGTH]
                )
                copy = pb.VolumeDirectory(path=str(beside), namespace_uids=part.namespace_uids)
                warnings = await self._forecast(part, copy, size=record.size)
                await progress(part.claim, "creating the replicated volume", warnings)
        for part, document in zip(parts, documents, strict=True):
            claim, name = part.claim, _volume_name(part.claim)
            path = part.old.path if part.old is not None else path_in((document or {})["spec"])
            # The name leaves room for an underscore and eight characters of the identity.
            folder = f"{name}_{claim.namespace}_{claim.name}"[: FILE_NAME_LENGTH - 9]
            root = PurePosixPath(part.root) if part.root else PurePosixPath(path).parent
            parent = part.record.mount_point if part.record is not None else root
            new_path = str(parent / f"{folder}_{volumes[name][:8]}")
            target = Directory(part.node.name, new_path, volumes[name])
            new_for, overwrites = claim.uid if document else "", part.request.action in ("restore", "import")
            part.transfer = Transfer(
                part.request.id, target, volumes=volumes, new_for=new_for, overwrites=overwrites, limit=part.limit,
                storage_class=part.new_class,
            )  # fmt: skip
            hold = f"it is being {verb} {'to' if verb == 'moved' else 'on'} node {part.node.name}"
            if document is not None:
                document["metadata"]["annotations"] |= {TRANSFER: encode(part.transfer), VOLUME_HOLD: hold}
                await self._create(part, document)
            notes = {VOLUME_HOLD: hold}
            if part.record is not None:
                await self._wait_for_replication(name, lambda record: record is None)
                notes[replication.RECORD] = encode(part.record)
            await self._switch.begin(name, path, part.transfer, notes)
        for part in parts:
            await self._wait_for_replication(
                _volume_name(part.claim), lambda record: record is None or not record.blank
            )

    async def _wait_for_replication(self, name: str, holds: Callable[[Replication | None], bool]) -> None:
        """Wait until a volume's replication record satisfies `holds`, while nodes create or remove the copies."""
        deadline = self._controller.clock.monotonic() + _COPIES_TIMEOUT
        while (volume := await self._switch.find(name)) is not None:
            record = replication.record_of(volume.metadata.annotations)
            if holds(record):
                return
            if self._controller.clock.monotonic() > deadline:
                said = [
                    f"node {node} says: {fault.message}" for node, fault in (record.faults if record else {}).items()
                ]
                raise BackupError(
                    f"the copies of volume {name} are not ready: {'; '.join(said) or 'a node is missing'}"
                )
            await asyncio.sleep(_POLL_INTERVAL)

    def _class_for(self, claim: Item, name: str) -> tuple[Item, str]:
        """Return the named storage class and its folder for volumes. Fail unless it is built in and suits the claim."""
        kind = self._caches.classes.get(Key("", name))
        if kind is None:
            raise BackupError(f"claim {claim.name} asks for the storage class {name!r}, which does not exist")
        if kind.provisioner not in BUILT_IN:
            raise BackupError(f"claim {claim.name} does not get a directory of the provisioner {PROVISIONER}")
        if problem := unsupported(claim, kind, self._caches.nodes.all()):
            raise BackupError(f"claim {claim.name} does not get a directory: storage class {name} {problem}")
        return kind, kind.parameters.get("path") or self._controller.context.cluster.volumes_dir

    def _new_volume(self, part: _Part) -> Document:
        """Build a PersistentVolume that is reserved for a claim, but is not bound until it has the data."""
        kind, root = self._class_for(part.claim, class_of(part.claim))
        document = new_volume(part.claim, kind, part.node, root)
        # The claim's UID and the finalizers are left out until the commit. With them, the volume could not be deleted
        # after a failure.
        del document["spec"]["claimRef"]["uid"], document["metadata"]["finalizers"]
        return document

    async def _create(self, part: _Part, document: Document) -> None:
        """Create a claim's PersistentVolume, or adopt the existing volume of that name."""
        name, deadline = document["metadata"]["name"], self._controller.clock.monotonic() + _BIND_TIMEOUT
        while self._controller.clock.monotonic() < deadline:
            try:
                await self._client.create(PERSISTENT_VOLUMES, document)
            except StatusError as error:
                if error.reason != Reason.ALREADY_EXISTS:
                    raise
            else:
                return
            # The existing volume is from an earlier attempt, or the provisioner has created it first.
            if (volume := await self._switch.find(name)) is not None and not volume.deleting:
                if (volume.spec.get("claimRef") or {}).get("uid"):
                    part.old, part.transfer = volume_location.directory_of(volume), replace(part.transfer, new_for="")
                return
            await asyncio.sleep(_POLL_INTERVAL)
        raise BackupError(f"volume {name} is still being deleted")

    async def _stop_pods(self, parts: Sequence[_Part], progress: Progress) -> None:
        """Delete the claims' pods, and wait until each old directory's node reports it as unused or is fenced."""
        parts = [part for part in parts if part.old is not None]
        if not parts:
            return
        await progress(parts[-1].claim, "stopping the pods that use the claim")
        clock, keys = self._controller.clock, [part.claim.key for part in parts]
        graces = (pod.spec.termination_grace_period_seconds or 0 for key in keys for pod in self._caches.pods_of(key))
        deadline = clock.monotonic() + _STOP_TIMEOUT + min(max(graces, default=0), _MAX_GRACE)
        while True:
            for part in parts:
                if self._live_node(part.old) is not None:
                    self._check_pods(part.claim)
            cached = [pod for key in keys for pod in self._caches.pods_of(key) if pod.spec.node_name]
            pods = cached or await self._switch.bound_pods(keys[0].namespace, keys)
            for pod in pods:
                await self._switch.delete_pod(pod)
            if not pods:
                states = [await self._inspect_old(part) for part in parts]
                if not any(state.in_use for state in states if state):
                    return
            if clock.monotonic() > deadline:
                raise BackupError(f"{f'pod {pods[0].name}' if pods else 'a deleted pod'} still uses the claim")
            await asyncio.sleep(_CACHE_POLL_INTERVAL if cached else _POLL_INTERVAL)

    async def _commit(self, parts: Sequence[_Part], states: Sequence[pb.VolumeResponse | None]) -> None:
        """Make the final checks, and switch the volumes to their new directories. `states` describe the old ones."""
        obsolete: dict[str, Directory | None] = {}
        for part, state in zip(parts, states, strict=True):
            claim, old, name = part.claim, part.old, _volume_name(part.claim)
            if state is not None and state.in_use:
                raise BackupError(f"a pod has started with claim {claim.name} meanwhile")
            if reason := (await self._ask(part.node, Step.INSPECT, part.directory)).missing:
                raise BackupError(f"{part.directory.path} on node {part.node.name} {reason}")
            latest = decode(await self._client.get(PERSISTENT_VOLUME_CLAIMS, claim.name, claim.namespace), Item)
            volume = await self._switch.find(name)
            if volume is None or latest.uid != claim.uid or latest.deleting or _volume_name(latest) != name:
                raise BackupError(f"claim {claim.name} was deleted or bound to another volume meanwhile")
            obsolete[name] = old if old is not None and self._may_remove(volume, old, state) else None
            if old is not None and old.identity and obsolete[name] is None:
                part.warnings.append(_left_behind(old.path, old.node, state.missing if state is not None else ""))
        await self._switch.commit({_volume_name(part.claim): part.transfer for part in parts}, obsolete)

    def _may_remove(self, volume: Item, old: Directory, state: pb.VolumeResponse | None) -> bool:
        """Return whether a volume's old directory may be removed after the switch.

        The directory stays if the reclaim policy retains its files, or if another volume or a hostPath points into it.
        """
        if state is None or state.missing:
            return False
        if volume.spec.get("persistentVolumeReclaimPolicy") != "Delete" and state.has_files:
            return False
        paths = [host_path_of(other) for other in self._caches.volumes.all() if other.uid != volume.uid]
        pods = (pod for pod in self._caches.pods.all() if pod.spec.node_name == old.node)
        paths += [v.host_path.path for pod in pods for v in pod.spec.volumes if v.host_path is not None]
        return not any(PurePosixPath(path).is_relative_to(old.path) for path in paths)


def _left_behind(path: str, node: str, missing: str) -> str:
    """Return the warning about an old directory that is not removed. A missing one may be on an unmounted disk."""
    if missing:
        return f"nothing was removed on node {node}, where the old directory {path} {missing}"
    return f"whatever is left of the old data stays in {path} on node {node}"


def _volume_name(claim: Item) -> str:
    """Return the name of the volume that a claim has, or that it gets from a transfer."""
    return str(claim.spec.get("volumeName") or volume_name(claim))
