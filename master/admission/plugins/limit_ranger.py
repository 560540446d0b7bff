"""LimitRanges: default and permitted resource amounts for a namespace's containers, pods and claims."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from kybern.api import errors, quantity, resources
from kybern.api.helpers.pods.pod_totals import format_amount, pod_total
from kybern.api.kinds.core.limits import LIMIT_RANGES
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.document import Document
from master.admission.attributes import AdmissionRequest, Operation
from master.storage.lookup import Lookup

_ANNOTATION = "kubernetes.io/limit-ranger"


class LimitRangerDefaults:
    """Completes the containers of new pods."""

    only_for = (resources.PODS,)

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup

    async def admit(self, request: AdmissionRequest) -> None:
        """Set requests and limits that a container does not state."""
        if request.verb is not Operation.CREATE or request.subresource:
            return
        items = [i for i in _items(self._lookup, request.namespace) if i.get("type") == "Container"]
        pod = request.document or {}
        filled = (
            [text for kind, container in _containers(pod) for text in _apply_defaults(kind, container, items)]
            if items
            else ()
        )
        if filled:
            annotations = pod["metadata"].get("annotations") or {}
            pod["metadata"]["annotations"] = {
                **annotations,
                _ANNOTATION: f"LimitRanger plugin set: {'; '.join(filled)}",
            }


def _apply_defaults(kind: str, container: Document, items: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    """Set what is missing, and say what that was."""
    for field, source, word in (("requests", "defaultRequest", "request"), ("limits", "default", "limit")):
        requirements = container.get("resources") or {}
        own = requirements.get(field) or {}
        defaults = {name: amount for item in reversed(items) for name, amount in (item.get(source) or {}).items()}
        if missing := sorted(defaults.keys() - own.keys()):
            # A missing request defaults to the container's own limit.
            limits = requirements.get("limits") or {}
            container["resources"] = {
                **requirements,
                field: {**own, **{n: limits.get(n, defaults[n]) for n in missing}},
            }
            yield f"{', '.join(missing)} {word} for {kind} {container.get('name')}"


class LimitRanger:
    """Refuses pods and claims beyond the limits of their namespace."""

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup

    async def admit(self, request: AdmissionRequest) -> None:
        """Check new and resized objects against every LimitRange in the namespace."""
        document = request.document
        new = request.verb is Operation.CREATE and not request.subresource
        if document is None or not (new or request.subresource == "resize" or _claim_resized(request)):
            return
        items = list(_items(self._lookup, request.namespace))
        if not items:
            return
        if request.resource == resources.PODS:
            spec = document.get("spec") or {}
            total = {f: {n: format_amount(v) for n, v in pod_total(spec, f).items()} for f in ("requests", "limits")}
            subjects = {"Container": [c.get("resources") or {} for _, c in _containers(document)], "Pod": [total]}
        elif request.resource == PERSISTENT_VOLUME_CLAIMS:
            subjects = {"PersistentVolumeClaim": [(document.get("spec") or {}).get("resources") or {}]}
        else:
            return
        checks = ((item, subject) for item in items for subject in subjects.get(item.get("type", ""), ()))
        violations = list(dict.fromkeys(text for item, subject in checks for text in _violations(item, subject)))
        if violations:
            text = violations[0] if len(violations) == 1 else f"[{', '.join(violations)}]"
            raise errors.forbidden(request.resource.plural, request.resource.group, request.name, text)


def _items(lookup: Lookup, namespace: str) -> Iterator[Mapping[str, Any]]:
    for entry in lookup.complete(LIMIT_RANGES, namespace):
        yield from (entry.document().get("spec") or {}).get("limits") or ()


def _claim_resized(request: AdmissionRequest) -> bool:
    if request.resource != PERSISTENT_VOLUME_CLAIMS or request.old is None or request.subresource:
        return False
    new, old = ((d.get("spec") or {}).get("resources") for d in (request.document or {}, request.old))
    return new != old


def _containers(pod: Mapping[str, Any]) -> Iterator[tuple[str, Document]]:
    spec = pod.get("spec") or {}
    yield from (("container", container) for container in spec.get("containers") or ())
    yield from (("init container", container) for container in spec.get("initContainers") or ())


def _violations(item: Mapping[str, Any], subject: Mapping[str, Any]) -> Iterator[str]:
    kind = item.get("type")
    amounts = {"request": subject.get("requests") or {}, "limit": subject.get("limits") or {}}
    # The amount that must be stated comes first. A claim's limit means nothing.
    words = {"min": ("request", "limit"), "max": ("limit", "request")}
    for bound, sign in (("min", -1), ("max", 1)):
        needed, *optional = ("request",) if kind == "PersistentVolumeClaim" else words[bound]
        for name, value in (item.get(bound) or {}).items():
            rule = f"{bound}imum {name} usage per {kind} is {value}"
            stated = [(word, amounts[word][name]) for word in (needed, *optional) if name in amounts[word]]
            beyond = [
                (word, amount) for word, amount in stated if quantity.of(amount).compare(quantity.of(value)) == sign
            ]
            if name not in amounts[needed]:
                yield f"{rule}.  No {needed} is specified"
            elif beyond:
                yield f"{rule}, but {beyond[0][0]} is {beyond[0][1]}"
    for name, ratio in (item.get("maxLimitRequestRatio") or {}).items():
        rule = f"{name} max limit to request ratio per {kind} is {ratio}"
        request, limit = (quantity.of(amounts[word].get(name)) for word in ("request", "limit"))
        if not request or not limit:
            word = "limit" if request else "request"
            yield f"{rule}, but no {word} is specified or {word} is 0"
        elif limit / request > quantity.of(ratio):
            yield f"{rule}, but provided ratio is {limit / request:.6f}"
