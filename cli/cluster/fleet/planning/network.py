"""Tests at which addresses the machines reach the masters, by running ports.pl on the machines.

`kybern cluster up` and `restore` call `try_out` before they install anything, with the `Survey` from `plan.survey`.
`plan.plan` then chooses the machines' addresses from the result.

Two addresses with a common prefix need not be in one network, because two providers may use the same private ranges.
Each future master therefore listens on a master's ports and answers with a random word, and all other machines dial
each of its addresses. The word proves that the intended machine has answered.
"""

from __future__ import annotations

import contextlib
import secrets
import shlex
from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from cli.cluster.fleet.connection.shell import Shell, on_all, resource

# Seconds to wait for a machine's lock. The wait is short, so that two runs that each hold one lock do not deadlock.
_LISTENER_PATIENCE = 2


class Dial(NamedTuple):
    """A TCP connection to test, from the machine `caller` to a master's port. An empty `master` means any master."""

    caller: str
    master: str
    address: str
    port: int


# The dials that succeeded, each with the source address that the caller used.
Reach = Mapping[Dial, str]


@dataclass(frozen=True, slots=True)
class Survey:
    """The plan of a connectivity test: the connections to try, and the temporary listeners to start.

    The machines in `listeners` have no daemon yet that would answer on those ports.
    """

    dials: Sequence[Dial]
    listeners: Mapping[str, Sequence[int]]


async def try_out(survey: Survey, shells: Mapping[str, Shell]) -> Reach:
    """Try all connections of a survey concurrently, and return the successful ones with their source addresses.

    The test changes nothing, and takes five seconds if packets are dropped.

    Raises:
        HostError: when a machine cannot listen or dial.
    """
    files = {"ports.pl": resource("planning/ports.pl")}
    words = {name: secrets.token_hex(8) for name in survey.listeners}

    async def listen(stack: contextlib.AsyncExitStack, name: str) -> None:
        """Start test listeners on a machine's ports."""
        script = shlex.join(["perl", "ports.pl", "listen", words[name], *map(str, survey.listeners[name])])
        # The listener holds the machine's lock, so that a concurrent run does not find these ports in use.
        lines: AsyncGenerator[str, None] = shells[name].lines(script, files, patience=_LISTENER_PATIENCE)
        stack.push_async_callback(lines.aclose)
        async for line in lines:
            if line == "listening":
                return

    async def dial(caller: str) -> dict[Dial, str]:
        """Try the connections from one machine to the masters' ports."""
        targets = {d: f"{d.address}:{d.port}:{words.get(d.master, '')}" for d in survey.dials if d.caller == caller}
        output = await shells[caller].ask(shlex.join(["perl", "ports.pl", "dial", *set(targets.values())]), files)
        sources = dict(line.split() for line in output.splitlines())
        return {d: sources[target] for d, target in targets.items() if target in sources}

    async with contextlib.AsyncExitStack() as stack:
        await on_all(listen(stack, name) for name in survey.listeners)
        answers = await on_all(map(dial, {d.caller for d in survey.dials}))
    return {d: source for answer in answers for d, source in answer.items()}
