"""Runs one command on a project: holds the project's lock, executes plans, and records them in the journal.

The *journal* is the ConfigMap that holds the lock and the list of deploys which `kybern compose history` shows. A
command in `verbs/` enters a `Session`, reads the cluster, makes a plan, and passes it to `execute`. That lists the
deploy as running, runs the operations in *waves* (groups that run concurrently) and confirms the lock before each, and
then records the result. A dry run takes no lock, and only prints the plan.

The journal also has digests of the *notes* that the last whole `up` has shown about differences from the Compose file,
so that the next command need not repeat them.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, Self, TypeVar

import msgspec

from cli.compose.cluster.lock import Lock, LostLockError, read_journal
from cli.compose.cluster.objects import ProjectClient
from cli.compose.cluster.rollout import RolloutError
from cli.compose.cluster.state import State, read_state
from cli.compose.execute.base import Context, Plan
from cli.compose.execute.waves import run_wave
from cli.compose.images.docker_builds import Uploads
from cli.compose.notes import Note, Output, Weight
from cli.shared.reporting import warning
from cli.shared.retrying import RetryingClient, is_transient
from cli.shared.waiting import all_of
from kybern import struct
from kybern.api.errors import StatusError
from kybern.api.records.compose.deploys import Command, Deploy, Origin, Result
from kybern.errors import UserError
from kybern.formatting import sentence

T = TypeVar("T")

_MAX_CHANGES = 30
_MAX_NOTES = 1000
# The seconds for which an ending command tries to release the lock. A lock that is not released expires.
_RELEASE_TIMEOUT = 5.0


class Session:
    """One command's access to a project. Enter it with `async with`, which takes the project's lock.

    It is also the `Output` of its operations. Methods raise UserError and StatusError.
    """

    def __init__(
        self,
        client: ProjectClient,
        output: Output,
        command: Command,
        *,
        timeout: float = 300.0,
        dry_run: bool = False,
        all_notes: bool = True,
    ) -> None:
        self.client = replace(client, api=RetryingClient(client.api, output.line))
        self.lock = Lock(self.client, command.verb, output.line)
        # During a rename, the lock of the project's old name.
        self.other_lock: Lock | None = None
        self.uploads = Uploads(self.client.api, output.line)
        self.command = command
        # The git commit and the place that the command deploys from, for the journal's `Deploy`.
        self.commit = ""
        self.origin: Origin | None = None
        # By claim, the fingerprint of its files before an update. Operations fill it through their `Context`.
        self.fingerprints: dict[str, str] = {}
        self._output = output
        self._timeout = timeout
        self._dry_run = dry_run
        self._all_notes = all_notes or dry_run
        self._notes: set[str] = set()
        self._has_ended_project = False

    async def __aenter__(self) -> Self:
        if self._dry_run:
            self.lock.journal = (await read_journal(self.client))[0].at(datetime.now(UTC))
        else:
            await self.lock.acquire()
        return self

    @asynccontextmanager
    async def reading(self, read: Callable[[ProjectClient], Coroutine[Any, Any, T]]) -> AsyncIterator[T]:
        """Enter the session, and yield what `read` returns. That is a round trip quicker than reading in the block."""
        if self._dry_run:
            async with self:
                yield await read(self.client)
            return
        async with AsyncExitStack() as stack:
            stack.push_async_exit(self.__aexit__)
            yield await self.lock.acquire_and_read(lambda: read(self.client))

    async def __aexit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, RolloutError):
            await self._end(Result.FAILED)
        journal = self.lock.journal
        is_interrupted = isinstance(error, asyncio.CancelledError) and self.lock.is_held
        if is_interrupted and journal.abandoned().unfinished not in (None, journal.unfinished):
            self.line(warning(f"{self.client.project} may be half changed; `kybern status` says how to finish"))
        with suppress(StatusError, TimeoutError):
            async with asyncio.timeout(_RELEASE_TIMEOUT):
                await all_of([self.lock.release(forget=self._has_ended_project), self.uploads.close()])

    def line(self, text: str) -> None:
        """Report a step."""
        self._output.line(text)

    def progress(self, title: str, done: int = 0, total: int = 0) -> None:
        """Show what takes time."""
        self._output.progress(title, done, total)

    def notes(self, notes: Sequence[Note], standing: Collection[Note] = ()) -> None:
        """Show the notes that neither this command nor the last whole `up` has shown.

        A note about data is shown by every command, unless it is among the `standing` ones.
        """
        shown = []
        for note in notes:
            digest = hashlib.sha256(msgspec.json.encode(note)).hexdigest()[:8]
            is_known = digest in self.lock.journal.notes and (note.weight is not Weight.DATA or note in standing)
            if digest not in self._notes and (self._all_notes or not is_known):
                shown.append(note)
            self._notes.add(digest)
        self._output.notes(shown)

    def next_number(self, state: State) -> int:
        """Return the number of the next deploy. The history's numbers count too, in case the journal was deleted."""
        numbers = [deploy.number for deploy in self.lock.journal.deploys]
        return max([*numbers, *(entry.number for entry in state.history.entries)]) + 1

    async def execute(self, plan: Plan, state: State, *, is_last: bool = False) -> None:
        """Carry out a plan that was made for this state, or print it in a dry run.

        With `is_last`, the write that records the plan's success also releases the lock.
        """
        if self._dry_run:
            for line in plan.describe():
                self.line(line)
            return
        await self._begin(plan, state)
        context = Context(self.client, self, self._timeout, self.uploads, state.history, fingerprints=self.fingerprints)
        was_preemptible = False
        try:
            for wave in plan.waves():
                for lock in filter(None, (self.lock, self.other_lock)):
                    await lock.confirm()
                if was_preemptible := wave[0].is_preemptible():
                    await self.lock.set_preemptible()
                await run_wave(wave, context)
            if was_preemptible and plan.is_deploy and plan.is_verified:
                await self.lock.confirm()
        except LostLockError:
            # Losing the lock during the last wait is no failure, because everything was applied. But if the other
            # command has applied other manifests, the healthy services are not this command's, so it must not report
            # success.
            if not was_preemptible:
                raise
            stored = (await read_state(self.client)).history.current
            if not stored.has(context.history.current.revision):
                raise
        except RolloutError:
            # The caller may still roll back, so the journal lists the deploy as running until the session ends.
            raise
        except (UserError, StatusError) as error:
            is_away = isinstance(error, StatusError) and is_transient(error)
            await self._end(Result.CUT_OFF if is_away else Result.FAILED)
            raise
        self._has_ended_project = plan.ends_project
        await self._end(Result.SUCCEEDED if plan.is_verified else Result.APPLIED, releases=is_last)

    async def _end(self, result: Result, *, releases: bool = False) -> None:
        """Record in the journal how the deploy has ended, and which notes it has shown."""
        journal = self.lock.journal.ended(result)
        if self.command.is_whole and self.command.has_file and self.command.verb == "up":
            journal = struct.replace(journal, notes=tuple(sorted(self._notes))[:_MAX_NOTES])
        if journal != self.lock.journal:
            # The plan has ended, and a failure to record that must not hide the plan's own outcome from the user.
            with suppress(LostLockError, StatusError):
                await (self.lock.release if releases else self.lock.update)(lambda _: journal)

    async def _begin(self, plan: Plan, state: State) -> None:
        """Add a running deploy to the journal, if the plan changes something or finishes a deploy that was cut off."""
        cut_off = self.lock.journal.unfinished
        finishes = cut_off is not None and (self.command.is_whole or self.command == cut_off.command)
        if not plan.is_deploy and not finishes:
            return
        if self.lock.refusal:
            self.line(warning(f"this command has no lock, and is not listed in the history: {self.lock.refusal}"))
        changes = [*plan.images, *filter(None, (operation.summary() for operation in plan.operations))]
        if len(changes) > _MAX_CHANGES:
            changes[_MAX_CHANGES:] = [f"and {len(changes) - _MAX_CHANGES} more"]
        deploy = Deploy(
            self.next_number(state),
            datetime.now(UTC),
            self.lock.holder.user,
            self.command,
            Result.RUNNING,
            self.commit,
            tuple(map(sentence, changes)),
            plan.revision,
            self.origin if plan.revision else None,
        )
        # If the journal still lists a deploy as running, that is the failed one which this plan rolls back.
        await self.lock.update(lambda journal: journal.ended(Result.FAILED).with_deploy(deploy))
