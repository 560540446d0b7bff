"""The record of a deleted namespace: its workloads, and who could reach them at the end. Pure.

The namespace controller writes it as a Secret in kube-system. A restore reads it, because the newest backup may be from
before a site got its password, or a port was closed.
"""

from __future__ import annotations

import base64
import gzip
from collections.abc import Iterable, Sequence

import msgspec

from kybern.api import resources
from kybern.api.kinds import apps, batch, networking
from kybern.api.records.ingress.ingress_annotations import NGINX
from kybern.document import Document

NAMESPACE = "kube-system"
# The label of such a Secret. Its value is the deleted namespace's name.
LABEL = "kybern.io/deleted-namespace"
# The records of the namespaces that were deleted earlier than this many others are removed.
MAX_RECORDS = 200
WORKLOADS = (apps.DEPLOYMENTS, apps.STATEFUL_SETS, apps.DAEMON_SETS, batch.JOBS)
ACCESS = (resources.SERVICES, resources.INGRESSES, networking.NETWORK_POLICIES)
_KEY = "objects.json.gz"


def password_secrets(documents: Iterable[Document]) -> set[str]:
    """Return the names of the Secrets that hold the passwords of these Ingresses."""
    annotations = (each["metadata"].get("annotations") or {} for each in documents if each["kind"] == "Ingress")
    return {each[f"{NGINX}auth-secret"].rpartition("/")[2] for each in annotations if each.get(f"{NGINX}auth-secret")}


def secret_of(namespace: Document, documents: Sequence[Document]) -> Document:
    """Return the record of a Namespace and of some objects in it."""
    metadata = {"name": f"deleted-namespace-{namespace['metadata']['uid']}"}
    packed = gzip.compress(msgspec.json.encode([namespace, *documents]), mtime=0)
    labels = {LABEL: namespace["metadata"]["name"]}
    return {"metadata": {**metadata, "labels": labels}, "data": {_KEY: base64.b64encode(packed).decode()}}


def documents_in(secret: Document) -> list[Document]:
    """Return the Namespace of a record, followed by its objects."""
    return msgspec.json.decode(gzip.decompress(base64.b64decode(secret["data"][_KEY])), type=list[Document])


def age_order(secret: Document) -> tuple[str, int]:
    """Sort records oldest first. The version only breaks ties, because a rotation of the key rewrites all Secrets."""
    return secret["metadata"]["creationTimestamp"], int(secret["metadata"]["resourceVersion"])
