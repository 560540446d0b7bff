"""What visitors have got from an Ingress or an HTTPRoute in the last minutes."""

from __future__ import annotations

from kybern.api.types.base import Object
from kybern.explain.cluster_state import ClusterState
from kybern.explain.model import Diagnosis
from kybern.formatting import count
from kybern.sites import RECENT, Counts, Site, total
from kybern.struct import replace


def with_requests(world: ClusterState, about: Object, kind: str, verdict: Diagnosis) -> Diagnosis:
    """The verdict on a site, with its counts if it has had requests."""
    samples = world.requests(Site(kind, about.namespace, about.name, about.uid))
    if not samples:
        return verdict
    first = replace(verdict.chain[0], says=f"{verdict.says}; {_in_words(total(s.counts for s in samples))}")
    return replace(verdict, chain=(first, *verdict.chain[1:]))


def _in_words(counts: Counts) -> str:
    classes = {
        "2xx": counts.successes,
        "3xx": counts.redirects,
        "4xx": counts.client_errors,
        "5xx": counts.server_errors,
    }
    parts = [f"{name}: {number}" for name, number in classes.items() if number]
    parts.append(f"about {counts.seconds / counts.requests * 1000:.0f} ms each")
    return f"{count(counts.requests, 'request')} in {RECENT // 60} minutes ({', '.join(parts)})"
