"""Keeps services that share volumes on one node, with all of their volumes. Pure.

A volume is created on the node where its first pod runs. If each service were scheduled on its own, a later service
could need two volumes that are on different nodes.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from cli.compose.convert.service.pod_builder import ProjectBuilder
from cli.compose.notes import Blocker, DataNote
from kybern.api.helpers.volume_binding import SAME_NODE_AS
from kybern.claims import users
from kybern.document import Document
from kybern.formatting import several

_CLAIM = "PersistentVolumeClaim"
# The storage classes whose volumes are tied to a node. Those of another class may be reachable from every node.
_CLASSES_ON_A_NODE = (None, "local", "replicated")


def claims_of(workload: Mapping[str, Any]) -> set[str]:
    """Return the names of the claims that a workload mounts."""
    return set(users.claims_of(workload["spec"]["template"]["spec"]))


def place_together(building: ProjectBuilder, workloads: Sequence[Document]) -> None:
    """Annotate each group of claims that must be on one node, and give their services the same node constraints."""
    own = {name: document for (kind, name), document in building.objects.items() if kind == _CLAIM}
    anywhere = {name for name, claim in own.items() if claim["spec"].get("storageClassName") not in _CLASSES_ON_A_NODE}
    groups: list[set[str]] = []
    for workload in workloads:
        claims = claims_of(workload) - anywhere
        joined = claims.union(*(group for group in groups if group & claims))
        groups = [*(group for group in groups if not group & claims), joined]
    for group in groups:
        for name in group & own.keys():
            if others := sorted(group - {name}):
                own[name]["metadata"].setdefault("annotations", {})[SAME_NODE_AS] = ",".join(others)
        members = [each for each in workloads if claims_of(each) & group & own.keys() and each["kind"] != "DaemonSet"]
        _share_constraints(building, members)
        _note_mixed_classes(building, {name: own[name]["spec"].get("storageClassName") for name in group & own.keys()})


def _note_mixed_classes(building: ProjectBuilder, classes: Mapping[str, str | None]) -> None:
    """Add a note if a replicated claim shares its node with unreplicated ones, which prevents a failover.

    That is easy to overlook: the file names no class for a folder, a large copy of files, or an image's VOLUME.
    """
    replicated = sorted(name for name, kind in classes.items() if kind == "replicated")
    if replicated and (others := sorted(classes.keys() - set(replicated))):
        text = f"the services of {several(replicated)} cannot fail over without replicas of {several(others)} too"
        building.notes.add("", "volumes", DataNote(text))


def _share_constraints(building: ProjectBuilder, members: Sequence[Document]) -> None:
    """Give each workload the node constraints of all `members`, since whichever starts first picks the node for all."""
    pods = [member["spec"]["template"]["spec"] for member in members]
    selectors = sorted({pair for pod in pods for pair in pod.get("nodeSelector", {}).items()})
    requirements = list({repr(each): each for pod in pods for each in _requirements(pod)}.values())
    needed = {*selectors, *((each["key"], *each["values"]) for each in requirements if each["operator"] == "In")}
    if len({key for key, *_ in needed}) < len(needed):
        text = "it shares volumes with a service for other nodes, which needs a class that all nodes can reach"
        is_impossible = any(
            one[0] == other[0] and {*one[1:]}.isdisjoint(other[1:]) for one in needed for other in needed
        )
        # A claim that exists may have a default class that all nodes reach. `plan/guards/placement.py` knows that.
        is_new = set.union(*map(claims_of, members)).isdisjoint(building.settings.mounted.present)
        for member in members:
            building.notes.add(
                member["metadata"]["name"], "volumes", Blocker(text) if is_impossible and is_new else text
            )
        return
    for pod in pods:
        if selectors:
            pod["nodeSelector"] = dict(selectors)
        if requirements:
            terms = {"nodeSelectorTerms": [{"matchExpressions": requirements}]}
            pod.setdefault("affinity", {})["nodeAffinity"] = {"requiredDuringSchedulingIgnoredDuringExecution": terms}


def _requirements(pod: Document) -> list[Document]:
    required = pod.get("affinity", {}).get("nodeAffinity", {}).get("requiredDuringSchedulingIgnoredDuringExecution")
    return list(required["nodeSelectorTerms"][0]["matchExpressions"]) if required else []
