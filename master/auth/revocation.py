"""Applies revocations in a master: to REST requests, and to the administrator's certificate in its own folder."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable
from datetime import datetime, timedelta
from functools import partial

from kybern.api import errors, resources
from kybern.api.helpers import credentials
from kybern.bootstrap.certificates import ADMIN_USER
from kybern.clock import Clock
from kybern.rpc.revocations import REVOKED, RevokedCertificates
from master.auth import users
from master.interface import User
from master.storage.entry import Entry
from master.storage.lookup import Lookup

log = logging.getLogger(__name__)

# Certificates are backdated by more than this, so one that is dated this far ahead is valid at once.
_MAX_POSTDATING = timedelta(minutes=4)


class RevocationGuard:
    """Refuses revoked certificates, and ends the requests whose certificate or service account ends meanwhile."""

    def __init__(self, revoked: RevokedCertificates, lookup: Lookup) -> None:
        self._revoked = revoked
        # The uids of all service accounts.
        self._accounts: set[str] = set()
        lookup.follow(resources.SERVICE_ACCOUNTS, self._account_changed)

    def admit(self, user: User, certificate: bytes, end: Callable[[], object]) -> Callable[[], None]:
        """Register a request, which `end` cuts off. Returns the function to call when the request is over.

        Raises:
            StatusError: 401 when its certificate is revoked.
        """
        if self._revoked.refuses(certificate):
            raise errors.unauthorized(REVOKED)
        if certificate or not user.uid or users.account_of(user) is None:
            return self._revoked.track(certificate, end)
        if self._is_deleted(user.uid):
            # Either the cache lags, or the account was deleted while its token was being checked.
            self._revoked.calls.recheck()
        return self._revoked.calls.add(partial(self._is_deleted, user.uid), end)

    def _is_deleted(self, uid: str) -> bool:
        return uid not in self._accounts

    def _account_changed(self, old: Entry | None, new: Entry | None) -> None:
        before, after = (entry.document()["metadata"].get("uid") if entry else None for entry in (old, new))
        if after:
            self._accounts.add(after)
        if before and before != after:
            self._accounts.discard(before)
            self._revoked.calls.recheck()


def enforced(revoked: RevokedCertificates) -> dict[str, str]:
    """The revocations that this master enforces. That of the shared key counts once its own copy is replaced."""
    pending = revoked.is_listed(revoked.exempt_certificate())
    return {key: time for key, time in revoked.current.items() if not (pending and key == ADMIN_USER)}


async def replace_revoked_admin(
    revoked: RevokedCertificates, issue: Callable[[datetime], Awaitable[None]], clock: Clock
) -> None:
    """Give this master a new administrator's certificate whenever its own is revoked, until cancelled.

    Raises:
        UserError: when `issue` fails.
    """
    while True:
        revoked.changed.clear()
        if revoked.is_listed(revoked.exempt_certificate()):
            await issue(date_after(revoked.current.get(ADMIN_USER, ""), clock.now()))
            log.info("the shared key is revoked, so this master has written a new admin.kubeconfig")
        await revoked.changed.wait()


def date_after(revocation: str, now: datetime) -> datetime:
    """The date for a new certificate that a revocation must not cover, although another master's clock dated that."""
    with contextlib.suppress(ValueError):
        latest = min(credentials.parse_time(revocation), now + _MAX_POSTDATING)
        return max(now, latest + timedelta(seconds=1))
    return now
