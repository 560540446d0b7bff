"""A node's own pod, another node's pod, and mirror pods."""

from __future__ import annotations

from kybern.document import Document


def mirror_pod(owner: Document | None = None, **spec: object) -> Document:
    reference = {"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": "uid-n1", "controller": True, **(owner or {})}
    metadata = {"annotations": {"kubernetes.io/config.mirror": "1"}, "ownerReferences": [reference]}
    return {"metadata": metadata, "spec": {"nodeName": "n1", **spec}}


OWN_POD: Document = {"spec": {"nodeName": "n1"}}
OTHER_POD: Document = {"spec": {"nodeName": "n2"}}
