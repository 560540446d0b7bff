"""Rewrites the places where a manifest spells out its own namespace, for a copy under another name. Pure."""

from __future__ import annotations

import json

from kybern.api.records.compose.docker_network import REACHES
from kybern.api.records.ingress.ingress_annotations import NGINX, auth_secret, auth_service
from kybern.backups.restore import per_node_volumes
from kybern.document import Document


def rename(document: Document, source: str, target: str) -> Document:
    """Return a manifest whose per-node volumes, guests, `auth-url` and `auth-secret` are the namespace `target`'s."""
    document = dict(per_node_volumes.rename(document, source, target))
    if document.get("kind") == "NetworkPolicy":
        return dict(json.loads(json.dumps(document).replace(f'"{REACHES}{source}"', f'"{REACHES}{target}"')))
    annotations = dict(document["metadata"].get("annotations") or {})
    if source == target or document.get("kind") != "Ingress" or not annotations:
        return document
    # Otherwise the owner of the old namespace would control the login server or the passwords of the copied site.
    if service := auth_service(annotations, source):
        url = annotations[f"{NGINX}auth-url"]
        annotations[f"{NGINX}auth-url"] = url.replace(f"{service}.{source}.svc", f"{service}.{target}.svc", 1)
    if secret := auth_secret(annotations, source):
        annotations[f"{NGINX}auth-secret"] = secret
    return document | {"metadata": document["metadata"] | {"annotations": annotations}}
