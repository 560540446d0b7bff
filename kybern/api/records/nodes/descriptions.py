"""What the cluster file says about nodes, and the change of a Node that follows from it. Pure.

`kybern cluster up` stores the `Description` in a ConfigMap, and brings the existing Nodes in line with it. The API
server applies it to each Node that registers, so a Node is never stored without its taints, even after a deletion or a
restore. The agents take no part, because a node may neither give itself a role nor change its taints.

An annotation of the Node says which labels and taints it has got this way. Only those are ever removed again.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from kybern.api import wellknown
from kybern.api.helpers import sysctls
from kybern.api.helpers.cloud import CLOUD_SHUTDOWN
from kybern.api.syntax import names
from kybern.api.types.cluster import CLOUD_UNINITIALIZED
from kybern.api.types.ingresses import PORT_LABELS, SERVING
from kybern.document import Document
from kybern.struct import Frozen

NAMESPACE = "kube-system"
NAME = "kybern-nodes"
KEY = "description.json"
APPLIED = "kybern.io/from-cluster-file"
EFFECTS = ("NoSchedule", "PreferNoSchedule", "NoExecute")
MAX_PODS = 2**31 - 1
# The agent or a controller would set these back.
_MANAGED_LABELS = (
    wellknown.LABEL_HOSTNAME, wellknown.LABEL_OS, wellknown.LABEL_ARCH, wellknown.LABEL_OS_BETA,
    wellknown.LABEL_ARCH_BETA, SERVING, *PORT_LABELS.values(),
)  # fmt: skip
_MANAGED_TAINTS = (
    wellknown.TAINT_NOT_READY, wellknown.TAINT_UNREACHABLE, wellknown.TAINT_UNSCHEDULABLE,
    wellknown.TAINT_MEMORY_PRESSURE, wellknown.TAINT_DISK_PRESSURE, wellknown.TAINT_PID_PRESSURE,
    wellknown.TAINT_NETWORK_UNAVAILABLE, wellknown.TAINT_OUT_OF_SERVICE, CLOUD_UNINITIALIZED, CLOUD_SHUTDOWN,
)  # fmt: skip


class Fields(Frozen, omit_defaults=True):
    """The fields of the cluster file that describe one node, or all."""

    labels: dict[str, str] = {}
    # Each is `KEY=VALUE:EFFECT` or `KEY:EFFECT`, as for `kubectl taint`.
    taints: list[str] = []
    # These two go into node.yaml. They are stored with the others, so that a restore finds them.
    max_pods: int | None = None
    allowed_unsafe_sysctls: list[str] = []


class Description(Frozen, omit_defaults=True):
    """The fields for all nodes, and those of each node that has its own."""

    all: Fields = Fields()
    hosts: dict[str, Fields] = {}

    def of(self, name: str) -> Fields:
        """Return a node's fields. Its own are added to those for all nodes, and win over them."""
        own = self.hosts.get(name, Fields())
        return Fields(
            self.all.labels | own.labels,
            list({slot_of(taint): taint for taint in (*self.all.taints, *own.taints)}.values()),
            own.max_pods or self.all.max_pods,
            list(dict.fromkeys((*self.all.allowed_unsafe_sysctls, *own.allowed_unsafe_sysctls))),
        )


def taint_of(text: str) -> Document:
    """Convert a taint from kubectl's form to the API's."""
    pair, _, effect = text.rpartition(":")
    key, _, value = pair.partition("=")
    return {"key": key, **({"value": value} if value else {}), "effect": effect}


def text_of(taint: Mapping[str, Any]) -> str:
    """Convert a taint from the API's form to kubectl's."""
    value = f"={taint['value']}" if taint.get("value") else ""
    return f"{taint.get('key', '')}{value}:{taint.get('effect', '')}"


def slot_of(taint: str) -> str:
    """Return a taint without its value. A Node has at most one taint with each key and effect."""
    return text_of(taint_of(taint) | {"value": ""})


def check(description: Description) -> None:
    """Validate a description.

    Raises:
        ValueError: naming the field of the cluster file, and the rule.
    """
    for at, fields in (("", description.all), *((f"hosts.{n}.", each) for n, each in description.hosts.items())):
        for key, value in fields.labels.items():
            if problem := _pair_problem(key, value, _MANAGED_LABELS):
                raise ValueError(f"{at}labels: {key}={value}: {problem}")
        _check_taints(f"{at}taints", fields.taints)
        if fields.max_pods is not None and not 0 < fields.max_pods <= MAX_PODS:
            raise ValueError(f"{at}max_pods: {fields.max_pods} must be from 1 to {MAX_PODS}")
        for pattern in fields.allowed_unsafe_sysctls:
            if problem := sysctls.pattern_error(pattern):
                raise ValueError(f"{at}allowed_unsafe_sysctls: {pattern!r} {problem}")


def _check_taints(field: str, taints: Iterable[str]) -> None:
    seen = set[str]()
    for text in taints:
        taint = taint_of(text)
        if taint["effect"] not in EFFECTS:
            problem = f"write KEY=VALUE:EFFECT or KEY:EFFECT, where the effect is one of {', '.join(EFFECTS)}"
        elif slot_of(text) in seen:
            problem = "an earlier taint has the same key and effect"
        else:
            problem = _pair_problem(taint["key"], taint.get("value", ""), _MANAGED_TAINTS)
        if problem:
            raise ValueError(f"{field}: {text}: {problem}")
        seen.add(slot_of(text))


def _pair_problem(key: str, value: str, managed: Iterable[str]) -> str:
    """Return why a label or taint cannot have this key and value, or an empty string."""
    if key in managed:
        return "the cluster manages this key itself"
    return next(iter((*names.qualified(key), *names.label_value(value))), "")


def stored_in(config_map: Document | None) -> Description:
    """Read the description from its ConfigMap. Without a ConfigMap, it is empty.

    Raises:
        ValueError: when the ConfigMap is damaged.
    """
    if config_map is None:
        return Description()
    try:
        return msgspec.json.decode((config_map.get("data") or {}).get(KEY, ""), type=Description)
    except msgspec.MsgspecError as error:
        raise ValueError(f"the ConfigMap {NAME} in {NAMESPACE} is damaged: {error}") from error


def described(node: Document, fields: Fields) -> Document:
    """Return a Node with the labels and taints of `fields`, and without those that an earlier description gave it.

    A label or taint whose value somebody has changed since is theirs, and is not removed.
    """
    metadata, spec = node.get("metadata") or {}, node.get("spec") or {}
    annotations, earlier = dict(metadata.get("annotations") or {}), Fields()
    with contextlib.suppress(msgspec.MsgspecError):
        earlier = msgspec.json.decode(annotations.pop(APPLIED, "{}"), type=Fields)
    wanted = [text_of(taint_of(text)) for text in fields.taints]
    if fields.labels or wanted:
        annotations[APPLIED] = msgspec.json.encode(Fields(fields.labels, sorted(wanted)), order="sorted").decode()
    labels = {key: value for key, value in (metadata.get("labels") or {}).items() if earlier.labels.get(key) != value}
    # A taint that stays keeps its place and its `timeAdded`.
    present, slots = {text_of(taint): taint for taint in spec.get("taints") or ()}, set(map(slot_of, wanted))
    taints = [
        taint
        for text, taint in present.items()
        if text in wanted or (text not in earlier.taints and slot_of(text) not in slots)
    ]
    taints += [taint_of(text) for text in wanted if text not in present]
    return {
        **node,
        "metadata": _with(metadata, labels=labels | fields.labels, annotations=annotations),
        "spec": _with(spec, taints=taints),
    }


def _with(section: Document, **values: Any) -> Document:
    """Return a section with new values. Empty values are left out, as the API does."""
    return {name: value for name, value in (section | values).items() if value or name not in values}
