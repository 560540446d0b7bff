"""Warnings about valid objects that will not do what their author expects, in Kubernetes' wording.

Counterpart: `WarningsOnCreate` and `WarningsOnUpdate` of Kubernetes' registry. What only Kybern leaves undone is in
`kybern.api.validation.gaps`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import chain, islice
from typing import Any

from kybern.api import quantity
from kybern.api.field_errors import show
from kybern.api.kind import Resource
from kybern.api.schema import load
from kybern.api.syntax import names
from kybern.api.validation.gaps import gaps_in

Struct = Mapping[str, Any]

_MAX_WARNINGS = 100
_POD_SPECS = {
    "Pod": "spec", "PodTemplate": "template.spec", "CronJob": "spec.jobTemplate.spec.template.spec",
    **dict.fromkeys(
        ("Deployment", "ReplicaSet", "ReplicationController", "StatefulSet", "DaemonSet", "Job"), "spec.template.spec"
    ),
}  # fmt: skip
_NAMED_AFTER = {
    "Pod": "the Pod's hostname",
    **dict.fromkeys(("Deployment", "ReplicaSet", "ReplicationController", "Job", "CronJob"), "Pod names and hostnames"),
}
# The minor versions of Kubernetes that deprecated and removed a volume plugin.
_REMOVED_VOLUMES = {
    "photonPersistentDisk": (11, 16), "scaleIO": (16, 22), "flocker": (22, 25), "storageos": (22, 25),
    "quobyte": (22, 25), "glusterfs": (25, 26), "cephfs": (28, 31), "rbd": (28, 31),
}  # fmt: skip
_OLD_LABELS = {
    "beta.kubernetes.io/arch": (14, "kubernetes.io/arch"),
    "beta.kubernetes.io/os": (14, "kubernetes.io/os"),
    "beta.kubernetes.io/instance-type": (17, "node.kubernetes.io/instance-type"),
    "failure-domain.beta.kubernetes.io/region": (17, "topology.kubernetes.io/region"),
    "failure-domain.beta.kubernetes.io/zone": (17, "topology.kubernetes.io/zone"),
}
_NO_SELECTOR = "labelSelector: a null labelSelector results in matching no pod"


def warnings_of(resource: Resource, new: Struct, old: Struct | None) -> list[str]:
    """The warnings for a valid new object (`old` is None) or update."""
    if resource.defined_by:
        return []
    return list(islice(chain(_warnings(resource.kind, new, old), gaps_in(load(resource), new, old)), _MAX_WARNINGS))


def _warnings(kind: str, new: Struct, old: Struct | None) -> Iterator[str]:
    spec, name = new.get("spec") or {}, new["metadata"]["name"]
    if old is None and kind in _NAMED_AFTER and (len(name) > names.LABEL_LENGTH or "." in name):
        wrong = ["must be no more than 63 characters"] if len(name) > names.LABEL_LENGTH else []
        wrong += ["must not contain dots"] if "." in name else []
        yield (
            f"metadata.name: this is used in {_NAMED_AFTER[kind]}, which can result in surprising behavior; "
            f"a DNS label is recommended: [{' '.join(wrong)}]"
        )
    if kind == "Service":
        yield from _service(spec)
    elif kind == "Node" and spec.get("externalID"):
        yield "spec.externalID: this field is deprecated, and is unused by Kubernetes"
    elif kind == "StatefulSet" and spec.get("revisionHistoryLimit", 0) < 0:
        detail = "a negative value retains all historical revisions; a value >= 0 is recommended"
        yield f"spec.revisionHistoryLimit: {detail}"
    # A pod's spec cannot be put right any more, and a template is looked at again only if it may have changed.
    edited = old is None or (kind != "Pod" and any(new.get(key) != old.get(key) for key in ("spec", "template")))
    if kind in _POD_SPECS and edited:
        pod: Struct = new
        for key in _POD_SPECS[kind].split("."):
            pod = pod.get(key) or {}
        yield from _pod(pod, _POD_SPECS[kind])


def _service(spec: Struct) -> Iterator[str]:
    if spec.get("type") != "ExternalName" and spec.get("externalName"):
        yield 'spec.externalName is ignored when spec.type is not "ExternalName"'
    if spec.get("type") == "ExternalName" and spec.get("externalIPs"):
        yield 'spec.externalIPs is ignored when spec.type is "ExternalName"'


def _pod(spec: Struct, path: str) -> Iterator[str]:
    yield from _placement(spec, path)
    for index, volume in enumerate(spec.get("volumes") or ()):
        yield from _volume(volume, f"{path}.volumes[{index}]")
    for field, key in (("hostAliases", "ip"), ("imagePullSecrets", "name")):
        for index, item in _repeated(spec.get(field) or (), key):
            yield f"{path}.{field}[{index}].{key}: duplicate {key} {show(item.get(key, ''))}"
    for index, secret in enumerate(spec.get("imagePullSecrets") or ()):
        if not secret.get("name"):
            yield f'{path}.imagePullSecrets[{index}].name: invalid empty name ""'
    if spec.get("terminationGracePeriodSeconds", 0) < 0:
        detail = "must be >= 0; negative values are invalid and will be treated as 1"
        yield f"{path}.terminationGracePeriodSeconds: {detail}"
    ports: dict[str, Struct] = {}
    for field in ("initContainers", "containers"):
        for index, container in enumerate(spec.get(field) or ()):
            at = f"{path}.{field}[{index}]"
            yield from _container(container, at)
            ports |= {f"{at}.ports[{number}]": port for number, port in enumerate(container.get("ports") or ())}
    yield from _ports(ports)
    yield from _clashing_ports(ports)


def _ports(ports: Mapping[str, Struct]) -> Iterator[str]:
    """`ports` has those of all containers, by their paths."""
    named: dict[str, str] = {}
    for path, port in ports.items():
        name = port.get("name", "")
        if port.get("hostIP") and not port.get("hostPort"):
            yield (
                f"{path}: hostIP set without hostPort: {{Name:{name} HostPort:0 "
                f"ContainerPort:{port.get('containerPort')} Protocol:{port.get('protocol')} HostIP:{port['hostIP']}}}"
            )
        if name and (first := named.setdefault(name, path)) != path:
            detail = f"services and probes that select ports by name will use {first}"
            yield f"{path}: duplicate port name {show(name)} with {first}, {detail}"


def _clashing_ports(ports: Mapping[str, Struct]) -> Iterator[str]:
    # Paths by container port, host port and host IP: comparing all pairs would let one pod stall the server.
    seen: dict[tuple[Any, Any], dict[int, dict[str, list[str]]]] = {}
    for path, port in ports.items():
        earlier = seen.setdefault((port.get("containerPort"), port.get("protocol")), {})
        host_port, host_ip = port.get("hostPort", 0), port.get("hostIP", "")
        for other_port in (0, host_port) if host_port else earlier:
            by_ip, published = earlier.get(other_port, {}), host_port and other_port
            for other_ip in ("", host_ip) if published and host_ip else by_ip:
                how = "dangerously ambiguous" if published else "overlapping"
                how = "duplicate" if (other_port, other_ip) == (host_port, host_ip) else how
                yield from (f"{path}: {how} port definition with {other}" for other in by_ip.get(other_ip, ()))
        earlier.setdefault(host_port, {}).setdefault(host_ip, []).append(path)


def _placement(spec: Struct, path: str) -> Iterator[str]:
    for label in sorted(_OLD_LABELS.keys() & (spec.get("nodeSelector") or {}).keys()):
        minor, successor = _OLD_LABELS[label]
        yield f'{path}.nodeSelector[{label}]: deprecated since v1.{minor}; use "{successor}" instead'
    for index, constraint in enumerate(spec.get("topologySpreadConstraints") or ()):
        if "labelSelector" not in constraint:
            yield f"{path}.topologySpreadConstraints[{index}].{_NO_SELECTOR}"
    for affinity in ("podAffinity", "podAntiAffinity"):
        for field, terms in ((spec.get("affinity") or {}).get(affinity) or {}).items():
            inner = "podAffinityTerm." if field.startswith("preferred") else ""
            for index, term in enumerate(terms):
                if "labelSelector" not in term.get("podAffinityTerm", term):
                    yield f"{path}.affinity.{affinity}.{field}[{index}].{inner}{_NO_SELECTOR}"


def _volume(volume: Struct, path: str) -> Iterator[str]:
    for source in _REMOVED_VOLUMES.keys() & volume.keys():
        deprecated, removed = _REMOVED_VOLUMES[source]
        field = source.replace("storageos", "storageOS")
        yield f"{path}.{field}: deprecated in v1.{deprecated}, non-functional in v1.{removed}+"
    if "gitRepo" in volume:
        yield f"{path}.gitRepo: deprecated in v1.11, and disabled by default in v1.33+"
    if "projected" in volume and not all(volume["projected"].get("sources") or ()):
        yield f"volume {show(volume.get('name'))} (Projected) has no sources provided"


def _container(container: Struct, path: str) -> Iterator[str]:
    for field in ("limits", "requests"):
        for name, amount in ((container.get("resources") or {}).get(field) or {}).items():
            # Mostly `100m` for `100M`.
            if name in ("memory", "ephemeral-storage") and quantity.of(amount) % 1:
                detail = f"fractional byte value {show(amount)} is invalid, must be an integer"
                yield f"{path}.resources.{field}[{name}]: {detail}"
    for index, variable in _repeated(container.get("env") or (), "name"):
        reference, value = f"$({variable.get('name')})", variable.get("value", "")
        if reference not in value or value == reference:
            detail = f"hides previous definition of {show(variable.get('name'))}, which may be dropped when using apply"
            yield f"{path}.env[{index}]: {detail}"


def _repeated(items: Sequence[Struct], key: str) -> Iterator[tuple[int, Struct]]:
    """The items whose key an earlier one has, with their indexes."""
    seen = set()
    for index, item in enumerate(items):
        if item.get(key) in seen:
            yield index, item
        seen.add(item.get(key))
