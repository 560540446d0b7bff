"""A site is an Ingress or an HTTPRoute that the built-in proxy serves. Nodes count its requests, and masters add up."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

# Seconds for which a master keeps a site's samples.
RECENT = 300
# The most sites that a node reports to the masters, and of which a master keeps a history.
MAX_SITES = 4000
# The kinds of sites.
API_VERSIONS = {"Ingress": "networking.k8s.io/v1", "HTTPRoute": "gateway.networking.k8s.io/v1"}


class Site(NamedTuple):
    """With the UID, a new object gets nothing of an earlier one with its name, which may have been another tenant's."""

    kind: str
    namespace: str
    name: str
    uid: str


class Counts(NamedTuple):
    """Requests that have ended, by the class of their status."""

    # 1xx, which are WebSockets, and those without a status.
    other: int = 0
    successes: int = 0
    redirects: int = 0
    client_errors: int = 0
    server_errors: int = 0
    # The sum of their response times. It is an estimate, because HAProxy keeps only a moving average.
    seconds: float = 0.0

    @property
    def requests(self) -> int:
        """How many there are in all."""
        return self.other + self.successes + self.redirects + self.client_errors + self.server_errors

    def since(self, earlier: Counts) -> Counts:
        """What was added to `earlier`. A counter that has gone down shows that all have begun anew."""
        added = Counts._make(now - before for now, before in zip(self, earlier, strict=True))
        return self if min(added) < 0 else added


class Sample(NamedTuple):
    """The requests that a master has learned of at about one moment, which is in Unix time."""

    at: float
    counts: Counts


def total(counts: Iterable[Counts]) -> Counts:
    """The sum of several counts."""
    return Counts._make(map(sum, zip(Counts(), *counts, strict=True)))
