"""Picks a namespace's next piece of work and answers requests. Writes the annotations of claims."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import volume_backups
from kybern.api.helpers.volume_backups import REQUEST, RESULT, SCHEDULE, TRANSFER, Request, Result
from kybern.api.helpers.volume_binding import host_path_of
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.types import decode
from kybern.client.controller import Controller
from kybern.client.events import WARNING
from kybern.config.volume_backup import NEVER, schedule_problem
from kybern.document import Document
from master.controllers.backups import planning, repository
from master.controllers.backups.backup import Backups
from master.controllers.backups.repository import AskNode, BackupError
from master.controllers.backups.state import ClusterCaches
from master.controllers.backups.transfer import Outcome, Transfers
from master.controllers.util.volumes import Item

T = TypeVar("T")

_NEXT = 0.01
_BUSY_INTERVAL = 5.0
_CLEANUP_INTERVAL = 30.0
# The wall clock may jump, or the machine sleep.
_MAX_SLEEP = 600.0


class NamespaceWorker:
    """Keeps nothing that matters: after a change of leader, a request starts over."""

    def __init__(self, controller: Controller, caches: ClusterCaches, ask: AskNode) -> None:
        self._controller = controller
        self._caches = caches
        self._backups = Backups(controller, caches, ask)
        self._transfers = Transfers(self._backups)
        # Each node does one scheduled backup at a time.
        self._busy: set[str] = set()

    def _claims(self, namespace: str) -> list[Item]:
        return sorted((c for c in self._caches.claims.all() if c.namespace == namespace), key=lambda c: c.revision)

    async def step(self, namespace: str) -> float | None:
        """Do one thing; returns the seconds until there may be more."""
        if namespace == repository.SYSTEM and self._backups.settings.destination:
            # A Secret without a password is reported by every backup.
            with contextlib.suppress(BackupError):
                await repository.password(self._controller.client)
        claims = self._claims(namespace)
        if (asking := next((claim for claim in claims if REQUEST in claim.metadata.annotations), None)) is not None:
            await self._answer(asking)
            return _NEXT
        waits = []
        for volume in list(self._caches.volumes.all()):
            ours = (volume.spec.get("claimRef") or {}).get("namespace") == namespace
            if ours and TRANSFER in volume.metadata.annotations and not await self._transfers.settle(volume.name):
                waits.append(_CLEANUP_INTERVAL)
        if self._backups.settings.destination and (wait := await self._follow_schedule(namespace)) is not None:
            waits.append(wait)
        return min(waits, default=None)

    async def _follow_schedule(self, namespace: str) -> float | None:
        now, settings = self._controller.clock.now(), self._backups.settings
        waiting = []
        for claim in self._claims(namespace):
            volume = self._caches.volume_of(claim)
            directory = planning.directory_of(volume) if volume is not None else None
            due = planning.next_backup(claim, settings.schedule, settings.destination, now)
            if directory is not None and directory.identity and due is not None:
                waiting.append((due, directory.node, claim))
        for due, node, claim in sorted(waiting, key=lambda entry: entry[0]):
            if due <= now and node not in self._busy:
                self._busy.add(node)
                try:
                    await self._unless(lambda: self._restore_waits(namespace), self._scheduled(claim))
                finally:
                    self._busy.discard(node)
                return _NEXT
        waits = ((due - now).total_seconds() if due > now else _BUSY_INTERVAL for due, _, _ in waiting)
        return min(*waits, _MAX_SLEEP) if waiting else None

    def _restore_waits(self, namespace: str) -> bool:
        requests = (volume_backups.request_of(claim.metadata.annotations) for claim in self._claims(namespace))
        return any(request is not None and request.action == "restore" for request in requests)

    async def _scheduled(self, claim: Item) -> None:
        if problem := schedule_problem(claim.metadata.annotations.get(SCHEDULE, NEVER)):
            await self._backups.record_failure(claim, BackupError(f"the annotation {SCHEDULE}: {problem}"))
            return
        with contextlib.suppress(BackupError):
            await self._backups.run(claim)

    async def _unless(self, ended: Callable[[], bool], work: Coroutine[Any, Any, T]) -> T | None:
        """The result of `work`; None if it is cancelled because `ended` holds after a change of a claim."""
        task = asyncio.ensure_future(work)

        def check(*_: object) -> None:
            if not task.cancelling() and ended():
                task.cancel()

        stop_watching = self._caches.claims.on_change(check)
        try:
            await asyncio.wait([task])
        finally:
            stop_watching()
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
        return None if task.cancelled() else task.result()

    async def _answer(self, claim: Item) -> None:
        text = claim.metadata.annotations[REQUEST]
        request = volume_backups.request_of(claim.metadata.annotations)
        if request is None or request.claim_uid != claim.uid:
            message = f"the annotation {REQUEST} is not a request for this claim; use `kybern volume`"
            self._controller.events.record(claim, "InvalidBackupRequest", message, type=WARNING)
            await self._finish(claim, text, Result(request.id if request else "", "Failed", message))
            return

        def withdrawn() -> bool:
            latest = self._caches.claims.get(claim.key)
            return latest is None or latest.metadata.annotations.get(REQUEST) != text

        try:
            outcome = await self._unless(withdrawn, self._perform(claim, request))
        except BackupError as error:
            result = Result(request.id, "Failed", str(error))
        except StatusError as error:
            # What the API refuses would be refused again, and pods would be stopped each time.
            if error.reason not in (Reason.FORBIDDEN, Reason.INVALID, Reason.BAD_REQUEST, Reason.NOT_FOUND):
                raise
            result = Result(request.id, "Failed", error.message)
        else:
            if outcome is None:
                result = Result(request.id, "Failed", "it was cancelled")
            else:
                result = Result(request.id, "Succeeded", outcome.message, outcome.warnings)
        if request.action != "backup":
            reason, failed = f"{request.action.title()}{result.phase}", result.phase == "Failed"
            message = "; ".join((result.message, *result.warnings))
            self._controller.events.record(claim, reason, message, type=WARNING if failed else "Normal")
        # Before the volume is settled: until then its annotation tells a new leader that the request is done.
        await self._finish(claim, text, result)
        if (volume := self._caches.volume_of(self._caches.claims.get(claim.key) or claim)) is not None:
            await self._transfers.settle(volume.name)

    async def _perform(self, claim: Item, request: Request) -> Outcome:
        async def progress(message: str) -> None:
            await self._annotate(claim, {RESULT: volume_backups.encode(Result(request.id, "Running", message))})

        volume = self._caches.volume_of(claim)
        if volume is not None and (earlier := volume_backups.transfer_of(volume.metadata.annotations)) is not None:
            if earlier.request == request.id and host_path_of(volume) == earlier.target.path:
                return Outcome(f"{request.action}d: its data is on node {earlier.target.node}")
            await self._transfers.settle(volume.name)
        await progress("backing up" if request.action == "backup" else "checking")
        if request.action == "backup":
            last = await self._backups.run(claim, init=request.init)
            return Outcome(f"backup {last.id[:8]} is in {last.destination}", last.warnings)
        if claim.deleting:
            raise BackupError(f"claim {claim.name} is being deleted")
        act = self._transfers.restore if request.action == "restore" else self._transfers.move
        return await act(claim, request, progress)

    async def _annotate(self, claim: Item, values: Document, version: str = "") -> None:
        meta = {"uid": claim.uid, "annotations": values} | ({"resourceVersion": version} if version else {})
        await self._controller.client.patch(PERSISTENT_VOLUME_CLAIMS, claim.name, {"metadata": meta}, claim.namespace)

    async def _finish(self, claim: Item, text: str, result: Result) -> None:
        """Write the result and take the request away, but not a later one."""
        client = self._controller.client
        for attempts_left in reversed(range(5)):
            try:
                latest = decode(await client.get(PERSISTENT_VOLUME_CLAIMS, claim.name, claim.namespace), Item)
                values: Document = {RESULT: volume_backups.encode(result)}
                if latest.metadata.annotations.get(REQUEST) == text:
                    values[REQUEST] = None
                if latest.uid == claim.uid:
                    await self._annotate(latest, values, latest.metadata.resource_version)
            except StatusError as error:
                if error.reason == Reason.CONFLICT and attempts_left:
                    continue
                if error.reason != Reason.NOT_FOUND:
                    raise
            return
