"""The requests of sites, in the forms that Prometheus and the masters read. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from itertools import chain, islice, zip_longest

from prometheus_client.metrics_core import CounterMetricFamily, Metric

from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.sites import MAX_SITES, Counts, Site, total

_LABELS = ("kind", "namespace", "name")
# In the order of `Counts`.
_CODES = ("other", "2xx", "3xx", "4xx", "5xx")


def as_metrics(totals: Mapping[Site, Counts]) -> list[Metric]:
    """Counters for `/metrics`."""
    requests = CounterMetricFamily("kybern_site_requests", "Requests by class of status", labels=(*_LABELS, "code"))
    seconds = CounterMetricFamily("kybern_site_response_seconds", "Estimated sum of response times", labels=_LABELS)
    # An old worker may still serve an earlier object of the same name, and Prometheus refuses a series twice.
    by_name: dict[tuple[str, str, str], Counts] = {}
    for site, counts in totals.items():
        by_name[site[:3]] = total([by_name.get(site[:3], Counts()), counts])
    for labels, counts in by_name.items():
        for code, number in zip(_CODES, counts, strict=False):
            requests.add_metric((*labels, code), number)
        seconds.add_metric(labels, counts.seconds)
    return [requests, seconds]


def as_message(epoch: str, totals: Mapping[Site, Counts]) -> pb.ProxyStats:
    """The part of a node's statistics. Sites without requests are left out.

    So are those beyond `MAX_SITES`, from the namespaces with the most: a message that is too large would cost the node
    its usage figures.
    """
    by_namespace: dict[str, list[Site]] = defaultdict(list)
    for site, counts in totals.items():
        if counts.requests:
            by_namespace[site.namespace].append(site)
    in_turns = filter(None, chain.from_iterable(zip_longest(*by_namespace.values())))
    sites = (pb.SiteStats(**site._asdict(), **totals[site]._asdict()) for site in islice(in_turns, MAX_SITES))
    return pb.ProxyStats(epoch=epoch, sites=sites)
