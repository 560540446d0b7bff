"""Delivers alerts to one receiver. There is no queue: each alert records which receivers have its latest notice."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Iterable

from kybern.backoff import Backoff
from kybern.findings import Severity
from master.alerts.budget import tenant_of
from master.alerts.messages import Message, companions, message_of
from master.alerts.model import Alert
from master.alerts.transport import Send

log = logging.getLogger(__name__)

_MIN_RETRY_INTERVAL = 2.0
_MAX_RETRY_INTERVAL = 30.0
# Seconds that a message in flight gets to finish when the master stops.
_FINISH_TIMEOUT = 3.0


class Receiver:
    """The delivery loop for one receiver of alerts. Each runs in its own task, so a slow receiver delays no other.

    Args:
        name: the receiver's key in the Secret.
        url: the receiver's Apprise URL.
        cluster: the cluster's name, as shown in the messages.
        send: sends one message.
        alerts: returns the alerts while this master is the sender, and None otherwise.
        delivered: is called with each alert whose notice has arrived.
        probe: a test message for a new URL, which is retried until any message has arrived.
    """

    def __init__(
        self,
        name: str,
        url: str,
        cluster: str,
        send: Send,
        alerts: Callable[[], Iterable[Alert] | None],
        delivered: Callable[[Alert, str], None],
        probe: Message | None = None,
    ) -> None:
        self.name, self.url = name, url
        self._cluster = cluster
        self._send = send
        self._alerts = alerts
        self._delivered = delivered
        self._probe = probe
        # Why delivery fails, or an empty string while delivery works.
        self.problem = ""
        self._wake = asyncio.Event()
        # Failures are counted by alert, so that a message which the receiver always rejects blocks no other message.
        self._failures = Counter[str]()
        # The number of messages sent for each tenant since the backlog was last empty.
        self._served = Counter[str]()

    def wake(self) -> None:
        """Wake the delivery loop, so that it looks for undelivered alerts."""
        self._wake.set()

    async def run(self) -> None:
        """Deliver until cancelled, or until the URL turns out to be refused."""
        while self._alerts() is None:
            await self._wait_for_wake()
        # A mistake in the URL must show now, not with the first alert.
        if (checked := await self._send(self.url, None)).refused:
            self._record_failure(checked.problem)
            return
        backoff = Backoff(_MIN_RETRY_INTERVAL, _MAX_RETRY_INTERVAL)
        while True:
            due = self._due()
            self._failures = Counter({a.key: self._failures[a.key] for a in due if a.key in self._failures})
            if self._alerts() is None:
                # Another master is the sender now. The test message would be stale when this master sends again.
                self._probe = None
            if not self._failures and self._probe is None:
                self.problem = ""
            if not due and self._probe is None:
                self._served.clear()
                await self._wait_for_wake()
            elif await (self._attempt_shielded(min(due, key=self._urgency)) if due else self._send_probe()):
                self._probe = None
                backoff.reset()
            else:
                await asyncio.sleep(backoff.next())

    async def _send_probe(self) -> bool:
        """Send the test message for a new URL, and return whether it has arrived."""
        if problem := (await self._send(self.url, self._probe)).problem:
            self._record_failure(problem)
        return not problem

    def _due(self) -> list[Alert]:
        """Return the alerts whose latest notice this receiver has not got yet."""
        return [alert for alert in self._alerts() or () if alert.is_due(self.name)]

    async def _wait_for_wake(self) -> None:
        """Wait until `wake` is called."""
        await self._wake.wait()
        self._wake.clear()

    def _urgency(self, alert: Alert) -> tuple[object, ...]:
        """Return the sort key for the order of delivery. The alert with the lowest key is sent first."""
        tenant, minor = tenant_of(alert.finding), alert.finding.severity is not Severity.CRITICAL
        about = str(alert.finding.object)
        return self._failures[alert.key], bool(tenant), self._served[tenant], minor, alert.noticed, about

    async def _attempt_shielded(self, alert: Alert) -> bool:
        """Run `_attempt`, and give it a few seconds to finish if this task is cancelled.

        If the attempt were cancelled after the message has left, the next sender would repeat the message.
        """
        attempt = asyncio.create_task(self._attempt(alert), name="alert")
        try:
            return await asyncio.shield(attempt)
        except asyncio.CancelledError:
            try:
                await asyncio.wait([attempt], timeout=_FINISH_TIMEOUT)
            finally:
                attempt.cancel()
                await asyncio.gather(attempt, return_exceptions=True)
            raise

    async def _attempt(self, alert: Alert) -> bool:
        """Try once to send an alert, together with similar alerts about other machines. Return whether it arrived."""
        others = companions(alert, self._due())
        message = message_of(alert, self._cluster, others)
        if problem := (await self._send(self.url, message)).problem:
            self._failures[alert.key] += 1
            self._record_failure(problem)
            return False
        log.info("sent to %s: %s", self.name, message.title)
        del self._failures[alert.key]
        self._served[tenant_of(alert.finding)] += 1
        for told in (alert, *others):
            self._delivered(told, self.name)
        return True

    def _record_failure(self, problem: str) -> None:
        """Remember why delivery fails, and log the reason if it is new."""
        if problem != self.problem:
            log.warning("receiver %s gets no alerts: %s", self.name, problem)
        self.problem = problem
