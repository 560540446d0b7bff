"""One backup of one claim, with the checks that it would outlive its node. Writes the claim's last outcome."""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import dataclass

import msgspec

from kybern.api.helpers import volume_backups
from kybern.api.helpers.volume_backups import Directory, LastBackup
from kybern.api.helpers.volume_binding import class_of
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.types import Node
from kybern.client.controller import Controller
from kybern.client.events import WARNING
from kybern.config.models import VolumeBackup
from kybern.config.volume_backup import is_bucket
from kybern.key import Key
from kybern.pb.v1 import node_agent_pb2 as pb
from master.controllers.backups import planning
from master.controllers.backups.repository import AskNode, BackupError, NoRepositoryError, Repository, Step
from master.controllers.backups.state import ClusterCaches
from master.controllers.util.volumes import Item

_MAX_WITNESSES = 5
# An NFS client may deny for a minute that a file exists which another has just created.
_WITNESS_DELAYS = (0.0, 2.0, 5.0)
_CACHE_DELAYS = (*_WITNESS_DELAYS, 20.0, 40.0)


def message_of(directory: Directory) -> pb.VolumeDirectory:
    """A directory as its node is told of it."""
    return pb.VolumeDirectory(path=directory.path, identity=directory.identity)


@dataclass(frozen=True, slots=True)
class Backups:
    """Makes backups. Methods raise BackupError, and StatusError when the API does not answer."""

    controller: Controller
    caches: ClusterCaches
    ask: AskNode

    @property
    def settings(self) -> VolumeBackup:
        """The settings in force."""
        return self.controller.context.settings.current.volume_backup

    async def repository(self, namespace: str) -> Repository:
        """A namespace's repository."""
        return await Repository.open(self.controller.client, self.ask, self.settings, namespace)

    def directory(self, claim: Item) -> Directory:
        """Where a claim's data is."""
        if (volume := self.caches.volume_of(claim)) is None:
            lost = "; delete the claim, and a restore creates it again" if claim.status.get("phase") == "Lost" else ""
            raise BackupError(f"claim {claim.name} has no volume{lost}")
        if (directory := planning.directory_of(volume)) is None:
            raise BackupError(f"volume {volume.name} is not of the provisioner kybern.io/local, the only one supported")
        return directory

    def source(self, claim: Item) -> tuple[Directory, Node]:
        """A claim's directory and its node, if it can be read."""
        directory = self.directory(claim)
        node = self.caches.nodes.get(Key("", directory.node))
        if node is None or not node.ready:
            raise BackupError(
                f"the volume is on node {directory.node}, which {'is gone' if node is None else 'is not ready'}"
            )
        if not directory.identity:
            raise BackupError(f"no pod has used claim {claim.name} yet, so it has no data")
        return directory, node

    async def run(self, claim: Item, *, init: bool = False, stopped: bool = False) -> LastBackup:
        """Back a claim up and record the outcome. `stopped`: no pod uses it, and the backup is its only copy next."""
        try:
            outcome = await self._back_up(claim, init=init, stopped=stopped)
        except BackupError as error:
            if self.settings.destination:
                await self.record_failure(claim, error)
            raise
        await self._record(claim, outcome)
        self.controller.events.record(claim, "BackupSucceeded", f"Backup {outcome.id[:8]} is in {outcome.destination}")
        return outcome

    async def record_failure(self, claim: Item, error: BackupError) -> None:
        """Note a failed attempt, and keep what is known of the last success."""
        now = self.controller.clock.now()
        last = volume_backups.last_backup(claim.metadata.annotations) or LastBackup(now)
        await self._record(claim, msgspec.structs.replace(last, attempted=now, error=str(error)))
        self.controller.events.record(claim, "BackupFailed", str(error), type=WARNING)

    async def _record(self, claim: Item, outcome: LastBackup) -> None:
        meta = {"uid": claim.uid, "annotations": {volume_backups.LAST_BACKUP: volume_backups.encode(outcome)}}
        await self.controller.client.patch(PERSISTENT_VOLUME_CLAIMS, claim.name, {"metadata": meta}, claim.namespace)

    async def _back_up(self, claim: Item, *, init: bool, stopped: bool) -> LastBackup:
        began, settings = self.controller.clock.now(), self.settings
        repository = await self.repository(claim.namespace)
        directory, node = self.source(claim)
        pods = [] if stopped else [p for p in self.caches.pods_of(claim.key) if p.spec.node_name == node.name]
        hooks = [hook for pod in pods for hook in planning.hooks_of(pod, claim.name)]
        await self.prepare(repository, claim, node, init=init)
        owner = f"uid={claim.uid}"
        tags = [
            owner,
            f"storage={((claim.spec.get('resources') or {}).get('requests') or {}).get('storage', '')}",
            f"class={class_of(claim)}",
            f"modes={'+'.join(claim.spec.get('accessModes') or ())}",
        ]
        response = await repository.ask(
            node, Step.BACK_UP, directory=message_of(directory), claim=claim.name, tags=tags, hooks=hooks,
            read_all=stopped,
        )  # fmt: skip
        if response.changed and stopped:
            raise BackupError("files in the volume still change although no pod has its claim")
        backup = response.backups[0].id
        witnessed = await self._is_shared(repository, node, backup)
        warnings = []
        if response.changed and not hooks:
            warnings.append("files changed while they were read; a database needs a backup hook to be consistent")
        if response.same_disk:
            warnings.append(f"the backup is on the same disk as the volume on node {node.name}, and is lost with it")
        elif not witnessed:
            warnings.append(f"no other node is ready to confirm that the backup outlives node {node.name}")
        keep = {period: getattr(settings, f"keep_{period}") for period in ("last", "daily", "weekly", "monthly")}
        try:
            # By uid: the backups of a new, empty claim must not push out those of an earlier one with its name.
            await repository.ask(node, Step.FORGET, tags=[owner], keep=keep)
        except BackupError as error:
            warnings.append(f"old backups were not removed: {error}")
        return LastBackup(began, "", began, backup, settings.destination, tuple(warnings))

    async def prepare(self, repository: Repository, claim: Item, node: Node, *, init: bool = False) -> None:
        """See to it that a node has the repository, and that it is not that node's alone."""
        try:
            await repository.backups([node])
        except NoRepositoryError as error:
            claims = (c for c in self.caches.claims.all() if c.namespace == claim.namespace)
            earlier = filter(None, (volume_backups.last_backup(c.metadata.annotations) for c in claims))
            if not init and any(last.destination == self.settings.destination for last in earlier):
                raise BackupError(
                    f"{error}, which had backups; is it mounted there? To start an empty one: "
                    f"kybern volume backup {claim.name} -n {claim.namespace} --init"
                ) from error
            await repository.ask(node, Step.INIT)
        await self._is_shared(repository, node, "")

    async def _is_shared(self, repository: Repository, writer: Node, backup: str) -> bool:
        """Whether another node sees the repository or a backup in it; False if there is none to ask."""
        others = [node for node in self.caches.nodes.all() if node.ready and node.name != writer.name]
        if is_bucket(repository.location) or not others:
            return is_bucket(repository.location)
        others = sorted(others, key=lambda node: node.name)[:_MAX_WITNESSES]
        denying: set[str] = set()
        for delay in _CACHE_DELAYS if backup else _WITNESS_DELAYS:
            await asyncio.sleep(delay)
            for node in others:
                with contextlib.suppress(BackupError):
                    try:
                        await repository.ask(node, Step.FIND, backup=backup)
                    except NoRepositoryError:
                        denying.add(node.name)
                    else:
                        return True
            if not denying:
                return False
        raise BackupError(
            f"what node {writer.name} writes to {repository.location} is not there on {', '.join(sorted(denying))}, so "
            "it would be lost with the node; mount the same share there on every node, or use a bucket"
        )
