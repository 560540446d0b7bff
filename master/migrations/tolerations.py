"""Stored (0.1.0): lengthens the short default tolerations that it gave to every pod. Writes Pods."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from functools import partial
from typing import Any

import msgspec

from kybern.api import resources
from kybern.api.helpers.pods.tolerations import DEFAULT_SECONDS, NOT_READY, UNREACHABLE
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.batch import JOBS
from kybern.api.kinds.core.workloads import REPLICATION_CONTROLLERS
from kybern.api.types import Pod, Toleration
from kybern.api.wellknown import ANNOTATION_LAST_APPLIED
from kybern.client.interface import Client, PatchType
from master.migrations.stored_settings import read_settings
from master.migrations.writes import attempt_all

_SHORT = {
    Toleration(key, "Exists", "", "NoExecute", seconds)
    for key, seconds in ((NOT_READY, 60), (UNREACHABLE, 0), (UNREACHABLE, 60))
}
# Later releases have marked each pod that asks for such a toleration itself.
_EXPLICIT = "kybern.io/explicit-tolerations"
_WORKLOADS = {each.kind: each for each in (resources.REPLICA_SETS, REPLICATION_CONTROLLERS, STATEFUL_SETS, JOBS)}


async def migrate(file: Mapping[str, Any], client: Client) -> None:
    """Give the pods today's default in place of the short ones."""
    seconds = (await read_settings(file, client)).get("default_toleration_seconds")
    pods = (msgspec.json.decode(item, type=Pod) for item in (await client.list(resources.PODS)).items)
    lengthen = partial(_lengthen, client, DEFAULT_SECONDS if seconds is None else seconds)
    await attempt_all(partial(lengthen, pod) for pod in pods if _may_have_defaults(pod))


def _may_have_defaults(pod: Pod) -> bool:
    got_none = pod.controller is not None and pod.controller.kind in ("DaemonSet", "Node")
    is_exempt = got_none or pod.deleting or pod.finished or _EXPLICIT in pod.metadata.annotations
    return not is_exempt and not _SHORT.isdisjoint(pod.spec.tolerations)


async def _lengthen(client: Client, seconds: int, pod: Pod) -> None:
    present, defaults = pod.spec.tolerations, _SHORT - await _stated(client, pod)
    # Defaults were appended, not-ready first: a toleration of unreachable before that one is the user's.
    first = next((at for at, each in enumerate(present) if each.key == NOT_READY), 0)
    paths = [
        f"/spec/tolerations/{at}/tolerationSeconds" for at in range(first, len(present)) if present[at] in defaults
    ]
    # The positions hold only for the version that was read.
    values = {"/metadata/resourceVersion": pod.metadata.resource_version, **dict.fromkeys(paths, seconds)}
    if paths:
        patch = [{"op": "replace", "path": path, "value": value} for path, value in values.items()]
        await client.patch(resources.PODS, pod.name, patch, pod.namespace, type=PatchType.JSON)


async def _stated(client: Client, pod: Pod) -> set[Toleration]:
    """Return the tolerations that the pod's workload, or else its last applied manifest, asks for."""
    if (owner := pod.controller) is not None and owner.kind in _WORKLOADS:
        workload = msgspec.json.decode(await client.get(_WORKLOADS[owner.kind], owner.name, pod.namespace))
        return _tolerations_in(workload["spec"].get("template", {}))
    return last_applied(pod)


def last_applied(pod: Pod) -> set[Toleration]:
    """Return the tolerations of the manifest that kubectl last applied, or none. Pure."""
    # The annotation is the user's text.
    with contextlib.suppress(msgspec.DecodeError, AttributeError, RecursionError):
        return _tolerations_in(msgspec.json.decode(pod.metadata.annotations.get(ANNOTATION_LAST_APPLIED, "{}")))
    return set()


def _tolerations_in(manifest: Mapping[str, Any]) -> set[Toleration]:
    return set(msgspec.convert((manifest.get("spec") or {}).get("tolerations") or (), tuple[Toleration, ...]))
