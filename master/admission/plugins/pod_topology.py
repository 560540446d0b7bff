"""Copies a node's zone and region into the labels of its pods, where the downward API can read them."""

from __future__ import annotations

from kybern.api import resources, wellknown
from kybern.document import Document
from master.admission.attributes import AdmissionRequest
from master.storage.lookup import Lookup

_LABELS = (wellknown.LABEL_ZONE, wellknown.LABEL_REGION)


def add_topology_labels(pod: Document, lookup: Lookup) -> None:
    """Label a pod that has just got its node. Its own labels stay: its owner's selector may name them."""
    name = (pod.get("spec") or {}).get("nodeName")
    node = lookup.cached(resources.NODES, "", name) if name else None
    if node is not None and (labels := {key: node.labels[key] for key in _LABELS if key in node.labels}):
        metadata = pod.setdefault("metadata", {})
        metadata["labels"] = {**labels, **(metadata.get("labels") or {})}


class PodTopologyLabels:
    """For pods that are created with a node; the others get their labels when they are bound."""

    only_for = (resources.PODS,)

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup

    async def admit(self, request: AdmissionRequest) -> None:
        """Add the labels to a new pod."""
        is_new_pod = request.old is None and not request.subresource
        if is_new_pod and request.document is not None:
            add_topology_labels(request.document, self._lookup)
