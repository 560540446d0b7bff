"""Binds pods to nodes. Reads Pods, Nodes, Namespaces, volumes, disruption budgets and PodGroups.

Writes pods' bindings, their PodScheduled condition and nominated node; for a more important pod it deletes lesser ones.
One pod is decided at a time against the arrays of the snapshot, where it is placed at once (assumed); bindings go out
many at a time behind that, so a decision never waits for the API.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass
from functools import partial

import msgspec

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.client.controller import ControllerContext
from kybern.client.events import WARNING, EventRecorder
from kybern.client.fenced import LeadershipLostError
from kybern.config.models import SchedulerConfig
from master.scheduler import metrics
from master.scheduler.event_handlers import EventHandlers
from master.scheduler.extender import ExtenderError, Extenders
from master.scheduler.gangs import Gangs
from master.scheduler.nominator import Nominator
from master.scheduler.plugins.base import Change, Handle, Preemption, UnfitError, What
from master.scheduler.plugins.volumes import VolumeBinding
from master.scheduler.pods import PodInfo
from master.scheduler.preemptor import Preemptor
from master.scheduler.profile import Profile, Refusal, Shared, make_plugins
from master.scheduler.queue import SchedulingQueue
from master.scheduler.rebalancer import Rebalancer
from master.scheduler.snapshot import Snapshot
from master.scheduler.status import PodStatusUpdater

log = logging.getLogger(__name__)

NAME = "default-scheduler"
# Bindings in flight: enough to keep deciding while the store commits a full batch.
MAX_CONCURRENT_BINDINGS = 512
# Seconds after which a binding no longer counts as one of those: a tenant's slow webhook must not take them all.
SLOT_TIMEOUT = 1.0
# Decisions made before yielding to the event loop.
TIME_SLICE = 64


@dataclass(frozen=True, slots=True)
class ScheduleResult:
    """What becomes of a pod: a node, or a refusal and what is done to make room."""

    info: PodInfo
    choice: str | Refusal
    preemption: Preemption | None = None


class _Slot:
    """An acquired slot for one binding. It is released once: by its holder, or when overdue."""

    def __init__(self, gate: asyncio.Semaphore) -> None:
        self._gate: asyncio.Semaphore | None = gate
        self._timer = asyncio.get_running_loop().call_later(SLOT_TIMEOUT, self.release)

    def release(self) -> None:
        if self._gate is not None:
            self._timer.cancel()
            self._gate.release()
            self._gate = None


class Scheduler:
    """One per leader. `run` decides until cancelled."""

    def __init__(self, context: ControllerContext, settings: SchedulerConfig | None = None) -> None:
        self._client = context.acting(NAME)
        self._events = EventRecorder(self._client, NAME, context.clock)
        self.snapshot = Snapshot()
        self.gangs = Gangs()
        self.nominations = Nominator(self.snapshot)
        shared = Shared()
        self._budgets = shared.budgets
        handle = Handle(self._client, context.clock, context.rng)
        settings = settings or SchedulerConfig()
        self.extenders = Extenders(settings.extenders, self._client)
        extending = [self.extenders] if settings.extenders else []
        self.profiles = {
            profile.name: Profile([*make_plugins(profile, handle, shared), *extending], handle)
            for profile in settings.profiles
        }
        # One queue has one order: that of the first profile.
        order = next(iter(self.profiles.values())).sorts
        self.queue = SchedulingQueue(
            context.clock,
            order[0].order if order else None,
            lambda info, plugins, change: self._profile(info).wakes(info, plugins, change),
            lambda plugins, what: any(p.concerned(plugins, what) for p in self.profiles.values()),
        )
        # Pods that were decided and are not yet seen with their node, by uid.
        self.assumed: set[str] = set()
        self._gate = asyncio.Semaphore(MAX_CONCURRENT_BINDINGS)
        self._event_handlers = EventHandlers(context, self, shared.budgets)
        self.status_updater = PodStatusUpdater(self._client, context.clock, self._event_handlers.pod)
        self._preemptor = Preemptor(self._client, self._events, context.clock, self._event_handlers.pod)

        self._rebalancer = settings.rebalance_interval and Rebalancer(
            self._client,
            self._events,
            self.snapshot,
            # Pods that their budget holds back must not use up a round's moves.
            lambda info: None if self._budgets.broken_by((info,)) else self.profiles.get(info.pod.spec.scheduler_name),
            settings.rebalance_interval,
        )

    def close(self) -> None:
        """Stop listening to changes."""
        self._event_handlers.close()
        metrics.PENDING.clear()

    async def run(self) -> None:
        """Decide and bind until cancelled."""
        await self._event_handlers.synced()
        for state in ("active", "backoff", "unschedulable"):
            metrics.PENDING.labels(state).set_function(partial(self.queue.count, state))
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._events.run(), name=f"{NAME}-events")
            tasks.create_task(self.status_updater.run(), name=f"{NAME}-status")
            if self._rebalancer:
                tasks.create_task(self._rebalancer.run(), name=f"{NAME}-rebalancer")
            decided = 0
            while True:
                # Do not decide faster than bindings complete, or the decisions would go stale.
                await self._gate.acquire()
                info = await self.queue.pop()
                if unasked := self._unasked(info):
                    tasks.create_task(self._ask(info, unasked), name=f"{NAME}-asks")
                    continue
                with metrics.ALGORITHM.time():
                    first, *others = self.decide(info)
                tasks.create_task(self._binding_cycle(first), name=f"{NAME}-bind")
                for decision in others:
                    await self._gate.acquire()
                    tasks.create_task(self._binding_cycle(decision), name=f"{NAME}-bind")
                decided += 1 + len(others)
                if decided % TIME_SLICE == 0:
                    await asyncio.sleep(0)

    def _profile(self, info: PodInfo) -> Profile:
        return self.profiles[info.pod.spec.scheduler_name]

    def _unasked(self, info: PodInfo) -> list[PodInfo]:
        """Those of a pod and its gang that extenders have yet to be asked about."""
        others = map(self.queue.get, self.gangs.others(info)) if info.group and not self.gangs.trouble(info) else ()
        return [member for member in (info, *others) if member is not None and self.extenders.concerns_pod(member)]

    async def _ask(self, info: PodInfo, unasked: list[PodInfo]) -> None:
        """Ask the extenders, then requeue the pod."""
        slot = _Slot(self._gate)
        try:
            for member in unasked:
                mask = self._profile(member).feasible(member, self.snapshot)
                if not mask.any() and (member.uid in self.nominations or self.snapshot.lesser(member.priority)):
                    mask = self.snapshot.valid  # preemption may clear any node that the extenders accept
                names = [name for name, row in self.snapshot.rows.items() if mask[row]]
                document = await self._client.get(resources.PODS, member.key.name, member.namespace)
                await self.extenders.ask(member, names, msgspec.json.decode(document))
        except (ExtenderError, StatusError) as error:
            self._failed(info, "SchedulerError", str(error))
            self.queue.retry(info.uid)
        else:
            # It may have been placed with its gang meanwhile, or changed, or deleted.
            if (latest := self.queue.get(info.uid)) is not None and info.uid not in self.assumed:
                self.queue.add(latest)
            else:
                self.extenders.forget(info.uid)
        finally:
            slot.release()

    # --- deciding

    def decide(self, info: PodInfo) -> list[ScheduleResult]:
        """Choose a node for the pod, and for its gang, and place them there; or say why there is none."""
        if not info.group:
            return self._settled([self._decide(info)])
        if problem := self.gangs.trouble(info):
            return [self._refuse(info, Refusal(len(self.snapshot.rows), {}, frozenset(("Gang",)), problem))]
        return self._decide_gang(info)

    def _decide_gang(self, info: PodInfo) -> list[ScheduleResult]:
        missing = self.gangs.missing(info)
        claimed = (self.queue.claim(uid) for uid in self.gangs.others(info))
        decisions = [self._decide(member) for member in (info, *(c for c in claimed if c is not None))]
        placed = sum(isinstance(d.choice, str) for d in decisions)
        if placed >= missing:
            return self._settled(decisions)
        # Placed members keep their nodes if preemption makes room for the rest; otherwise they release them.
        clearing = placed + sum(d.preemption is not None for d in decisions) >= missing
        why = next((str(d.choice) for d in decisions if isinstance(d.choice, Refusal)), "the others are not ready")
        text = f'{placed} of the {missing} pods that podgroup "{info.group}" still needs would fit: {why}'
        return [self._postpone(d, text, clearing=clearing) for d in decisions]

    def _postpone(self, decision: ScheduleResult, text: str, *, clearing: bool) -> ScheduleResult:
        info, choice, idea = decision.info, decision.choice, decision.preemption
        refusal = Refusal(len(self.snapshot.rows), {}, frozenset(), text)
        if isinstance(choice, str):
            # Nothing has changed, so no pod is woken, least of all the gang itself.
            self._unreserve(info, quiet=True)
            self.queue.refuse(info.uid, place=choice if clearing else "")
            if clearing:
                self.nominations.add(info, choice)
                return ScheduleResult(info, refusal, Preemption(choice, ()))
        elif idea is not None and not clearing:
            self.nominations.drop(info.uid)
            self._stay(idea)
        return ScheduleResult(info, refusal, idea if clearing else None)

    def _decide(self, info: PodInfo) -> ScheduleResult:
        try:
            return self._decide_now(info)
        except Exception as error:
            # A plugin that chokes on one pod must not keep all others from being scheduled.
            log.exception("a plugin failed on %s", info.key)
            self._unreserve(info, quiet=True)
            return self._refuse(info, Refusal(len(self.snapshot.rows), {}, general=f"a plugin failed: {error!r}"))
        finally:
            self.extenders.forget(info.uid)

    def _decide_now(self, info: PodInfo) -> ScheduleResult:
        profile = self._profile(info)
        with self.nominations.aside(info) as cleared:
            row = self.snapshot.rows.get(cleared) if cleared is not None else None
            if cleared is not None and row is not None and profile.feasible(info, self.snapshot)[row]:
                choice: str | Refusal = cleared
            else:
                choice = profile.decide(info, self.snapshot)
            if isinstance(choice, str):
                return self._place(info, choice, profile)
            idea = profile.make_room(info, self.snapshot)
        if idea is not None:
            for lesser in self.nominations.lesser(idea.node, info.priority):
                self.nominations.drop(lesser.uid)
            self.nominations.add(info, idea.node)
        return self._refuse(info, choice, idea)

    def _place(self, info: PodInfo, name: str, profile: Profile) -> ScheduleResult:
        node = self.snapshot.nodes[self.snapshot.rows[name]]
        if node is None:
            raise AssertionError("a chosen node has a row")
        self.snapshot.place(info, name)
        self.assumed.add(info.uid)
        self.gangs.placed(info)
        try:
            for plugin in profile.reserves:
                plugin.reserve(info, node, self.snapshot)
        except UnfitError as error:
            self._unreserve(info)
            return self._refuse(info, Refusal(len(self.snapshot.rows), {}, frozenset(), str(error)))
        return ScheduleResult(info, name)

    def _settled(self, decisions: list[ScheduleResult]) -> list[ScheduleResult]:
        """Wake the pods that may have been waiting for these placements."""
        for decision in decisions:
            if isinstance(decision.choice, str):
                self.queue.changed(Change(What.PLACED, decision.info, decision.choice))
        return decisions

    def _refuse(self, info: PodInfo, refusal: Refusal, idea: Preemption | None = None) -> ScheduleResult:
        self.queue.refuse(info.uid, refusal.plugins, place=idea.node if idea is not None else "")
        if idea is not None:
            self._budgets.take(idea.victims)
            for victim in idea.victims:
                # Mark it as terminating, so that other preemptors do not count on its room too.
                self.snapshot.place(victim.leaves(), idea.node)
        return ScheduleResult(info, refusal, idea)

    def _unreserve(self, info: PodInfo, *, quiet: bool = False) -> None:
        """Undo an assumed placement, unless the cache already shows the pod as bound."""
        if info.uid in self.assumed:
            self.assumed.discard(info.uid)
            at = self.snapshot.node_of(info.uid) or ""
            self.snapshot.remove(info.uid)
            self.gangs.waits(info)
            for plugin in self._profile(info).reserves:
                plugin.unreserve(info, self.snapshot)
            if not quiet:
                self.queue.changed(Change(What.GONE, info, at))

    # --- carrying out

    async def _binding_cycle(self, decision: ScheduleResult) -> None:
        info, choice = decision.info, decision.choice
        slot = _Slot(self._gate)
        try:
            if isinstance(choice, str):
                await self._bind(info, choice, slot)
                return
            message = str(choice)
            metrics.count_attempt(info.pod.spec.scheduler_name, "unschedulable")
            metrics.PREEMPTIONS.inc(decision.preemption is not None)
            self._events.record(info.pod, "FailedScheduling", message, type=WARNING)
            idea = decision.preemption
            self.status_updater.update(info.pod, "Unschedulable", message, idea.node if idea is not None else None)
            if idea is not None and not await self._preemptor.clear(info, idea):
                self._stay(idea)
                self.nominations.drop(info.uid)
                self.status_updater.update(info.pod, "Unschedulable", message, "")
                self.queue.retry(info.uid)
        finally:
            slot.release()

    def _failed(self, info: PodInfo, reason: str, message: str) -> None:
        """Report a failed attempt in an event and in the pod's condition. A webhook may refuse either."""
        self._events.record(info.pod, "FailedScheduling", message, type=WARNING)
        self.status_updater.update(info.pod, reason, message)

    def _stay(self, idea: Preemption) -> None:
        """After a failed preemption, restore the victims that were not deleted."""
        for victim in idea.victims:
            pod = self._event_handlers.pod(victim.key)
            if pod is not None and pod.uid == victim.uid and not pod.deleting and self.snapshot.pod(pod.uid):
                self.snapshot.place(victim, idea.node)

    async def _bind(self, info: PodInfo, node: str, slot: _Slot) -> None:
        profile, result = self._profile(info), "error"
        try:
            slot = await self._prepare(profile, info, node, slot)
            for plugin in profile.binds:
                if await plugin.bind(info, node):
                    break
        except LeadershipLostError:
            self._unreserve(info)
        except (StatusError, UnfitError) as error:
            log.info("%s is not bound to %s: %s", info.key, node, error)
            self._unreserve(info)
            gone = isinstance(error, StatusError) and error.reason == Reason.NOT_FOUND
            if gone and self._event_handlers.pod(info.key) is None:
                self.queue.remove(info.uid)
            else:
                # If it is bound all the same, the cache will show it, and it leaves the queue.
                self.queue.retry(info.uid)
                if isinstance(error, UnfitError):
                    self._failed(info, "Unschedulable", f"not bound to {node}: {error}")
                elif error.reason not in (Reason.NOT_FOUND, Reason.CONFLICT) and error.code not in (429, 503, 504):
                    # A webhook or a policy refuses the binding.
                    self._failed(info, "SchedulerError", f"not bound to {node}: {error}")
        except Exception as error:
            log.exception("a plugin failed on %s", info.key)
            self._unreserve(info)
            self._failed(info, "SchedulerError", f"a plugin failed: {error!r}")
            self.queue.retry(info.uid)
        else:
            self.queue.remove(info.uid)
            self.status_updater.forget(info.uid)
            self._events.record(info.pod, "Scheduled", f"Successfully assigned {info.key} to {node}")
            result = "scheduled"
        finally:
            metrics.count_attempt(info.pod.spec.scheduler_name, result)
            slot.release()

    async def _prepare(self, profile: Profile, info: PodInfo, node: str, slot: _Slot) -> _Slot:
        """Run the permit and pre-bind plugins, letting other pods bind in the meantime; returns the binding's slot."""
        permits = profile.permits
        prepares = profile.pre_binds
        if not permits and not info.claims and all(isinstance(p, VolumeBinding) for p in prepares):
            return slot
        slot.release()
        for permit in permits:
            await permit.permit(info, node)
        for prepare in prepares:
            await prepare.pre_bind(info, node, self.snapshot)
        await self._gate.acquire()
        return _Slot(self._gate)
