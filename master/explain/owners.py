"""Finds an object's owners: the place where a user's change will last."""

from __future__ import annotations

from kybern.api.types.base import Object
from kybern.explain.model import Link, State
from kybern.findings import Next, Ref
from kybern.formatting import command_line, kubectl, ref
from master.explain.cluster_state import AnyObject, ClusterState

# Deep enough for a CronJob's pod below a custom resource.
_MAX_DEPTH = 6
# Kinds whose pod template `kubectl set` changes.
_TEMPLATED = frozenset({
    "Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "ReplicationController", "CronJob",
})  # fmt: skip
_CHANGING_VERBS = ("edit", "set", "scale", "delete", "replace", "undo")
_WORKLOADS = ("deployment/", "statefulset/", "daemonset/", "job/", "cronjob/")


def owners(world: ClusterState, about: Object) -> tuple[Object, ...]:
    """The objects that manage this one, the nearest first; ends where one cannot be seen."""
    chain: list[Object] = []
    while len(chain) < _MAX_DEPTH and (owner := about.controller) is not None:
        resource = world.registry.by_kind(owner.api_version, owner.kind)
        above = world.get(resource, AnyObject, owner.name, about.namespace) if resource is not None else None
        if above is None or above.uid != owner.uid:
            break
        chain.append(above)
        about = above
    return tuple(chain)


def home(world: ClusterState, about: Object, kind: str = "") -> Ref:
    """The object that people edit: the topmost owner of a known kind, or the object itself."""
    chosen = ref(about, kind)
    for owner in owners(world, about):
        if owner.kind not in _TEMPLATED and owner.kind != "Job":
            break
        chosen = ref(owner)
    return chosen


def above(world: ClusterState, about: Object) -> tuple[Link, ...]:
    """The owners as links of a chain."""
    return tuple(Link(ref(o), State.FINE, f"manages it ({ref(o)})") for o in owners(world, about))


def edit(where: Ref, text: str) -> Next:
    """Suggest editing the object."""
    if where.kind in ("Pod", "Job"):
        # Most of their fields are immutable.
        line = kubectl(where.namespace, "get", str(where), "-o", "yaml")
        return Next(
            f"{text}; a {where.kind} is replaced, not changed", f"{line} > FILE; kubectl replace --force -f FILE"
        )
    return Next(text, kubectl(where.namespace, "edit", str(where)))


def read_log(where: Ref, text: str, pod: str, *options: str) -> Next:
    """The step that shows a failed pod's log. A CronJob's next failure deletes the pod, but nodes keep its log."""
    if where.kind == "CronJob":
        return Next(text, command_line("kybern", "logs", str(where), "-n", where.namespace, "--since", "24h"))
    return Next(text, kubectl(where.namespace, "logs", pod, *options))


def set_in(where: Ref, text: str, what: str, *arguments: str) -> Next:
    """`kubectl set WHAT` where that changes a template, else an edit."""
    if where.kind in _TEMPLATED or (where.kind == "Pod" and what == "image"):
        return Next(text, kubectl(where.namespace, "set", what, str(where), *arguments))
    return edit(where, text)


def workload_changed_by(step: Next, namespace: str) -> str:
    """The workload, as `KIND/NAME`, that a step changes with kubectl in this namespace; empty if it changes none."""
    words = step.command.split()
    if words[:3] != ["kubectl", "-n", namespace] or not any(word in _CHANGING_VERBS for word in words[3:]):
        return ""
    return next((word for word in words if word.startswith(_WORKLOADS)), "")
