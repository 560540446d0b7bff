"""How long to wait before trying again."""

from __future__ import annotations

import random
from dataclasses import dataclass


def delay(attempt: int, base: float, cap: float, factor: float = 2.0) -> float:
    """Seconds to wait, without jitter: `base * factor ** attempt`, at most `cap`. Attempts count from 0."""
    # Bounded exponent: 2.0 ** 1100 is an OverflowError, and a peer can be away for days.
    return min(cap, base * factor ** min(attempt, 64))


@dataclass
class Backoff:
    """Exponential backoff with jitter: `base`, then `factor` times as much each time, at most `cap` seconds.

    Jitter subtracts up to `jitter` of a wait (0.2: a fifth), so that clients that failed together do not retry
    together. `rng` is passed in to make tests and simulations repeatable.
    """

    base: float = 0.1
    cap: float = 30.0
    factor: float = 2.0
    jitter: float = 0.2
    rng: random.Random | None = None
    failures: int = 0

    def next(self) -> float:
        """Count one more failure and return the seconds to wait for."""
        wait = delay(self.failures, self.base, self.cap, self.factor)
        self.failures += 1
        rng = self.rng or random
        return wait * (1.0 - self.jitter * rng.random())

    def reset(self) -> None:
        """Reset the failure count after a success."""
        self.failures = 0
