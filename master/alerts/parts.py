"""The components of a master that alerting depends on, and the test for whether alerts are on."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from kybern.client.store import StoreClient
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster, MasterConfig
from kybern.findings import Finding
from master.storage.lookup import Lookup

COPY_FILE = "alerts.copy"


class Checks(Protocol):
    """The interface of the health checks, from which alerting gets its findings."""

    async def findings(self) -> Sequence[Finding]:
        """Return the current findings of the whole cluster."""
        ...

    async def output(self, finding: Finding) -> Sequence[str]:
        """The last lines of output of the container that a finding is about."""
        ...


@dataclass(frozen=True)
class MasterParts:
    """The components of a master that alerting depends on."""

    config: MasterConfig
    store: StoreClient
    settings: LiveSettings
    lookup: Lookup
    checks: Checks
    # Returns whether the watch cache and the settings are in sync with the store.
    ready: Callable[[], bool]

    @property
    def copy_path(self) -> Path:
        """The path of the local copy of the alerts. The file has secret URLs, so it is kept with the private keys."""
        return self.config.service_account_key.with_name(COPY_FILE)


def is_on(cluster: Cluster) -> bool:
    """Whether alerts are on: the settings name a Secret, and the cluster is not a restore drill.

    A restored copy in a drill must send neither the original cluster's alerts nor its heartbeat.
    """
    return bool(cluster.alerts.secret) and not cluster.drill
