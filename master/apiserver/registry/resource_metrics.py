"""Serves `metrics.k8s.io` and usage history from the meter's data."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from functools import cache, partial
from typing import Any, TypedDict, TypeVar

import msgspec

from kybern.api import errors, offload, resources
from kybern.api.errors import StatusError
from kybern.api.kinds.metrics import NODE_METRICS, POD_METRICS
from kybern.api.metadata import encode
from kybern.api.quantity import canonical
from kybern.api.types import Object, decode
from kybern.clock import rfc3339
from kybern.document import Document
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.sites import API_VERSIONS, Site
from master.apiserver.registry.context import ServerContext
from master.apiserver.registry.pod_location import agent_address
from master.interface import Listed, PodLocation, Target, UsageQuery
from master.storage.cache.selection import Selection, select
from master.storage.entry import Entry
from master.storage.lookup import Lookup
from master.usage.history import TIERS, History, Subject, Tier
from master.usage.rates import Span

# The resource that each metrics kind describes.
_MEASURED = {NODE_METRICS: resources.NODES, POD_METRICS: resources.PODS}
# What one must be allowed to list.
_KINDS = {"nodes": NODE_METRICS, "pods": POD_METRICS, "sites": POD_METRICS}
# Series in one answer: a day of them has 1 MB.
MAX_SERIES = 500

S = TypeVar("S", Subject, Site)


class _AgentStatus(TypedDict, total=False):
    addresses: Any
    daemonEndpoints: Any


class _Agent(TypedDict, total=False):
    status: _AgentStatus


# Decoding thousands of whole Nodes would stall the loop.
_decode_agent = msgspec.json.Decoder(_Agent).decode


def agents(lookup: Lookup) -> dict[str, PodLocation]:
    """The agent addresses of all nodes that have reported one."""
    locations = {}
    for entry in lookup.all(resources.NODES):
        try:
            node = {"metadata": {"name": entry.name}, **_decode_agent(entry.raw)}
            locations[entry.name] = PodLocation(entry.name, agent_address(node), "", "")
        except StatusError:
            continue
    return locations


def is_ready(lookup: Lookup, node: str) -> bool:
    """Whether there is such a node, and it is Ready."""
    entry = lookup.cached(resources.NODES, "", node)
    conditions = ((entry.document().get("status") or {}).get("conditions") or ()) if entry is not None else ()
    return any((c.get("type"), c.get("status")) == ("Ready", "True") for c in conditions)


def namespace_uid_of(lookup: Lookup, pod: pb.PodStats) -> str | None:
    """The UID of the namespace of a pod that a node reports; None if the API does not have that pod.

    A node that was cut off may still run a pod of a namespace that has since been deleted and created again.
    """
    entry = lookup.cached(resources.PODS, pod.namespace, pod.pod)
    # This is far cheaper than decoding each pod, and also finds a static pod's UID in the annotation of its mirror.
    if entry is None or msgspec.json.encode(pod.pod_uid) not in entry.raw:
        return None
    return _namespace_uid(lookup, pod.namespace)


def _namespace_uid(lookup: Lookup, name: str) -> str | None:
    entry = lookup.cached(resources.NAMESPACES, "", name)
    return decode(entry.raw, Object).uid if entry is not None else None


def usage_target(query: UsageQuery) -> Target:
    """The target to authorize a usage query against.

    Raises:
        StatusError: 400 when the question cannot be read.
    """
    resource = _KINDS.get(query.kind)
    if resource is None:
        raise errors.bad_request(f"kind: Unsupported value: {query.kind[:100]!r}: must be nodes, pods or sites")
    if query.window not in TIERS:
        text = f"window: Unsupported value: {query.window[:100]!r}: must be {', '.join(TIERS)}"
        raise errors.bad_request(text)
    if query.kind == "nodes" and query.namespace:
        raise errors.bad_request("namespace: Forbidden: nodes are not namespaced")
    if query.name and query.kind != "nodes" and not query.namespace:
        raise errors.bad_request(f"namespace: Required value: needed when a {query.kind[:-1]} is named")
    return Target(resource, query.namespace)


class ResourceMetrics:
    """Answers metrics requests that are already authorized."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._scraper = context.scraper

    async def get(self, target: Target) -> bytes:
        """The metrics of a node or a pod.

        Raises:
            StatusError: 404 when there are none, or none yet.
        """
        entry = await self._context.lookup.get(_MEASURED[target.resource], target.namespace, target.name)
        metrics = self._metrics(target.resource, entry) if entry is not None else None
        if metrics is None:
            raise errors.not_found(target.resource.plural, target.resource.group, target.name)
        return metrics

    async def list(self, selection: Selection) -> Listed:
        """The metrics of all nodes or pods that are selected, by their own labels."""
        cacher = self._context.cacher
        await cacher.fresh()
        measured = replace(selection, resource=_MEASURED[selection.resource])
        revision, metrics = cacher.revision, []
        for entry in await measured.among(list(cacher.of(measured.resource).candidates(measured))):
            await offload.next_item(entry.length)
            metrics.append(self._metrics(selection.resource, entry))
        return Listed([f for f in metrics if f is not None], revision)

    def _metrics(self, resource: resources.Resource, entry: Entry) -> bytes | None:
        if resource == NODE_METRICS:
            span = self._scraper.span(entry.name)
            if span is None:
                return None
            use = span.node()
            return self._document(resource, entry, span, span.seconds, {"usage": _usage(use.cpu, use.memory)})
        node = entry.fields(resources.PODS).get("spec.nodeName", "")
        pod_usage = self._scraper.pod(node, entry.namespace, entry.name)
        if pod_usage is None:
            return None
        span, pod = pod_usage
        containers = [{"name": c.name, "usage": _usage(c.cpu, c.memory)} for c in pod.containers]
        return self._document(resource, entry, span, pod.window, {"containers": containers})

    def _document(
        self, resource: resources.Resource, entry: Entry, span: Span, window: float, use: Mapping[str, Any]
    ) -> bytes:
        metadata: Document = {"name": entry.name, "creationTimestamp": rfc3339(self._context.clock.now())}
        if entry.namespace:
            metadata["namespace"] = entry.namespace
        if entry.labels:
            metadata["labels"] = dict(entry.labels)
        return encode(
            {
                "kind": resource.kind,
                "apiVersion": resource.api_version,
                "metadata": metadata,
                "timestamp": rfc3339(span.at),
                "window": f"{window:.3f}s",
                **use,
            }
        )

    # --- over time

    def usage(self, query: UsageQuery) -> bytes:
        """Use over time, as docs/resources.md describes it."""
        if query.kind == "sites":
            return _over_time(self._scraper.sites.history, sorted(self._sites(query)), TIERS[query.window])
        return _over_time(self._scraper.history, sorted(self._subjects(query)), TIERS[query.window])

    def _sites(self, query: UsageQuery) -> Iterator[Site]:
        """The recorded sites that match, and still exist."""
        selection = select(resources.INGRESSES, query.namespace, query.labels, "")
        for site in self._scraper.sites.history.subjects():
            if query.namespace not in ("", site.namespace) or query.name not in ("", site.name):
                continue
            resource = self._context.registry.by_kind(API_VERSIONS.get(site.kind, ""), site.kind)
            entry = self._context.lookup.cached(resource, site.namespace, site.name) if resource is not None else None
            if entry is not None and decode(entry.raw, Object).uid == site.uid and selection.matches(entry):
                yield site

    def _subjects(self, query: UsageQuery) -> Iterator[Subject]:
        """The recorded series that match, in namespaces that still exist. Only existing objects have labels."""
        uid_of = cache(partial(_namespace_uid, self._context.lookup))
        resource = _MEASURED[_KINDS[query.kind]]
        selection = select(resource, query.namespace, query.labels, "")
        for subject in self._scraper.history.subjects():
            if bool(subject.namespace) != resource.namespaced:
                continue
            if query.namespace not in ("", subject.namespace) or query.name not in ("", subject.name):
                continue
            if subject.namespace and subject.namespace_uid != uid_of(subject.namespace):
                continue
            if not selection.labels.empty:
                entry = self._context.lookup.cached(resource, subject.namespace, subject.name)
                if entry is None or not selection.matches(entry):
                    continue
            yield subject


def _identity(subject: Subject | Site) -> dict[str, object]:
    return {field: value for field, value in subject._asdict().items() if value and field != "namespace_uid"}


def _over_time(history: History[S], chosen: Sequence[S], tier: Tier) -> bytes:
    series = history.series(chosen[:MAX_SERIES], tier)
    return msgspec.json.encode(
        {
            "since": _timestamp(history.since) if history.since else None,
            "start": _timestamp(history.start(tier)),
            "stepSeconds": tier.minutes * 60,
            "omitted": len(chosen) - len(series),
            "items": [_identity(s.subject) | dict(s.values) for s in series],
        }
    )


def _usage(cores: float, memory: float) -> dict[str, str]:
    """In metrics-server's units: nanocores and KiB."""
    return {"cpu": canonical(f"{round(cores * 1e9)}n"), "memory": canonical(f"{int(memory) // 1024}Ki")}


def _timestamp(seconds: float) -> str:
    return rfc3339(datetime.fromtimestamp(seconds, UTC))
