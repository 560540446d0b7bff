"""LimitRanges: default and permitted resource amounts for a namespace's containers, pods and claims."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from decimal import Decimal
from typing import Any

from kybern.api import errors, quantity, resources
from kybern.api.kinds.core_limits import LIMIT_RANGES
from kybern.api.kinds.core_volumes import PERSISTENT_VOLUME_CLAIMS
from master.admission.request import Admission, Verb
from master.storage.lookup import Lookup

Document = dict[str, Any]


class DefaultLimits:
    """Completes the containers of new pods."""

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup

    async def admit(self, request: Admission) -> None:
        """Set requests and limits that a container does not state."""
        if request.verb is not Verb.CREATE or request.resource != resources.PODS or request.subresource:
            return
        items = [i for i in _items(self._lookup, request.namespace) if i.get("type") == "Container"]
        for container in _containers(request.document or {}) if items else ():
            for item in items:
                _complete(container, item)


def _complete(container: Document, item: Mapping[str, Any]) -> None:
    stated = container.get("resources") or {}
    limits, requests = dict(stated.get("limits") or {}), dict(stated.get("requests") or {})
    for name, amount in (item.get("default") or {}).items():
        limits.setdefault(name, amount)
    for name, amount in (item.get("defaultRequest") or {}).items():
        # A missing request defaults to the limit.
        own = (stated.get("limits") or {}).get(name)
        requests.setdefault(name, own if own is not None else amount)
    if limits or requests:
        amounts = {"limits": limits, "requests": requests}
        container["resources"] = {**stated, **{k: v for k, v in amounts.items() if v}}


class Limits:
    """Refuses pods and claims beyond the limits of their namespace."""

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup

    async def admit(self, request: Admission) -> None:
        """Check new and resized objects against every LimitRange in the namespace."""
        document = request.document
        new = request.verb is Verb.CREATE and not request.subresource
        if document is None or not (new or request.subresource == "resize"):
            return
        items = list(_items(self._lookup, request.namespace))
        if not items:
            return
        if request.resource == resources.PODS:
            containers = [(c.get("resources") or {}) for c in (document.get("spec") or {}).get("containers") or ()]
            subjects = {"Container": containers, "Pod": [_sum(containers)]}
        elif request.resource == PERSISTENT_VOLUME_CLAIMS:
            subjects = {"PersistentVolumeClaim": [(document.get("spec") or {}).get("resources") or {}]}
        else:
            return
        wrong = [
            text
            for item in items
            for subject in subjects.get(item.get("type", ""), ())
            for text in _compare(item, subject)
        ]
        if wrong:
            text = wrong[0] if len(wrong) == 1 else f"[{', '.join(wrong)}]"
            raise errors.forbidden(request.resource.plural, request.resource.group, request.name, text)


def _items(lookup: Lookup, namespace: str) -> Iterator[Mapping[str, Any]]:
    for entry in lookup.all(LIMIT_RANGES, namespace):
        yield from (entry.document().get("spec") or {}).get("limits") or ()


def _containers(pod: Mapping[str, Any]) -> Iterator[Document]:
    spec = pod.get("spec") or {}
    yield from spec.get("initContainers") or ()
    yield from spec.get("containers") or ()


def _sum(parts: list[Document]) -> Document:
    result: Document = {}
    for field in ("limits", "requests"):
        total: defaultdict[str, Decimal] = defaultdict(Decimal)
        for part in parts:
            for name, amount in (part.get(field) or {}).items():
                total[name] += quantity.of(amount)
        # The total is unknown if any container omits the amount.
        result[field] = {n: str(v) for n, v in total.items() if all(n in (p.get(field) or {}) for p in parts)}
    return result


def _compare(item: Mapping[str, Any], subject: Mapping[str, Any]) -> Iterator[str]:
    kind, limits, requests = item.get("type"), subject.get("limits") or {}, subject.get("requests") or {}
    for name, least in (item.get("min") or {}).items():
        asked = requests.get(name)
        if asked is None:
            yield f"minimum {name} usage per {kind} is {least}.  No request is specified"
        elif quantity.of(asked) < quantity.of(least):
            yield f"minimum {name} usage per {kind} is {least}, but request is {asked}"
    for name, most in (item.get("max") or {}).items():
        asked = requests.get(name) if kind == "PersistentVolumeClaim" else limits.get(name)
        word = "request" if kind == "PersistentVolumeClaim" else "limit"
        if asked is None:
            yield f"maximum {name} usage per {kind} is {most}.  No {word} is specified"
        elif quantity.of(asked) > quantity.of(most):
            yield f"maximum {name} usage per {kind} is {most}, but {word} is {asked}"
    for name, ratio in (item.get("maxLimitRequestRatio") or {}).items():
        asked, most = requests.get(name), limits.get(name)
        if not quantity.of(asked) or most is None:
            yield f"{name} max limit to request ratio per {kind} is {ratio}, but no request or limit is specified"
        elif quantity.of(most) / quantity.of(asked) > quantity.of(ratio):
            shown = round(quantity.of(most) / quantity.of(asked), 6)
            yield f"{name} max limit to request ratio per {kind} is {ratio}, but provided ratio is {shown}"
