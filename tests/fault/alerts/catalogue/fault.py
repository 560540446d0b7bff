"""A fault is a generator: it breaks something, yields, and repairs it.

It yields the values for the placeholders of the suggested command, if that has any. `EDIT` is a script for sed, which
stands in for the editor of `kubectl edit`. `HOST` is where the command is typed, if that is not the fault's host.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass

from tests.fault.alerts.site import Site

Steps = Iterator[Mapping[str, str] | None]
Happening = Callable[[Site, str], Steps]
MASTERS, NODES = ("m1", "m2", "m3"), ("n1", "n2", "n3", "n4")
# What a fault may hold besides hosts: the one member that the store can spare, and the cluster as a whole.
SPARE, EVERYTHING = "spare", "everything"
ALERT_DEADLINE = 120.0


@dataclass(frozen=True)
class Fault:
    """`about` is in the title of its alert, and `says` in the cause. With `cured`, the command alone must end it."""

    name: str
    area: str
    reason: str
    about: str
    says: str
    holds: frozenset[str]
    # Where the suggested command is typed; empty for the administrator's machine.
    host: str
    cured: bool
    # The public report of an incident that it is modelled on, if any.
    source: str
    happening: Callable[[Site, str], AbstractContextManager[Mapping[str, str] | None]]
    # Seconds within which its alert must arrive.
    deadline: float = ALERT_DEADLINE


FAULTS: list[Fault] = []


def fault(
    reason: str,
    *holds: str,
    about: str = "",
    says: str = "",
    cured: bool = False,
    source: str = "",
    deadline: float = ALERT_DEADLINE,
) -> Callable[[Happening], None]:
    """Register a fault. It is given the first host that it holds, or else its name, which is its namespace."""

    def register(steps: Happening) -> None:
        name, area = steps.__name__.replace("_", "-"), steps.__module__.rpartition(".")[2]
        host = next((held for held in holds if held in (*MASTERS, *NODES)), "")
        title = about or (f"/{host}" if host else f" in {name}")
        happening = contextlib.contextmanager(steps)
        FAULTS.append(
            Fault(name, area, reason, title, says, frozenset(holds), host, cured, source, happening, deadline)
        )

    return register
