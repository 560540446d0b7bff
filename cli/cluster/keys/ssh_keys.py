"""Finds a stolen SSH key on the machines and removes it, but never the key with which this computer logs in.

`kybern cluster lock-out` calls this on the administrator's computer, before it replaces any other key. A `Shell` is the
SSH connection to one machine. There, `cli.cluster.host.authorized_keys` reads and edits the accounts' authorized keys.
"""

from __future__ import annotations

import contextlib
import shlex
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path

import msgspec

from cli.cluster.fleet.connection.shell import PYTHON, HostError, Shell
from cli.cluster.host import authorized_keys
from kybern.errors import UserError
from kybern.struct import Frozen

_PROGRAM = Path(authorized_keys.__file__).read_bytes()
_NEW_KEY = (
    "make a new key with ssh-keygen, install it on each machine with `ssh-copy-id -i NEW`, "
    "run `kybern cluster up --identity NEW`, and then run this again"
)


class Key(Frozen):
    """An authorized key of an account."""

    fingerprint: str
    comment: str = ""
    account: str = ""
    removed: bool = False


class Found(Frozen):
    """The result of the call `ssh-keys`: the keys before any removal, the number of ended sessions, and errors."""

    keys: list[Key]
    ended: int = 0
    errors: list[str] = []


async def listed(shell: Shell) -> Found:
    """List the authorized keys of all accounts of a machine.

    Raises:
        HostError: when the machine fails.
    """
    return await _take_out(shell)


async def remove(shell: Shell, fingerprints: Collection[str]) -> Found:
    """Remove keys from all accounts of a machine, and end the sessions that may have used them.

    Raises:
        HostError: when the machine fails.
    """
    return await _take_out(shell, *fingerprints)


async def _take_out(shell: Shell, *fingerprints: str) -> Found:
    # The machine's lock is not taken, because the thief could hold it.
    script = f'python={PYTHON}; [ -x "$python" ] || python=python3; "$python" -I keys.py {shlex.join(fingerprints)}'
    output = await shell.ask(script, {"keys.py": _PROGRAM})
    try:
        return msgspec.json.decode(output, type=Found)
    except msgspec.MsgspecError as error:
        raise HostError(f"{shell.name}: its SSH keys cannot be listed: {error}") from error


def chosen(selector: str, keys: Iterable[Key]) -> Key:
    """Return the one key that `selector` names by its fingerprint, its comment or the path of its public key file.

    Raises:
        UserError: when it names none of `keys`, or several.
    """
    in_file: set[str] = set()
    with contextlib.suppress(OSError, ValueError):
        if Path(selector).is_file():
            in_file = {entry.fingerprint for entry in authorized_keys.entries(Path(selector).read_bytes())}
    matching = {
        key.fingerprint: Key(key.fingerprint, key.comment)
        for key in sorted(keys, key=lambda key: key.comment)
        if key.fingerprint in in_file or (selector and selector in (key.fingerprint, key.comment))
    }
    if len(matching) != 1:
        problem = f"it names {len(matching)} keys" if matching else "no machine that answers has that key"
        raise UserError(f"--ssh-key {selector}: {problem}; nothing was changed", "give a fingerprint from the list")
    return next(iter(matching.values()))


def check_not_own(fingerprints: Collection[str], shells: Iterable[Shell]) -> None:
    """Check that this computer logs in to no machine with one of the keys that are to be removed.

    Raises:
        UserError: when it has used one of them, or ssh has not said which key it has used.
    """
    for shell in shells if fingerprints else ():
        if shell.login_keys is None:
            problem = f"ssh does not say with which key this computer logs in to {shell.name}; nothing was changed"
            raise UserError(problem, "use OpenSSH 8 or later, or take the key out yourself and give --no-ssh-key")
        if own := min(shell.login_keys.intersection(fingerprints), default=""):
            problem = f"this computer logs in to {shell.name} with the key {own}, so you would be locked out"
            raise UserError(f"{problem}; nothing was changed", _NEW_KEY)


def describe(keys_by_machine: Mapping[str, Found], shells: Iterable[Shell]) -> Sequence[str]:
    """Return a line for each key that is still authorized, with its accounts and machines. Pure."""
    own = {fingerprint for shell in shells for fingerprint in shell.login_keys or ()}
    places: dict[tuple[str, str], dict[str, None]] = {}
    for machine, listing in keys_by_machine.items():
        for key in (key for key in listing.keys if not key.removed):
            places.setdefault((key.fingerprint, key.comment), {})[f"{key.account}@{machine}"] = None
    return [
        f"  {f'{fingerprint} {comment}'.strip()}: {', '.join(at)}{' (this computer)' if fingerprint in own else ''}"
        for (fingerprint, comment), at in places.items()
    ]
