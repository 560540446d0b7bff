"""Chooses the password for a restore among those that are saved on the user's computer."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from kybern.errors import UserError

# How a restore says that its password is wrong. `kybern cluster restore` reads that from a machine.
WRONG_PASSWORD = "the password does not open"  # noqa: S105 - a message


@dataclass(frozen=True, slots=True)
class Passwords:
    """The passwords to try. `ask` gets another from the user, or raises UserError; without it, the first is final."""

    known: Sequence[str] = field(repr=False)
    ask: Callable[[], str] | None = None

    async def choose(self, attempt: Callable[[str], Awaitable[object]]) -> str:
        """Return the first password that opens the destination, or else the user's. Raises as `attempt` does."""
        if self.ask is None:
            return self.known[0]
        for password in self.known:
            try:
                await attempt(password)
            except UserError as error:
                if WRONG_PASSWORD not in str(error):
                    raise
            else:
                return password
        return self.ask()
