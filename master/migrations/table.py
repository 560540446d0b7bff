"""The numbered list of migrations.

A number is never used again, because the store records by it which migrations a cluster has had. A migration may be
interrupted and repeated, and may run on several masters at once, beside masters and nodes of the release before.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

from kybern.api.records.migrations import ONE_SET_OF_DEFAULTS
from kybern.client.interface import Client
from master.migrations import compose_isolation, compose_node_ports, defaults, local_volumes, tolerations

# A migration raises StatusError to be tried again.
Migration = Callable[[Client], Awaitable[None]]


def migrations(file: Mapping[str, Any]) -> dict[int, Migration]:
    """Return the migrations by number. `file` is the `cluster` section of the master's file, as it is written there."""
    return {
        ONE_SET_OF_DEFAULTS: partial(defaults.migrate, file),
        2: compose_isolation.migrate,
        3: partial(compose_node_ports.migrate, file),
        4: partial(tolerations.migrate, file),
        5: local_volumes.migrate,
    }
