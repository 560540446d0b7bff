"""Applies priority, runtime, storage and ingress classes, and their defaults."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Any

from kybern.api import errors, quantity, resources
from kybern.api.kinds.core_volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.kinds.networking import INGRESS_CLASSES, INGRESSES
from kybern.api.kinds.scheduling import PRIORITY_CLASSES, RUNTIME_CLASSES
from kybern.api.kinds.storage import IS_DEFAULT, STORAGE_CLASSES
from kybern.api.resources import Resource
from master.admission.request import Admission, Verb
from master.storage.entry import Entry
from master.storage.lookup import Lookup

Document = dict[str, Any]

_DEFAULT_INGRESS = "ingressclass.kubernetes.io/is-default-class"
_OLD_CLASS = "volume.beta.kubernetes.io/storage-class"
# Known in every cluster, even before their objects are created.
_SYSTEM = {"system-cluster-critical": 2_000_000_000, "system-node-critical": 2_000_001_000}


class Priorities:
    """Turns a new pod's priority class into its priority."""

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup

    async def admit(self, request: Admission) -> None:
        """Set priority and preemption policy; reject an unknown class or a conflicting priority."""
        if request.verb is not Verb.CREATE or request.resource != resources.PODS or request.subresource:
            return
        spec = (request.document or {}).setdefault("spec", {})
        name = spec.get("priorityClassName") or ""
        found = await self._class(request, name) if name else self._default()
        if name or found:
            spec["priorityClassName"] = name or found["metadata"]["name"]
        value = found.get("value", 0)
        if spec.get("priority") is not None and spec["priority"] != value:
            text = f"the integer value of priority ({spec['priority']}) must not be provided in pod spec"
            raise errors.forbidden("pods", "", request.name, f"{text}; priority admission controller computed {value}")
        spec["priority"] = value
        spec.setdefault("preemptionPolicy", found.get("preemptionPolicy", "PreemptLowerPriority"))

    async def _class(self, request: Admission, name: str) -> Document:
        entry = await self._lookup.get(PRIORITY_CLASSES, "", name)
        if entry is not None:
            return entry.document()
        if name in _SYSTEM:
            return {"metadata": {"name": name}, "value": _SYSTEM[name]}
        raise errors.forbidden("pods", "", request.name, f"no PriorityClass with name {name} was found")

    def _default(self) -> Document:
        """Of several defaults the lowest counts, as in Kubernetes."""
        marked = [e.document() for e in self._lookup.all(PRIORITY_CLASSES) if _is_global_default(e)]
        return min(marked, key=lambda d: int(d.get("value", 0)), default={})


# Cached on the immutable entry, since every new pod needs it.
@lru_cache(maxsize=256)
def _is_global_default(entry: Entry) -> bool:
    return bool(entry.document().get("globalDefault"))


class Runtimes:
    """Adds the overhead and scheduling constraints of a new pod's runtime class."""

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup

    async def admit(self, request: Admission) -> None:
        """Complete the pod; refuse an unknown class."""
        if request.verb is not Verb.CREATE or request.resource != resources.PODS or request.subresource:
            return
        spec = (request.document or {}).setdefault("spec", {})
        name = spec.get("runtimeClassName")
        if not name:
            return
        entry = await self._lookup.get(RUNTIME_CLASSES, "", name)
        if entry is None:
            raise errors.forbidden("pods", "", request.name, f'pod rejected: RuntimeClass "{name}" not found')
        found = entry.document()
        if overhead := (found.get("overhead") or {}).get("podFixed"):
            spec["overhead"] = overhead
        scheduling = found.get("scheduling") or {}
        chosen = spec.get("nodeSelector") or {}
        for key, value in (scheduling.get("nodeSelector") or {}).items():
            if chosen.get(key, value) != value:
                text = f"conflict: runtimeClass.scheduling.nodeSelector[{key}] = {value}; pod has {chosen[key]}"
                raise errors.forbidden("pods", "", request.name, text)
            spec["nodeSelector"] = {**(spec.get("nodeSelector") or {}), key: value}
        more = [t for t in scheduling.get("tolerations") or () if t not in (spec.get("tolerations") or ())]
        if more:
            spec["tolerations"] = [*(spec.get("tolerations") or ()), *more]


class DefaultClasses:
    """New claims and Ingresses that name no class get the one that is marked as the default."""

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup

    async def admit(self, request: Admission) -> None:
        """Set the class; check that a claim's class allows it to grow."""
        if request.subresource or request.document is None:
            return
        if request.resource == PERSISTENT_VOLUME_CLAIMS:
            if request.verb is Verb.CREATE:
                self._storage(request.document)
            elif request.verb is Verb.UPDATE:
                self._growth(request, request.document, request.old or {})
        elif request.resource == INGRESSES and request.verb is Verb.CREATE:
            self._ingress(request.document)

    def _storage(self, claim: Document) -> None:
        spec, annotations = claim.setdefault("spec", {}), claim["metadata"].get("annotations") or {}
        if spec.get("storageClassName") is None and _OLD_CLASS not in annotations:
            name = self._marked(STORAGE_CLASSES, IS_DEFAULT)
            if name:
                spec["storageClassName"] = name

    def _ingress(self, ingress: Document) -> None:
        spec, annotations = ingress.setdefault("spec", {}), ingress["metadata"].get("annotations") or {}
        if spec.get("ingressClassName") is None and "kubernetes.io/ingress.class" not in annotations:
            name = self._marked(INGRESS_CLASSES, _DEFAULT_INGRESS)
            if name:
                spec["ingressClassName"] = name

    def _marked(self, resource: Resource, annotation: str) -> str:
        """The newest of those that are marked."""
        found = [m for m in self._metadata(resource) if (m.get("annotations") or {}).get(annotation) == "true"]
        newest = max(found, key=lambda m: (m.get("creationTimestamp", ""), m["name"]), default=None)
        return str(newest["name"]) if newest is not None else ""

    def _metadata(self, resource: Resource) -> Iterator[Mapping[str, Any]]:
        return (e.document()["metadata"] for e in self._lookup.all(resource))

    def _growth(self, request: Admission, new: Document, old: Document) -> None:
        sizes = [
            quantity.of((((d.get("spec") or {}).get("resources") or {}).get("requests") or {}).get("storage"))
            for d in (new, old)
        ]
        if sizes[0] <= sizes[1]:
            return
        name = (new.get("spec") or {}).get("storageClassName") or ""
        entry = self._lookup.cached(STORAGE_CLASSES, "", name)
        if entry is None or not entry.document().get("allowVolumeExpansion"):
            text = (
                "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must "
                "support resize"
            )
            raise errors.forbidden("persistentvolumeclaims", "", request.name, text)
