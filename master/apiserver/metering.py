"""Serves `metrics.k8s.io` and usage history from the meter's data."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

import msgspec

from kybern.api import errors, resources
from kybern.api.errors import StatusError
from kybern.api.kinds.metrics import NODE_METRICS, POD_METRICS
from kybern.api.metadata import encode
from kybern.api.quantity import canonical
from kybern.clock import rfc3339
from master.apiserver.locating import agent_address
from master.apiserver.machinery import Machinery
from master.interface import Listed, PodLocation, Target, UsageQuestion
from master.storage.cache.selection import Selection, select
from master.storage.entry import Entry
from master.storage.lookup import Lookup
from master.usage.history import TIERS, Subject
from master.usage.rates import Span

Document = dict[str, Any]

# The resource that each metrics kind describes.
_MEASURED = {NODE_METRICS: resources.NODES, POD_METRICS: resources.PODS}
_KINDS = {"nodes": NODE_METRICS, "pods": POD_METRICS}
# Series in one answer: a day of them has 1 MB.
MOST_SERIES = 500


def agents(lookup: Lookup) -> dict[str, PodLocation]:
    """The agent addresses of all nodes that have reported one."""
    found = {}
    for entry in lookup.all(resources.NODES):
        try:
            found[entry.name] = PodLocation(entry.name, agent_address(entry.document()), "", "")
        except StatusError:
            continue
    return found


def about(question: UsageQuestion) -> Target:
    """The target to authorize a usage query against.

    Raises:
        StatusError: 400 when the question cannot be read.
    """
    resource = _KINDS.get(question.kind)
    if resource is None:
        raise errors.bad_request(f"kind: Unsupported value: {question.kind[:100]!r}: must be nodes or pods")
    if question.window not in TIERS:
        text = f"window: Unsupported value: {question.window[:100]!r}: must be {', '.join(TIERS)}"
        raise errors.bad_request(text)
    if question.kind == "nodes" and question.namespace:
        raise errors.bad_request("namespace: Forbidden: nodes are not namespaced")
    if question.name and question.kind == "pods" and not question.namespace:
        raise errors.bad_request("namespace: Required value: needed when a pod is named")
    return Target(resource, question.namespace)


class Metering:
    """Answers metrics requests that are already authorized."""

    def __init__(self, machinery: Machinery) -> None:
        self._machinery = machinery
        self._meter = machinery.meter

    async def get(self, target: Target) -> bytes:
        """The metrics of a node or a pod.

        Raises:
            StatusError: 404 when there are none, or none yet.
        """
        entry = await self._machinery.lookup.get(_MEASURED[target.resource], target.namespace, target.name)
        found = self._metrics(target.resource, entry) if entry is not None else None
        if found is None:
            raise errors.not_found(target.resource.plural, target.resource.group, target.name)
        return found

    async def list(self, selection: Selection) -> Listed:
        """The metrics of all nodes or pods that are selected, by their own labels."""
        cacher = self._machinery.cacher
        await cacher.fresh()
        measured = replace(selection, resource=_MEASURED[selection.resource])
        found = (self._metrics(selection.resource, e) for e in cacher.of(measured.resource).select(measured))
        return Listed([f for f in found if f is not None], cacher.revision)

    def _metrics(self, resource: resources.Resource, entry: Entry) -> bytes | None:
        if resource == NODE_METRICS:
            span = self._meter.span(entry.name)
            if span is None:
                return None
            use = span.node()
            return self._document(resource, entry, span, span.seconds, {"usage": _usage(use.cpu, use.memory)})
        node = entry.fields(resources.PODS).get("spec.nodeName", "")
        known = self._meter.pod(node, entry.namespace, entry.name)
        if known is None:
            return None
        span, pod = known
        containers = [{"name": c.name, "usage": _usage(c.cpu, c.memory)} for c in pod.containers]
        return self._document(resource, entry, span, pod.window, {"containers": containers})

    def _document(
        self, resource: resources.Resource, entry: Entry, span: Span, window: float, use: Mapping[str, Any]
    ) -> bytes:
        metadata: Document = {"name": entry.name, "creationTimestamp": rfc3339(self._machinery.clock.now())}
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

    def usage(self, question: UsageQuestion) -> bytes:
        """Use over time, as docs/design/rest.md describes it."""
        history, tier = self._meter.history, TIERS[question.window]
        chosen = sorted(self._subjects(question))
        series = history.series(chosen[:MOST_SERIES], tier)
        return msgspec.json.encode(
            {
                "since": _moment(history.since) if history.since else None,
                "start": _moment(history.start(tier)),
                "stepSeconds": tier.minutes * 60,
                "omitted": len(chosen) - len(series),
                "items": [{k: v for k, v in s.subject._asdict().items() if v} | dict(s.values) for s in series],
            }
        )

    def _subjects(self, question: UsageQuestion) -> Iterator[Subject]:
        """The recorded series that match. Labels are only known for objects that still exist."""
        resource = _MEASURED[_KINDS[question.kind]]
        selection = select(resource, question.namespace, question.labels, "")
        for subject in self._meter.history.subjects():
            if bool(subject.namespace) != resource.namespaced:
                continue
            if question.namespace not in ("", subject.namespace) or question.name not in ("", subject.name):
                continue
            if not selection.labels.empty:
                entry = self._machinery.lookup.cached(resource, *subject)
                if entry is None or not selection.matches(entry):
                    continue
            yield subject


def _usage(cores: float, memory: float) -> dict[str, str]:
    """In metrics-server's units: nanocores and KiB."""
    return {"cpu": canonical(f"{round(cores * 1e9)}n"), "memory": canonical(f"{int(memory) // 1024}Ki")}


def _moment(seconds: float) -> str:
    return rfc3339(datetime.fromtimestamp(seconds, UTC))
