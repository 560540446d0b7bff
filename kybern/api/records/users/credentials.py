"""The names and formats under which the API stores users and revoked credentials. Pure."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta

from kybern.api.types.base import View

# Each ServiceAccount in this namespace is a person, a laptop or a CI job.
USERS_NAMESPACE = "kybern-users"
USER_PREFIX = f"system:serviceaccount:{USERS_NAMESPACE}:"

# The ConfigMap of revocations. Each key names a user, and its value is a time. The user's certificates that were issued
# up to that time are revoked. The keys that revoke accounts are defined in `kybern.api.records.users.makers`.
REVOCATIONS_NAMESPACE = "kube-system"
REVOCATIONS = "kybern-revocations"
REVOCATIONS_PATH = "/kybern/v1/revocations"
# The key whose value is a time up to which all join tokens are revoked.
JOIN_TOKENS = "kybern.join-tokens"
# The key with the time of the last `kybern cluster lock-out`. A store that lacks this entry was restored from before
# the lock-out, and so has the stolen backup password.
LOCK_OUT = "kybern.lock-out"
ACCOUNT_PREFIX = "account."
# A ConfigMap's size is limited, and a CI job that adds and removes a user in each run must not fill it up for good.
MAX_REMOVED_ACCOUNTS = 4000
# The message that refuses a TokenRequest because the token would be revoked as soon as it is issued.
REMOVED = "the account, or a user who has asked for this token, has been removed"
# No master's clock is this far ahead. A revocation with a later time is thus a mistake, and may be taken back.
_MAX_CLOCK_LEAD = timedelta(days=1)


class RevocationStatus(View):
    """The answer at `REVOCATIONS_PATH`: which revocations each master enforces."""

    # The master's time. Commands date revocations by it and not by a laptop's clock, because the masters' clocks date
    # the certificates.
    now: datetime
    # The names of the cluster's masters.
    members: tuple[str, ...]
    # The revocations that each answering master enforces.
    enforced: dict[str, dict[str, str]]
    # The masters that do not answer.
    silent: tuple[str, ...]
    # Legacy (0.6.0): its clients require the first field, and warn of each master that is not in the second.
    outdated: tuple[str, ...] = ()
    know_makers: tuple[str, ...] = ()


def key_of(user: str) -> str:
    """Return the ConfigMap key for a certificate's user name. Such keys cannot contain colons."""
    return user.replace(":", ".")


def parse_time(text: str) -> datetime:
    """Parse the time of a revocation, which is in UTC with whole seconds.

    Raises:
        ValueError: when it is malformed.
    """
    try:
        return datetime.strptime(text, "%Y-%m-%dT%H:%M:%SZ").replace(tzinfo=UTC)
    except ValueError:
        raise ValueError("must be a time such as 2030-01-31T12:00:00Z") from None


def surplus(revocations: Mapping[str, str]) -> list[str]:
    """Return the keys of the oldest removed accounts beyond `MAX_REMOVED_ACCOUNTS`, which may be dropped.

    Those accounts are deleted, so their entries matter only if a restore of the store brings them back.
    """
    accounts = sorted((time, key) for key, time in revocations.items() if key.startswith(ACCOUNT_PREFIX))
    return [key for _, key in accounts[:-MAX_REMOVED_ACCOUNTS]]


def undone_revocations(before: Mapping[str, str], after: Mapping[str, str], now: datetime) -> dict[str, str]:
    """Return the revocations in `before` that `after` removes or dates back, and which must stay in force.

    Revocations only grow, or an edit or a restore of the store would make a stolen credential valid again. Exempt are
    the `surplus` entries, and times that are malformed or far in the future.
    """
    missing, dispensable = {}, set(surplus({**before, **after}))
    for key, text in before.items():
        with contextlib.suppress(ValueError):
            if key not in dispensable and after.get(key, "") < text and parse_time(text) <= now + _MAX_CLOCK_LEAD:
                missing[key] = text
    return missing


def is_revoked(revocations: Mapping[str, str], user: str, issued: datetime) -> bool:
    """Return whether a certificate is revoked. A time that cannot be read revokes all certificates of its user."""
    text = revocations.get(key_of(user))
    try:
        return text is not None and issued <= parse_time(text)
    except ValueError:
        return True
