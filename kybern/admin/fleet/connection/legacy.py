"""Legacy (0.3.0): its machines lack `kybern call`, so this module gets the same answers by other means.

`calling.ask` turns to `answer` when a machine gives no result for a call, which is a named request with a JSON argument
and result. `kybern.admin.host.calls` defines the calls.

This is the only module that sends Python to a machine, or reads what a command prints for people. That is safe only
because those versions never change. A new call gets no entry here: it needs an upgraded machine.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec

from kybern.admin.fleet.connection.shell import PYTHON, HostError, Shell, resource
from kybern.admin.host import authorized_keys
from kybern.admin.host.calls import Ability, Invitation, Listing, LogPosition

# The command that is run with `--help` to probe each ability. That runs nothing, and an unknown word exits with 2.
_WORDS: dict[Ability, str] = {
    "reset": "reset",
    "drain-only": "reset --drain-only",
    "keep-volumes": "reset --keep-volumes",
    "users": "user",
}
_KEYS_PROGRAM = (
    Path(authorized_keys.__file__).read_bytes()
    + b"""
import json, sys
print(json.dumps(take_out(sys.argv[1:])))
"""
)


async def answer(shell: Shell, call: str, argument: object) -> str:
    """Return the JSON that `kybern call` would print.

    Raises:
        HostError: when the machine fails, or its version has nothing that could answer.
    """
    if call not in _ANSWERS:
        raise HostError(f"{shell.name}: its version of Kybern lacks the call {call}", "run `kybern cluster upgrade`")
    return await _ANSWERS[call](shell, argument)


async def _abilities(shell: Shell, wanted: Sequence[Ability]) -> str:
    # A machine without `kybern call` lacks the abilities that came later.
    wanted = [name for name in wanted if name in _WORDS]
    probes = (f"if kybern {_WORDS[name]} --help >/dev/null; then echo {name}; else [ $? = 2 ]; fi" for name in wanted)
    return _json((await shell.ask("\n".join(probes))).split())


async def _lists(shell: Shell, listing: Listing) -> str:
    files = {"lists.py": resource("connection/legacy_lists.py"), "argument": msgspec.json.encode(listing)}
    return await shell.ask(f"{PYTHON} -I lists.py <argument", files)


async def _invite(shell: Shell, for_master: bool) -> str:
    output = await shell.ask(f"kybern token create --ttl 30m{' --master' if for_master else ''}")
    options = dict(re.findall(r"--(master|ca|token) (\S+)", output))
    if len(options) != 3:
        raise HostError(f"{shell.name}: `kybern token create` has printed no command for joining")
    return _json(Invitation(**options))


async def _log_position(shell: Shell, _: None) -> str:
    output = await shell.ask("kybern master recover --dry-run 2>&1")
    if (entry := re.search(r"last entry +(\d+) of term (\d+)", output)) is None:
        raise HostError(f"{shell.name}: `kybern master recover --dry-run` does not say how far its data goes")
    return _json(LogPosition(term=int(entry[2]), index=int(entry[1])))


async def _missing_dns_packages(shell: Shell, provider: str) -> str:
    program = "import json, sys; from kybern.host.dns_library import missing; print(json.dumps(missing(sys.argv[1])))"
    return await shell.ask(f"{PYTHON} -P -c {shlex.join([program, provider])}")


async def _ssh_keys(shell: Shell, fingerprints: Sequence[str]) -> str:
    script = f'python={PYTHON}; [ -x "$python" ] || python=python3; "$python" -I keys.py {shlex.join(fingerprints)}'
    return await shell.ask(script, {"keys.py": _KEYS_PROGRAM})


def _json(result: object) -> str:
    return msgspec.json.encode(result).decode()


_ANSWERS: dict[str, Callable[[Shell, Any], Awaitable[str]]] = {
    "abilities": _abilities,
    "list-objects": _lists,
    "invite": _invite,
    "log-position": _log_position,
    "missing-dns-packages": _missing_dns_packages,
    "ssh-keys": _ssh_keys,
}
