"""The calendar of what expires in a cluster: its CAs, the masters' certificates and the users' kubeconfigs. Pure.

Nodes report their own certificates, and those of sites are judged with their Ingresses.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta

from kybern import reasons
from kybern.api.helpers import accounts
from kybern.api.types import Object
from kybern.findings import Finding, Next, Ref, Severity
from kybern.formatting import ago, argument
from kybern.reasons import FindingReason

# A kubeconfig that has expired is reported for this long. After that, its user is taken to have left.
_REMINDER_PERIOD = timedelta(days=30)


@dataclass(frozen=True, slots=True)
class Deadline:
    """Something expires at `end`. `name` begins a sentence, and `step` renews it."""

    name: str
    about: Ref
    end: datetime
    # How long ahead a person is told. What renews itself is renewed before that.
    notice: timedelta
    step: Next
    reason: FindingReason

    def is_near(self, now: datetime) -> bool:
        """Whether it has to be announced."""
        return self.end - now < self.notice

    def warning(self, now: datetime) -> Finding:
        """Its announcement."""
        when = f"expires in {ago(now, self.end)}," if now < self.end else "expired"
        cause = f"{self.name} {when} on {self.end:%Y-%m-%d}."
        return Finding(self.reason, cause, self.step, self.about, severity=Severity.WARNING)


def of_users(users: Iterable[Object], revocations: Mapping[str, str], now: datetime) -> Iterator[Deadline]:
    """When the last kubeconfig of each user expires, unless it has ended otherwise or was made for a short time."""
    for account in users:
        key_id = account.metadata.annotations.get(accounts.KEY_ID, "")
        user = accounts.user_of(account, (), [key_id], now, revocations)
        if user.state not in (accounts.VALID, accounts.EXPIRED):
            continue
        # An administrator can write anything into the annotation.
        with contextlib.suppress(ValueError, TypeError):
            end = datetime.fromisoformat(user.expires)
            if (notice := accounts.notice_for(account, end)) and now - end < _REMINDER_PERIOD:
                command = f"kybern user renew {argument(user.name)}"
                step = Next("Write a new one and hand it over, or remove the user", command)
                about = Ref("ServiceAccount", account.name, account.namespace)
                yield Deadline(f"The kubeconfig of {user.name}", about, end, notice, step, reasons.USER_EXPIRING)
