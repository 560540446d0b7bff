"""Applies priority, runtime, storage and ingress classes, and their defaults."""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from kybern.api import errors, quantity, resources, wellknown
from kybern.api.defaults.storage import mirror_data_source
from kybern.api.helpers import default_classes
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.kinds.networking import INGRESS_CLASSES, INGRESSES
from kybern.api.kinds.scheduling import PRIORITY_CLASSES, RUNTIME_CLASSES
from kybern.api.kinds.storage import STORAGE_CLASSES
from kybern.api.records import replication
from kybern.api.resources import Resource
from kybern.api.types import Object, decode
from kybern.document import Document
from master.admission.attributes import AdmissionRequest, Operation
from master.auth import users
from master.storage.entry import Entry
from master.storage.lookup import Lookup

# Known in every cluster, even before their objects are created.
_SYSTEM_PRIORITIES = {"system-cluster-critical": 2_000_000_000, "system-node-critical": 2_000_001_000}
_COMPUTED = "priority admission controller computed {} from the given PriorityClass name"


def _from_template(request: AdmissionRequest) -> bool:
    """Whether a controller creates the pod. Stored (0.1.0): workloads that it stored must still get their pods."""
    return request.user.name == users.CONTROLLERS.name


class PriorityAdmission:
    """Turns a new pod's priority class into its priority."""

    only_for = (resources.PODS,)

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup

    async def admit(self, request: AdmissionRequest) -> None:
        """Set priority and preemption policy; reject an unknown class or a conflicting priority."""
        if request.document is None or request.subresource:
            return
        spec = request.document.setdefault("spec", {})
        if request.old is not None:
            # The pod's own manifest lacks them.
            for field in {"priority", "preemptionPolicy"} & request.old["spec"].keys():
                spec.setdefault(field, request.old["spec"][field])
            return
        name = spec.get("priorityClassName") or ""
        priority_class = await self._class(request, name) if name else self._default()
        if name or priority_class:
            spec["priorityClassName"] = name or priority_class["metadata"]["name"]
        value = priority_class.get("value", 0)
        if spec.get("priority") is not None and spec["priority"] != value:
            text = f"the integer value of priority ({spec['priority']}) must not be provided in pod spec"
            raise errors.forbidden("pods", "", request.name, f"{text}; {_COMPUTED.format(value)}")
        spec["priority"] = value
        policy = priority_class.get("preemptionPolicy", "PreemptLowerPriority")
        if spec.setdefault("preemptionPolicy", policy) != policy and not _from_template(request):
            text = f"the string value of PreemptionPolicy ({spec['preemptionPolicy']}) must not be provided in pod spec"
            raise errors.forbidden("pods", "", request.name, f"{text}; {_COMPUTED.format(policy)}")

    async def _class(self, request: AdmissionRequest, name: str) -> Document:
        entry = await self._lookup.get(PRIORITY_CLASSES, "", name)
        if entry is not None:
            return entry.document()
        if name in _SYSTEM_PRIORITIES:
            return {"metadata": {"name": name}, "value": _SYSTEM_PRIORITIES[name]}
        raise errors.forbidden("pods", "", request.name, f"no PriorityClass with name {name} was found")

    def _default(self) -> Document:
        """Of several defaults the lowest counts, as in Kubernetes."""
        marked = [e.document() for e in self._lookup.all(PRIORITY_CLASSES) if _is_global_default(e)]
        return min(marked, key=lambda d: int(d.get("value", 0)), default={})


# Cached on the immutable entry, since every new pod needs it.
@lru_cache(maxsize=256)
def _is_global_default(entry: Entry) -> bool:
    return bool(entry.document().get("globalDefault"))


class RuntimeClassAdmission:
    """Adds the overhead and scheduling constraints of a new pod's runtime class."""

    only_for = (resources.PODS,)

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup

    async def admit(self, request: AdmissionRequest) -> None:
        """Complete the pod; refuse an unknown class."""
        if request.verb is not Operation.CREATE or request.subresource:
            return
        spec = (request.document or {}).setdefault("spec", {})
        name = spec.get("runtimeClassName")
        if not name and not spec.get("overhead"):
            return
        entry = await self._lookup.get(RUNTIME_CLASSES, "", name) if name else None
        if name and entry is None:
            raise errors.forbidden("pods", "", request.name, f'pod rejected: RuntimeClass "{name}" not found')
        runtime_class = entry.document() if entry is not None else {}
        overhead = (runtime_class.get("overhead") or {}).get("podFixed")
        if spec.get("overhead") and not _from_template(request):
            _check_overhead(request, spec["overhead"], overhead)
        if overhead:
            spec["overhead"] = overhead
        scheduling = runtime_class.get("scheduling") or {}
        node_selector = spec.get("nodeSelector") or {}
        for key, value in (scheduling.get("nodeSelector") or {}).items():
            if node_selector.get(key, value) != value:
                text = f"conflict: runtimeClass.scheduling.nodeSelector[{key}] = {value}"
                text += f"; pod.spec.nodeSelector[{key}] = {node_selector[key]}"
                raise errors.forbidden("pods", "", request.name, text)
            spec["nodeSelector"] = {**(spec.get("nodeSelector") or {}), key: value}
        for toleration in scheduling.get("tolerations") or ():
            present = spec.get("tolerations") or ()
            if not any(_covers(own, toleration) for own in present):
                spec["tolerations"] = [*(own for own in present if not _covers(toleration, own)), toleration]


def _check_overhead(request: AdmissionRequest, own: Mapping[str, Any], fixed: Mapping[str, Any] | None) -> None:
    if not fixed:
        text = "Pod Overhead set without corresponding RuntimeClass defined Overhead"
    elif {n: quantity.of(v) for n, v in own.items()} != {n: quantity.of(v) for n, v in fixed.items()}:
        text = "Pod's Overhead doesn't match RuntimeClass's defined Overhead"
    else:
        return
    raise errors.forbidden("pods", "", request.name, f"pod rejected: {text}")


def _covers(wide: Mapping[str, Any], narrow: Mapping[str, Any]) -> bool:
    """Whether one toleration makes another needless."""
    if wide == narrow:
        return True
    return (
        wide.get("operator") == "Exists"
        and "tolerationSeconds" not in wide
        and all(wide.get(field) in (None, "", narrow.get(field)) for field in ("key", "effect"))
    )


class DefaultClasses:
    """New claims and Ingresses that name no class get the one that is marked as the default."""

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup

    async def admit(self, request: AdmissionRequest) -> None:
        """Set the class; check that a claim's class allows it to grow."""
        if request.subresource or request.document is None:
            return
        if request.resource == PERSISTENT_VOLUME_CLAIMS:
            if request.verb is Operation.CREATE:
                self._default_storage_class(request.document)
                mirror_data_source(request.document["spec"])
            elif request.verb is Operation.UPDATE:
                self._check_resize(request, request.document, request.old or {})
        elif request.resource == INGRESSES and request.verb is Operation.CREATE:
            self._default_ingress_class(request.document)

    def _default_storage_class(self, claim: Document) -> None:
        spec, annotations = claim.setdefault("spec", {}), claim["metadata"].get("annotations") or {}
        if spec.get("storageClassName") is None and wellknown.ANNOTATION_STORAGE_CLASS_BETA not in annotations:
            name = self._default_class(STORAGE_CLASSES, default_classes.STORAGE)
            if name:
                spec["storageClassName"] = name

    def _default_ingress_class(self, ingress: Document) -> None:
        spec, annotations = ingress.setdefault("spec", {}), ingress["metadata"].get("annotations") or {}
        if spec.get("ingressClassName") is None and wellknown.ANNOTATION_INGRESS_CLASS not in annotations:
            name = self._default_class(INGRESS_CLASSES, default_classes.INGRESS)
            if name:
                spec["ingressClassName"] = name

    def _default_class(self, resource: Resource, annotations: tuple[str, ...]) -> str:
        default = default_classes.default_of((decode(e.raw, Object) for e in self._lookup.all(resource)), annotations)
        return default.name if default is not None else ""

    def _check_resize(self, request: AdmissionRequest, new: Document, old: Document) -> None:
        sizes = [
            quantity.of((((d.get("spec") or {}).get("resources") or {}).get("requests") or {}).get("storage"))
            for d in (new, old)
        ]
        # Validation refuses any change of a claim that is not bound.
        if sizes[0] <= sizes[1] or (old.get("status") or {}).get("phase") != "Bound":
            return
        spec = new.get("spec") or {}
        volume = self._lookup.cached(PERSISTENT_VOLUMES, "", spec.get("volumeName") or "")
        record = replication.record_of(decode(volume.raw, Object).metadata.annotations) if volume is not None else None
        # A claim that was converted keeps the name of its old class.
        name = record.storage_class if record is not None else spec.get("storageClassName") or ""
        entry = self._lookup.cached(STORAGE_CLASSES, "", name)
        if entry is None or not entry.document().get("allowVolumeExpansion"):
            text = (
                "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must "
                "support resize"
            )
            raise errors.forbidden("persistentvolumeclaims", "", request.name, text)
