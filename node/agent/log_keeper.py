"""Keeps the logs of containers that are removed, in `node.runtime.logs.archive`.

Reads the Namespace of each new pod, and notes its UID while the pod is known to be in it.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial
from pathlib import Path

from typing_extensions import override

from kybern import reasons
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.types import Object, Pod, decode
from kybern.client.informer import Informer
from kybern.client.interface import Client
from kybern.clock import Clock
from kybern.clock_jumps import JumpMeter
from kybern.document import Document
from kybern.findings import Finding, Next, Severity
from kybern.formatting import command_line
from kybern.problems import problems
from node.agent.pleg import PLEG
from node.agent.staticpods.mirror_pods import is_mirror
from node.disk.owner import Holder
from node.disk.policy import Amount, Item, Kind
from node.runtime.interface import Container
from node.runtime.logs.archive import LogArchive, Origin
from node.volumes.interface import Blocking

log = logging.getLogger(__name__)

NOT_KEPT = reasons.LOGS_NOT_KEPT
# Seconds between two rounds, and while the folder fails.
_INTERVAL = 60.0
_RETRY_INTERVAL = 10.0
# Seconds over which new pods are gathered, so that those of one namespace share a request.
_DEBOUNCE = 1.0
# The longest that the API, and then the disk, may hold up a container's removal.
_API_TIMEOUT = 3.0
_DISK_TIMEOUT = 10.0


class LogKeeper(Holder):
    """`run` notes pods, and removes old logs."""

    def __init__(
        self,
        archive: LogArchive,
        client: Client,
        pods: Informer[Pod],
        pleg: PLEG,
        clock: Clock,
        blocking: Blocking,
    ) -> None:
        self.archive = archive
        self._client = client
        self._pods = pods
        self._pleg = pleg
        self._clock = clock
        self._jumps = JumpMeter(clock, clock.monotonic)
        self._blocking = blocking
        self._new_pods = asyncio.Event()
        self._failing = False
        # Gives the documents of the node's static pods by UID; None while their files are unread.
        self.static_pods: Callable[[], Mapping[str, Document] | None] = dict
        pods.on_change(self._pod_changed)

    def _pod_changed(self, old: Pod | None, new: Pod | None) -> None:
        if new is not None and (old is None or old.uid != new.uid):
            self._new_pods.set()

    async def run(self) -> None:
        """Work until cancelled."""
        while True:
            self._new_pods.clear()
            try:
                await self._tidy()
                await self._note(list(self._pods.all()))
                if self._failing:
                    await self._blocking(self.archive.try_writing)
                    self._failing = False
                    problems().resolve(NOT_KEPT)
            except OSError as error:
                self._report(error)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_RETRY_INTERVAL if self._failing else _INTERVAL):
                    await self._new_pods.wait()
            await asyncio.sleep(_DEBOUNCE)

    async def note(self, uid: str) -> None:
        """Call it before a pod's object goes, if its containers are removed later. A failure is reported."""
        try:
            async with asyncio.timeout(_API_TIMEOUT + _DISK_TIMEOUT):
                await self._note_pod(uid)
        except OSError as error:
            self._report(error)

    async def keep(self, containers: Iterable[Container]) -> None:
        """Call it before containers are removed. A failure is reported, not raised: the pod must go all the same."""
        try:
            for container in containers:
                async with asyncio.timeout(_API_TIMEOUT + _DISK_TIMEOUT):
                    await self._note_pod(container.pod.uid)
                    await self._blocking(partial(self.archive.keep, container, self._clock.now()))
        except OSError as error:
            self._report(error)

    @override
    async def folders(self) -> list[Path]:
        return [self.archive.folder]

    @override
    async def offers(self, folder: Path) -> list[Item]:
        async with asyncio.timeout(_DISK_TIMEOUT):
            logs, now = await self._blocking(self.archive.all), self._clock.now()
        ages = ((kept, (now - kept.kept_at).total_seconds()) for kept in logs)
        # Each has a second file, with its record.
        return [
            Item(Kind.LOG, kept.container_id, Amount(kept.size, 2), age, kept.origin.namespace) for kept, age in ages
        ]

    @override
    async def remove(self, item: Item) -> bool:
        log.info("removing the kept log of container %s: its disk is low on space", item.key)
        async with asyncio.timeout(_DISK_TIMEOUT):
            await self._blocking(partial(self.archive.remove, item.key))
        return True

    async def _tidy(self) -> None:
        await self._blocking(partial(self.archive.trim, self._clock.now(), self._jumps.read()))
        noted = await self._blocking(self.archive.noted)
        if self._pods.has_synced and not self._pleg.problem:
            gone = noted - {pod.uid_on_node for pod in self._pods.all()} - self._pleg.pods().keys()
            await self._blocking(partial(self.archive.forget, gone))

    async def _note_pod(self, uid: str) -> None:
        if pods := [pod for pod in self._pods.all() if pod.uid_on_node == uid]:
            await self._note(pods)

    async def _note(self, pods: Collection[Pod]) -> None:
        noted = await self._blocking(self.archive.noted)
        by_namespace: defaultdict[str, list[Pod]] = defaultdict(list)
        for pod in pods:
            if pod.uid_on_node not in noted and self.archive.limits.max_bytes and self._is_genuine(pod):
                by_namespace[pod.namespace].append(pod)
        for name, new_pods in by_namespace.items():
            try:
                async with asyncio.timeout(_API_TIMEOUT):
                    origins = await self._origins(name, new_pods)
            except (StatusError, TimeoutError) as error:
                log.info("cannot read the namespace %s yet: %s", name, str(error) or "no answer")
                continue
            for origin in origins:
                await self._blocking(partial(self.archive.note, origin))

    def _is_genuine(self, pod: Pod) -> bool:
        """False for a pod that claims to mirror a static pod and does not. Any user can set that annotation."""
        if not is_mirror(pod):
            return True
        metadata = (self.static_pods() or {}).get(pod.uid_on_node, {}).get("metadata", {})
        return (metadata.get("namespace"), metadata.get("name")) == (pod.namespace, pod.name)

    async def _origins(self, name: str, pods: Iterable[Pod]) -> list[Origin]:
        namespace = decode(await self._client.get(resources.NAMESPACES, name), Object)
        # A namespace that has changed since the pod may be a successor of the pod's, unless the pod still exists.
        return [
            Origin(name, namespace.uid, pod.name, pod.uid_on_node, pod.controller)
            for pod in pods
            if namespace.revision < pod.revision or await self._exists(pod)
        ]

    async def _exists(self, pod: Pod) -> bool:
        with contextlib.suppress(StatusError):
            return decode(await self._client.get(resources.PODS, pod.name, pod.namespace), Object).uid == pod.uid
        return False

    def _report(self, error: OSError) -> None:
        folder = self.archive.folder
        cause = f"Logs of deleted pods cannot be kept in {folder}: {error.strerror or 'the disk does not answer'}."
        if not self._failing:
            log.warning("%s", cause)
        self._failing = True
        step = Next("Check that disk on the node", command_line("df", "-h", str(folder.parent)))
        problems().report(Finding(NOT_KEPT, cause, step, severity=Severity.WARNING))
