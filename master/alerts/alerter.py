"""The main loops of alerting, which run on every master while alerts are on.

One elected master, the sender, checks the cluster, delivers the alerts and sends the heartbeat.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass

from kybern import reasons
from kybern.api.types import Node
from kybern.client.store import StoreClient
from kybern.clock import Clock
from kybern.findings import CLUSTER, Finding, Next, Severity
from kybern.problems import problems
from kybern.struct import replace
from kybern.tasks import supervise
from master.alerts import election, rules
from master.alerts.delivery import Receiver
from master.alerts.election import Access, Report
from master.alerts.ledger import LOCK_TTL, Ledger
from master.alerts.local_copy import LocalCopy, Saved
from master.alerts.messages import probe_message
from master.alerts.model import Alert, key_of
from master.alerts.relations import planned_nodes
from master.alerts.setup import Setup
from master.alerts.transport import Send

log = logging.getLogger(__name__)

_CAMPAIGN_INTERVAL = LOCK_TTL / 3
_CHECK_TIMEOUT = 30.0
_OUTPUT_TIMEOUT = 5.0
HEARTBEAT_INTERVAL = 60.0
# Seconds for which a finding about the alerts themselves outlasts its last report.
_PROBLEM_TTL = 25.0
_LEAVE_TIMEOUT = 6.0


@dataclass(frozen=True)
class Surroundings:
    """The dependencies of an `Alerter`: everything that it reads from its master, and all its side effects."""

    name: str
    store: StoreClient
    clock: Clock
    copy: LocalCopy
    # Returns the current setup, or None while the API is not ready. Alerts are off if the setup names no Secret.
    setup: Callable[[], Setup | None]
    findings: Callable[[], Awaitable[Sequence[Finding]]]
    # The last lines of output of the container that a finding is about.
    output: Callable[[Finding], Awaitable[Sequence[str]]]
    node: Callable[[str], Node | None]
    # The reports of the other masters that answer.
    others: Callable[[], Awaitable[Sequence[Report]]]
    send: Send
    ping: Callable[[str], Awaitable[str]]
    # Is called at shutdown with the seconds allowed for a reboot, and returns the expected seconds of downtime.
    absence: Callable[[float], Awaitable[float]]


class Alerter:
    """Runs alerting on one master: takes part in the election and, while elected, checks the cluster and sends."""

    _setup: Setup

    def __init__(self, world: Surroundings) -> None:
        self._world = world
        self._ledger = Ledger(world.store, world.name, world.clock)
        self._access = Access.NONE
        # The right to send expires, so a master that was paused must consult the store again before it sends.
        self._sending_until = -math.inf
        self._timers = rules.Timers()
        self._receivers: dict[str, tuple[Receiver, asyncio.Task[None]]] = {}
        # The time of the last check, or minus infinity if that check could not see the whole cluster.
        self._checked_at = -math.inf
        self._to_store, self._to_disk = asyncio.Event(), asyncio.Event()

    @property
    def _sending(self) -> bool:
        """Whether this master is the elected sender of alerts at this moment."""
        return self._world.clock.monotonic() < self._sending_until

    def report(self) -> Report:
        """Return this master's election state and unsaved alerts, for the other masters."""
        return Report(self._world.name, self._access, self._sending, tuple(self._ledger.unsaved.values()))

    async def run(self) -> None:
        """Run the alerting loops until alerts are switched off, then delete the alerts' state and return."""
        if (saved := await self._world.copy.read()) is not None:
            self._ledger.stored, self._ledger.unsaved = dict(saved.stored), dict(saved.unsaved)
        while (setup := self._world.setup() or (saved.setup if saved else None)) is None:  # noqa: ASYNC110
            await asyncio.sleep(_CAMPAIGN_INTERVAL)
        self._setup = setup
        try:
            async with asyncio.TaskGroup() as tasks:
                loops = (self._check, self._send_heartbeats, self._save_to_store, self._save_to_disk)
                running = [tasks.create_task(loop(), name="alerts") for loop in loops]
                await self._campaign(tasks)
                for task in (*running, *(task for _, task in self._receivers.values())):
                    task.cancel()
        except asyncio.CancelledError:
            await self._hand_over()
            raise
        await self._clear()

    async def _campaign(self, tasks: asyncio.TaskGroup) -> None:
        """Repeat the election of the sender, and apply changes of the setup, until alerts are switched off."""
        world, ledger = self._world, self._ledger
        back_at = world.clock.monotonic() + 2 * rules.interval(self._setup.settings)
        while (setup := world.setup() or self._setup).settings.secret:
            # Only an edit of the same Secret triggers a test message. For a new Secret, `kybern config` sends the test.
            edited = setup.secret == self._setup.secret and setup.receivers != self._setup.receivers
            self._setup = setup
            started = world.clock.monotonic()
            self._access, others = await asyncio.gather(ledger.campaign(), world.others())
            for other in others:
                ledger.adopt(other.unsaved)
            sends = election.sends(self.report(), others)
            if sends != self._sending:
                log.info("this master sends the alerts" if sends else "another master sends the alerts")
            self._sending_until = started + LOCK_TTL if sends else -math.inf
            self._follow_receivers(tasks, try_new=edited and sends)
            self._notify_changed()
            # The return is announced late, because the sender (possibly this master) must first see that the absence
            # was planned.
            if world.name in ledger.absent and started >= back_at and world.setup() is not None:
                await ledger.announce_return()
            await asyncio.sleep(min(_CAMPAIGN_INTERVAL, rules.interval(setup.settings)))

    def _follow_receivers(self, tasks: asyncio.TaskGroup, *, try_new: bool) -> None:
        """Start and stop delivery tasks to match the setup. With `try_new`, new receivers get a test message."""
        urls, cluster = self._setup.receivers, self._setup.cluster
        probe = probe_message(cluster, self._world.name, drill=False) if try_new else None
        for name, (receiver, task) in list(self._receivers.items()):
            if urls.get(name) != receiver.url:
                task.cancel()
                del self._receivers[name]
        for name in urls.keys() - self._receivers.keys():
            receiver = Receiver(name, urls[name], cluster, self._world.send, self._due, self._delivered, probe)
            self._receivers[name] = receiver, tasks.create_task(supervise("alerts", receiver.run), name="receiver")

    def _due(self) -> Iterable[Alert] | None:
        """Return all alerts if this master is the sender, and None otherwise."""
        return self._ledger.alerts.values() if self._sending else None

    def _delivered(self, sent: Alert, receiver: str) -> None:
        """Record that a receiver has got an alert's notice, unless the alert has a newer notice by now."""
        alert = self._ledger.alerts.get(sent.key)
        if alert is not None and alert.notice == sent.notice:
            self._ledger.put(replace(alert, told=(*alert.told, receiver)))
            self._notify_changed()

    def _notify_changed(self) -> None:
        """Wake the tasks that save and deliver the alerts, because the alerts may have changed."""
        self._to_store.set()
        self._to_disk.set()
        for receiver, _ in self._receivers.values():
            receiver.wake()

    async def _check(self) -> None:
        """Periodically run the health checks and update the alerts, whenever this master is the sender."""
        world = self._world
        while True:
            if not self._sending:
                self._timers, self._checked_at = self._timers.paused(), -math.inf
                await asyncio.sleep(min(_CAMPAIGN_INTERVAL, rules.interval(self._setup.settings)))
                continue
            self._report_problems()
            was_ready = world.setup() is not None
            seen = self._round(await self._findings(), current=was_ready and world.setup() is not None)
            if seen.settings.container_output:
                seen = self._round(await self._with_output(seen), current=seen.current)
            if self._sending:
                alerts, self._timers = rules.step(self._ledger.alerts, self._timers, seen)
                self._ledger.update(alerts)
                self._checked_at = -math.inf if rules.is_blind(seen) else seen.monotonic
                self._notify_changed()
            await asyncio.sleep(rules.interval(self._setup.settings))

    def _round(self, findings: Sequence[Finding], *, current: bool) -> rules.Round:
        """Collect the input for one evaluation of the alert rules."""
        world, setup = self._world, self._setup
        planned = self._ledger.absent | planned_nodes(findings, world.node)
        now, monotonic = world.clock.now(), world.clock.monotonic()
        return rules.Round(findings, current, planned, setup.settings, list(setup.receivers), now, monotonic)

    async def _with_output(self, seen: rules.Round) -> list[Finding]:
        """Return the round's findings, with container logs added to the findings that are about to be sent.

        If a node does not answer in time, the finding is sent without logs.
        """
        before = self._ledger.alerts
        after, _ = rules.step(before, self._timers, seen)

        async def with_log(finding: Finding) -> Finding:
            """Add the container's log lines to a finding, if its alert is about to be sent."""
            if after.get(key := key_of(finding)) is before.get(key):
                return finding
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_OUTPUT_TIMEOUT):
                    return replace(finding, lines=tuple(await self._world.output(finding)))
            return finding

        return list(await asyncio.gather(*map(with_log, seen.findings)))

    async def _findings(self) -> Sequence[Finding]:
        """Run the health checks. If they fail or time out, return a finding about that failure."""
        try:
            async with asyncio.timeout(_CHECK_TIMEOUT):
                return await self._world.findings()
        except Exception:
            log.exception("the checks have failed")
        cause = f"The checks of the cluster fail or hang on master {self._world.name}."
        step = Next("Read the log on that master", "sudo journalctl -u kybern-master")
        return [Finding(reasons.CHECKS_FAIL, cause, step, CLUSTER, severity=Severity.UNKNOWN)]

    def _report_problems(self) -> None:
        """Report or clear the findings about alerting itself: failing receivers and an invalid Secret."""
        setup = self._setup
        failing = [f"{r.name} ({r.problem})" for r, _ in self._receivers.values() if r.problem]
        cause = f"Master {self._world.name} cannot deliver alerts to {', '.join(sorted(failing))}."
        step = Next(f"Repair the receiver or its URL in Secret {setup.settings.secret}, then try", "kybern alert test")
        severity = Severity.WARNING if self._can_deliver() else Severity.CRITICAL
        delivery = (
            Finding(reasons.ALERT_DELIVERY_FAILS, cause, step, setup.secret, severity=severity) if failing else None
        )
        for reason, finding in (
            (reasons.ALERT_DELIVERY_FAILS, delivery),
            (reasons.ALERT_SECRET_INVALID, setup.problem),
        ):
            if finding is None:
                problems().resolve(reason, setup.secret)
            else:
                problems().report(finding, ttl=_PROBLEM_TTL)

    def _can_deliver(self) -> bool:
        """Whether at least one receiver works. That is enough, because it is alerted about the failing receivers."""
        return any(not receiver.problem for receiver, _ in self._receivers.values())

    async def _send_heartbeats(self) -> None:
        """Periodically ping the heartbeat URL, as long as this master is the sender and checks and delivery work."""
        clock, next_at = self._world.clock, -math.inf
        while True:
            await asyncio.sleep(rules.interval(self._setup.settings))
            setup, now = self._setup, clock.monotonic()
            working = self._sending and now - self._checked_at < _CHECK_TIMEOUT and self._can_deliver()
            if not (working and setup.heartbeat and now >= next_at):
                continue
            if problem := await self._world.ping(setup.heartbeat):
                cause = f"Master {self._world.name} cannot send the heartbeat to its monitor: {problem}."
                step = Next("Repair the monitor or the key `heartbeat` of the Secret, then try", "kybern alert test")
                finding = Finding(reasons.HEARTBEAT_FAILS, cause, step, setup.secret, severity=Severity.WARNING)
                problems().report(finding, ttl=HEARTBEAT_INTERVAL)
            else:
                problems().resolve(reasons.HEARTBEAT_FAILS, setup.secret)
                # The next ping is due half a round early, so that timer jitter does not delay it by a whole round.
                next_at = now + HEARTBEAT_INTERVAL - rules.interval(setup.settings) / 2

    async def _save_to_store(self) -> None:
        """Write the unsaved alerts to the store whenever they may have changed, until cancelled."""
        while True:
            await self._to_store.wait()
            self._to_store.clear()
            # A request that is bound to fail would keep the next read waiting.
            if self._access <= Access.SEES_LOCK:
                await self._ledger.save()

    async def _save_to_disk(self) -> None:
        """Write the local copy of the alerts whenever they may have changed, until cancelled."""
        while True:
            await self._to_disk.wait()
            self._to_disk.clear()
            await self._world.copy.write(self._saved())

    def _saved(self) -> Saved:
        """Return the present setup and alerts in the form that the local file holds."""
        return Saved(self._setup, dict(self._ledger.stored), dict(self._ledger.unsaved))

    async def _hand_over(self) -> None:
        """Hand over at shutdown: save the alerts, announce a planned absence and release the sender's lock."""
        self._sending_until = -math.inf

        async def tell_the_store() -> None:
            """Announce any planned absence, save the alerts and release the lock, if the store accepts writes."""
            if self._access >= Access.READS:
                return
            if seconds := await self._world.absence(self._setup.settings.maintenance_timeout):
                await self._ledger.announce_absence(seconds)
            await self._ledger.save()
            await self._ledger.resign()

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_LEAVE_TIMEOUT):
                await asyncio.gather(self._world.copy.write(self._saved()), tell_the_store())

    async def _clear(self) -> None:
        """Delete all state after alerts are switched off, so that findings are sent afresh if they are switched on."""
        self._sending_until = -math.inf
        await self._world.copy.remove()
        await self._ledger.read()
        self._ledger.update({})
        await self._ledger.save()
        await self._ledger.resign()
