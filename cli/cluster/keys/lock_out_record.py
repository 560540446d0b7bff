"""Stores the progress of `kybern cluster lock-out` in a file on each master, out of reach of stolen API credentials.

A lock-out ends the access that a stolen laptop gives, and replaces the keys that it could read.
`cli.cluster.keys.lock_out_command` writes the record over SSH after each stage, and reads it to continue an
interrupted run. `kybern cluster replace-ca` refuses to run while there is a record.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable

import msgspec

from cli.cluster.fleet.connection.shell import HostError, Shell, on_all
from cli.cluster.host.paths import CONFIG_DIR
from cli.cluster.keys.ssh_keys import Key
from kybern.struct import Frozen

COMMAND = "kybern cluster lock-out"
_FILE = CONFIG_DIR / "lock-out.json"


class Stage(enum.IntEnum):
    """The stages of a lock-out, in order. Each one can be repeated after an interruption."""

    SSH_KEYS = 1
    USERS = 2
    HOLD_BACKUPS = 3
    REPLACE_CAS = 4
    ENCRYPTION_KEY = 5
    BACKUP_PASSWORD = 6
    # All keys are replaced, and only the machines that were off remain to be done.
    WAITING = 7


class LockOut(Frozen):
    """The record of a lock-out: who is locked out, and the next stage. It is deleted when all machines are done."""

    cluster: str
    users: tuple[str, ...] = ()
    keys: tuple[Key, ...] = ()
    stage: Stage = Stage.SSH_KEYS
    # The revision rises with each change, which tells the newest of the masters' copies.
    revision: int = 0
    # The ids of the CA replacements that began while the thief could still read their keys, and so do not count.
    earlier_replacements: frozenset[str] = frozenset()
    # The backup destinations that the thief could read.
    destinations: frozenset[str] = frozenset()


async def read(masters: Iterable[Shell], cluster: str) -> LockOut | None:
    """Return the masters' newest record for the cluster with this id, or None if no lock-out is under way.

    Raises:
        HostError: when a record cannot be read.
    """

    async def read_one(master: Shell) -> LockOut | None:
        text = await master.ask(f"[ ! -e {_FILE} ] || cat {_FILE}")
        try:
            return msgspec.json.decode(text, type=LockOut) if text else None
        except msgspec.MsgspecError as error:
            raise HostError(f"{master.name}: {_FILE} is damaged: {error}", "delete it there") from error

    records = (record for record in await on_all(map(read_one, masters)) if record and record.cluster == cluster)
    return max(records, key=lambda record: record.revision, default=None)


async def write(masters: Iterable[Shell], record: LockOut | None) -> None:
    """Write the record on these masters, or delete it if `record` is None.

    Raises:
        HostError: when a master fails.
    """
    script = f"cp content {_FILE}.new; sync {_FILE}.new; mv {_FILE}.new {_FILE}" if record else f"rm -f {_FILE}"
    files = {"content": msgspec.json.encode(record)}
    await on_all(master.ask(f"{script}; sync {CONFIG_DIR}", files) for master in masters)
