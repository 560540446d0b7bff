"""Revokes accounts, the shared key and the certificates of machines, and finds out which daemons enforce that.

`kybern user remove` calls this module, directly or through `cli.cluster.users.removal`. A revocation is an entry in
the ConfigMap `REVOCATIONS`. Its key names an account or a certificate's user, and its value is a time; certificates
that were issued up to that time are refused. After writing one, the command waits until each master that answers
reports that it enforces the entry. A silent master is one that does not answer.

The shared key is any certificate of `kubernetes-admin`, as in a master's `admin.kubeconfig`.

All coroutines raise StatusError when the API refuses or does not answer.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Mapping, Sequence

import msgspec

from cli.cluster.users import accounts, dashboard
from cli.cluster.users.accounts import ignoring
from cli.shared.waiting import until
from kybern import pki
from kybern.api.errors import Reason, StatusError
from kybern.api.records.users import makers
from kybern.api.records.users.credentials import (
    JOIN_TOKENS,
    REVOCATIONS,
    REVOCATIONS_NAMESPACE,
    REVOCATIONS_PATH,
    RevocationStatus,
    key_of,
    surplus,
)
from kybern.api.resources import CONFIG_MAPS, NODES, SERVICE_ACCOUNTS
from kybern.api.types import ConfigMap, Object, decode
from kybern.bootstrap.certificates import ADMIN_USER
from kybern.client.objects import ObjectsClient
from kybern.clock import rfc3339
from kybern.errors import UserError
from kybern.formatting import several

# Creates a client from the kubeconfig's current content. A master rewrites its own kubeconfig when the shared key is
# revoked, so an earlier client may stop working.
Connect = Callable[[], ObjectsClient]

_CONFIRMATION_TIMEOUT = 30.0
_POLL_INTERVAL = 1.0
# Certificates are dated to the second. After this wait, a new certificate is younger than the revocation.
_DATE_RESOLUTION = 1.0


async def revoke_shared_key(connect: Connect) -> list[str]:
    """Revoke every copy of admin.kubeconfig, its dashboard tokens, and all join tokens. Returns warnings.

    Raises:
        UserError: when a master does not confirm it.
    """
    api = connect()
    status, keys = await _status(api), [ADMIN_USER, JOIN_TOKENS]
    with ignoring(Reason.NOT_FOUND):
        account = decode(await api.read(SERVICE_ACCOUNTS, dashboard.ADMIN_ACCOUNT, dashboard.NAMESPACE), Object)
        keys.append(makers.revocation_key(account.uid))
    warnings = await _revoke(connect, keys, status)
    await accounts.delete_at_once(connect(), SERVICE_ACCOUNTS, dashboard.ADMIN_ACCOUNT, dashboard.NAMESPACE)
    return warnings


async def require_known_machine(api: ObjectsClient, name: str) -> None:
    """Check that `name` is a Node, a master or revoked already. After a typo, the real machine would keep its access.

    Raises:
        UserError: when the cluster knows no such machine.
    """
    known = await machines(api)
    if name not in known and key_of(pki.NODE_USER_PREFIX + name) not in await stored(api):
        raise UserError(
            f"the cluster has no machine {name}, so nothing was revoked; it has {several(sorted(known))}",
            "check the name; if the machine's Node has been deleted, add --gone",
        )


async def revoke_machine(connect: Connect, name: str) -> list[str]:
    """Revoke the certificates that a machine has as a node and as a master. Returns warnings.

    Raises:
        UserError: when it is still a master, or a master does not confirm it.
    """
    status = await _status(connect())
    if name in status.members:
        raise UserError(f"{name} is still a master; nothing was changed", f"run `kybern cluster remove {name}`")
    return await _revoke(connect, keys_of(name), status)


async def machines(api: ObjectsClient) -> set[str]:
    """Return the names of the cluster's masters and Nodes."""
    status = await _status(api)
    nodes = (decode(item, Object).name for item in (await api.list(NODES)).items)
    return {*status.members, *nodes}


def keys_of(machine: str) -> list[str]:
    """Return the revocation keys for a machine's certificates as a node and as a master."""
    return [key_of(prefix + machine) for prefix in (pki.NODE_USER_PREFIX, pki.MASTER_USER_PREFIX)]


async def warnings_after_removal(connect: Connect, revocations: Mapping[str, str]) -> list[str]:
    """Wait until the masters enforce a user's revocations. Return warnings about sessions that may stay open."""
    status = await _status(connect())
    try:
        status = await _confirmed(connect, revocations, status)
    except UserError as error:
        return [f"The user is deleted, and {error}."]
    return [
        f"The master {name} does not answer. If it runs, shells through it may stay open." for name in status.silent
    ]


async def store(api: ObjectsClient, keys: Sequence[str]) -> dict[str, str]:
    """Add revocations in one write, and return them. A master dates them."""
    if not keys:
        return {}
    status, before = await _status(api), await stored(api)
    # A revocation's time never moves backwards. Otherwise a master whose clock is behind would make revoked
    # certificates valid again.
    revocations = {key: max(rfc3339(status.now), before.get(key, "")) for key in keys}
    with ignoring(Reason.ALREADY_EXISTS):
        await api.create(CONFIG_MAPS, {"metadata": {"name": REVOCATIONS}}, REVOCATIONS_NAMESPACE)
    dropped = dict.fromkeys(surplus(before | revocations))
    await api.patch(CONFIG_MAPS, REVOCATIONS, {"data": dropped | revocations}, REVOCATIONS_NAMESPACE)
    return revocations


async def _revoke(connect: Connect, keys: Sequence[str], status: RevocationStatus) -> list[str]:
    """Store revocations, wait until the masters enforce them, and return warnings about masters that may not."""
    status = await _confirmed(connect, await store(connect(), keys), status)
    return [
        f"The master {name} does not answer. The revocation counts there once it is back."
        for name in status.silent
        if name in status.members
    ]


async def _confirmed(connect: Connect, revocations: Mapping[str, str], status: RevocationStatus) -> RevocationStatus:
    """Wait until every master that answers enforces the revocations."""

    async def is_in_force() -> bool:
        nonlocal status
        # Errors are ignored, because the caller's own key may be revoked and not yet replaced.
        with contextlib.suppress(StatusError):
            status = await _status(connect())
        return not not_enforcing(status, revocations)

    await asyncio.sleep(_DATE_RESOLUTION)
    if not await until(is_in_force, timeout=_CONFIRMATION_TIMEOUT, every=_POLL_INTERVAL):
        raise UserError(
            f"the revocation is stored, but is not in force on {', '.join(not_enforcing(status, revocations))}",
            "`kybern status` says what is wrong there; then run this again",
        )
    return status


def not_enforcing(status: RevocationStatus, revocations: Mapping[str, str]) -> list[str]:
    """Return the masters that answer, and do not enforce all of these revocations yet. Pure."""
    return [
        name
        for name in status.members
        if name not in status.silent
        and any(status.enforced.get(name, {}).get(key, "") < time for key, time in revocations.items())
    ]


async def _status(api: ObjectsClient) -> RevocationStatus:
    """Ask which revocations each master enforces."""
    return msgspec.convert(await api.get(REVOCATIONS_PATH, {}), RevocationStatus)


async def stored(api: ObjectsClient) -> dict[str, str]:
    """Read the stored revocations: the time of each, by its key."""
    result = await api.list(CONFIG_MAPS, REVOCATIONS_NAMESPACE, fields=f"metadata.name={REVOCATIONS}")
    return decode(result.items[0], ConfigMap).data if result.items else {}
