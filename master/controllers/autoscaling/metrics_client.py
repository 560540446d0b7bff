"""Reads metrics and writes nothing.

Resource metrics come from `metrics.k8s.io`. The others are in `custom.metrics.k8s.io` and `external.metrics.k8s.io`,
which other API servers serve, if there are any.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any
from urllib.parse import quote, urlencode

import msgspec

from kybern.api import errors, selectors
from kybern.api.errors import StatusError
from kybern.api.kinds.metrics import POD_METRICS
from kybern.api.quantity import milli
from kybern.api.resources import NAMESPACES, Resource
from kybern.client.interface import Client
from kybern.duration import parse_duration
from master.controllers.autoscaling.replica_calculator import MetricUnavailableError, Sample

# GETs a path under /apis from an extension server; 404 if none serves it.
ApiGetter = Callable[[str], Awaitable[bytes]]

_CUSTOM = ("custom.metrics.k8s.io/v1beta2", "custom.metrics.k8s.io/v1beta1")
_EXTERNAL = ("external.metrics.k8s.io/v1beta1",)
# Default for a metric that reports no window.
_WINDOW = 60

# Values with the name of the object they describe, if any.
_Values = list[tuple[str, Sample]]


class _Named(msgspec.Struct):
    name: str = ""


class _Value(msgspec.Struct, rename="camel"):
    """A value of either group."""

    value: str | int | float
    timestamp: datetime
    described_object: _Named = msgspec.field(default_factory=_Named)
    window_seconds: int | None = None

    def sample(self) -> Sample:
        window = _WINDOW if self.window_seconds is None else self.window_seconds
        return Sample(milli(self.value), self.timestamp, timedelta(seconds=window))


class _Listed(msgspec.Struct):
    items: list[_Value]


_decode = msgspec.json.Decoder(_Listed).decode


async def no_metrics_api(_: str) -> bytes:
    """For processes that cannot reach other API servers."""
    raise errors.no_such_path()


class MetricsClient:
    """Reads current metrics. Every method raises MetricUnavailableError if they are unavailable."""

    def __init__(self, client: Client, ask: ApiGetter) -> None:
        self._client = client
        self._ask = ask

    async def resource(self, namespace: str, pods: str, resource: str, container: str = "") -> dict[str, Sample]:
        """Resource usage of the selected pods, by name, for all containers or one."""
        try:
            listed = await self._client.list(POD_METRICS, namespace, labels=pods)
        except StatusError as error:
            raise MetricUnavailableError(f"unable to get metrics for resource {resource}: {error}") from error
        samples = {}
        for document in map(msgspec.json.decode, listed.items):
            used = [c["usage"].get(resource) for c in document["containers"] if container in ("", c["name"])]
            if used and None not in used:
                at, window = datetime.fromisoformat(document["timestamp"]), parse_duration(document["window"])
                sample = Sample(sum(milli(u) for u in used), at, timedelta(seconds=window))
                samples[document["metadata"]["name"]] = sample
        if not samples:
            text = f"unable to get metrics for resource {resource}: no metrics returned from resource metrics API"
            raise MetricUnavailableError(text)
        return samples

    async def pods(self, namespace: str, pods: str, metric: Mapping[str, Any]) -> dict[str, Sample]:
        """The values of a metric of pods, by name."""
        return dict(await self._custom(f"namespaces/{quote(namespace)}/pods/*", metric, {"labelSelector": pods}))

    async def object(self, namespace: str, resource: Resource, name: str, metric: Mapping[str, Any]) -> int:
        """The value of a metric of an object, in thousandths."""
        path = f"namespaces/{quote(namespace)}/{resource.qualified}/{quote(name)}"
        if resource == NAMESPACES:
            path = f"namespaces/{quote(name)}/metrics"
        elif not resource.namespaced:
            path = f"{resource.qualified}/{quote(name)}"
        (_, sample), *_ = await self._custom(path, metric, {})
        return sample.value

    async def external(self, namespace: str, metric: Mapping[str, Any]) -> int:
        """An external metric in milli-units, summed over its series."""
        path = f"namespaces/{quote(namespace)}/{quote(metric['name'], safe='')}"
        samples = await self._values(_EXTERNAL, path, {"labelSelector": _labels(metric)}, metric["name"])
        return sum(sample.value for _, sample in samples)

    async def _custom(self, path: str, metric: Mapping[str, Any], query: Mapping[str, str]) -> _Values:
        chosen = {**query, "metricLabelSelector": _labels(metric)}
        return await self._values(_CUSTOM, f"{path}/{quote(metric['name'], safe='')}", chosen, metric["name"])

    async def _values(self, served: Sequence[str], path: str, query: Mapping[str, str], name: str) -> _Values:
        """The values in the first version that is served, at least one."""
        text = urlencode({k: v for k, v in query.items() if v})
        for version in served:
            try:
                answer = await self._ask(f"/apis/{version}/{path}{'?' if text else ''}{text}")
                samples = [(i.described_object.name, i.sample()) for i in _decode(answer).items]
            except StatusError as error:
                if error.code == 404:
                    continue
                raise MetricUnavailableError(f"unable to get metric {name}: {error}") from error
            except ValueError as error:
                raise MetricUnavailableError(
                    f"unable to get metric {name}: the answer cannot be read: {error}"
                ) from error
            if not samples:
                raise MetricUnavailableError(f"unable to get metric {name}: no values are known")
            return samples
        group = served[0].partition("/")[0]
        raise MetricUnavailableError(f"unable to get metric {name}: no API server serves {group} with this metric")


def _labels(metric: Mapping[str, Any]) -> str:
    selector = selectors.from_label_selector(metric.get("selector"))
    return selectors.to_text(selector) if selector is not None else ""
