"""What is known of volumes, and where a pod that needs some can run. Pure: plugins/volumes.py writes.

A claim is bound to a volume, which may be reachable from some nodes only; or it is bound once its pod has a node
(WaitForFirstConsumer): to a volume that is there, or to one that is made for it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from kybern.api import quantity, selectors
from kybern.api.types import Node, Object
from master.scheduler.pods import NodeChoice, NodeTerm, PodInfo, node_choice

ClaimKey = tuple[str, str]

ZONES = ("topology.kubernetes.io/zone", "topology.kubernetes.io/region")
_OLD_ZONES = ("failure-domain.beta.kubernetes.io/zone", "failure-domain.beta.kubernetes.io/region")
# The provisioner of classes whose volumes somebody makes by hand.
_NOBODY = "kubernetes.io/no-provisioner"
SELECTED_NODE = "volume.kubernetes.io/selected-node"


class Document(Object):
    """An object of a kind that the scheduler reads as JSON."""

    spec: dict[str, Any] = {}
    status: dict[str, Any] = {}


class StorageClass(Object):
    """How a class's volumes are provisioned."""

    provisioner: str = ""
    volume_binding_mode: str = "Immediate"
    allowed_topologies: tuple[dict[str, Any], ...] = ()


@dataclass(frozen=True, slots=True)
class Need:
    """A claim that waits for its first consumer: matching volumes, and where one can be provisioned."""

    claim: Document
    volumes: tuple[Document, ...]
    made_at: NodeChoice | None


@dataclass(frozen=True, slots=True)
class Needs:
    """What a pod's claims require of nodes. `trouble` is a reason that rules out every node."""

    trouble: str = ""
    bound: tuple[tuple[str, NodeChoice], ...] = ()
    waiting: tuple[Need, ...] = ()
    # Claims that one pod of the cluster may use at a time.
    alone: tuple[ClaimKey, ...] = ()
    drivers: Mapping[str, frozenset[str]] = field(default_factory=dict)


NOTHING = Needs()


class Volumes:
    """Claims, volumes, classes and the limits of nodes, as the caches have them; and volumes that were promised."""

    def __init__(self) -> None:
        self.claims: dict[ClaimKey, Document] = {}
        self.volumes: dict[str, Document] = {}
        self.classes: dict[str, StorageClass] = {}
        # Volumes that a node can have attached, by driver.
        self.limits: dict[str, dict[str, int]] = {}
        # Volumes by name that were chosen for a claim whose binding is on its way.
        self.promised: dict[str, ClaimKey] = {}
        self.version = 0

    def needs(self, info: PodInfo) -> Needs:
        """What the pod's claims ask of nodes."""
        bound: list[tuple[str, NodeChoice]] = []
        waiting: list[Need] = []
        alone: list[ClaimKey] = []
        drivers: dict[str, set[str]] = {}
        ephemeral = {f"{info.pod.name}-{v.name}" for v in info.pod.spec.volumes if v.ephemeral is not None}
        for name in info.claims:
            claim = self.claims.get((info.namespace, name))
            if claim is None:
                return Needs(f'persistentvolumeclaim "{name}" not found')
            if claim.deleting:
                return Needs(f'persistentvolumeclaim "{name}" is being deleted')
            if name in ephemeral and (claim.controller is None or claim.controller.uid != info.uid):
                return Needs(f'persistentvolumeclaim "{name}" was not created for this pod')
            if "ReadWriteOncePod" in (claim.spec.get("accessModes") or ()):
                alone.append((info.namespace, name))
            volume_name = claim.spec.get("volumeName")
            if volume_name:
                volume = self.volumes.get(volume_name)
                if volume is None:
                    return Needs(f'persistentvolume "{volume_name}" not found')
                bound.append((volume.name, reachable(volume)))
                if driver := (volume.spec.get("csi") or {}).get("driver"):
                    drivers.setdefault(driver, set()).add(name)
            elif (need := self._need(claim)) is not None:
                waiting.append(need)
            else:
                return Needs("pod has unbound immediate PersistentVolumeClaims")
        sets = {driver: frozenset(names) for driver, names in drivers.items()}
        return Needs("", tuple(bound), tuple(waiting), tuple(alone), sets)

    def _need(self, claim: Document) -> Need | None:
        kind = self.classes.get(claim.spec.get("storageClassName") or "")
        if kind is None or kind.volume_binding_mode != "WaitForFirstConsumer":
            return None
        fitting = [v for v in self.volumes.values() if self._would_do(v, claim)]
        fitting.sort(key=lambda v: (_size(v.spec.get("capacity")), v.name))
        dynamic = kind.provisioner not in ("", _NOBODY) and not claim.spec.get("selector")
        return Need(claim, tuple(fitting), _allowed(kind.allowed_topologies) if dynamic else None)

    def _would_do(self, volume: Document, claim: Document) -> bool:
        spec, wanted = volume.spec, claim.spec
        owner = spec.get("claimRef") or {}
        key = (claim.namespace, claim.name)
        if owner:
            same = (owner.get("namespace"), owner.get("name")) == key
            return same and owner.get("uid") in (None, "", claim.uid)
        if self.promised.get(volume.name, key) != key or volume.deleting:
            return False
        if volume.status.get("phase") not in (None, "", "Available"):
            return False
        selector = selectors.from_label_selector(wanted.get("selector"))
        return (
            (spec.get("storageClassName") or "") == (wanted.get("storageClassName") or "")
            and (spec.get("volumeMode") or "Filesystem") == (wanted.get("volumeMode") or "Filesystem")
            and set(wanted.get("accessModes") or ()) <= set(spec.get("accessModes") or ())
            and _size(spec.get("capacity")) >= _size((wanted.get("resources") or {}).get("requests"))
            and (selector is None or selector.matches(volume.metadata.labels))
        )

    def attachable(self, node: str, driver: str) -> int | None:
        """How many volumes of a driver a node can have; None for no limit."""
        return self.limits.get(node, {}).get(driver)

    def driver(self, key: ClaimKey) -> str:
        """The driver of the volume that a claim is bound to; empty when there is none."""
        claim = self.claims.get(key)
        volume = self.volumes.get(claim.spec.get("volumeName") or "") if claim is not None else None
        return str((volume.spec.get("csi") or {}).get("driver") or "") if volume is not None else ""


def assign(needs: Sequence[Need], node: Node) -> dict[ClaimKey, Document | None] | None:
    """A distinct volume for each claim on a node (None: provision one), or None if there are not enough.

    Small claims choose first, and take the smallest that will do.
    """
    chosen: dict[ClaimKey, Document | None] = {}
    taken: set[str] = set()
    for need in sorted(needs, key=lambda n: _size((n.claim.spec.get("resources") or {}).get("requests"))):
        key = need.claim.namespace, need.claim.name
        volume = next(
            (v for v in need.volumes if v.name not in taken and reachable(v).matches(node.metadata.labels, node.name)),
            None,
        )
        if volume is not None:
            taken.add(volume.name)
        elif need.made_at is None or not need.made_at.matches(node.metadata.labels, node.name):
            return None
        chosen[key] = volume
    return chosen


def reachable(volume: Document) -> NodeChoice:
    """The nodes that a volume can be used from: by its node affinity, and by zone labels of older volumes."""
    choice = node_choice({}, (volume.spec.get("nodeAffinity") or {}).get("required"))
    requirements = [
        selectors.Requirement(label, selectors.Operator.IN, frozenset(volume.metadata.labels[name].split("__")))
        for label, name in zip((*ZONES, *ZONES), (*ZONES, *_OLD_ZONES), strict=True)
        if name in volume.metadata.labels
    ]
    return NodeChoice(selectors.Selector(tuple(requirements)), choice.terms) if requirements else choice


def _allowed(topologies: Iterable[Mapping[str, Any]]) -> NodeChoice:
    terms = []
    for topology in topologies:
        expressions = topology.get("matchLabelExpressions") or ()
        found = [
            selectors.Requirement(e["key"], selectors.Operator.IN, frozenset(e.get("values") or ()))
            for e in expressions
        ]
        terms.append(NodeTerm(selectors.Selector(tuple(found)), selectors.EVERYTHING))
    return NodeChoice(terms=tuple(terms)) if terms else NodeChoice()


def _size(amounts: Mapping[str, Any] | None) -> int:
    try:
        return quantity.whole((amounts or {}).get("storage") or 0)
    except ValueError:
        return 0
