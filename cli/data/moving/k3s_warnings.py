"""Warns of exported objects that rely on the components packaged with k3s, before they are imported into Kybern."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from kybern.api import k3s
from kybern.api.errors import StatusError
from kybern.api.kinds.networking import INGRESS_CLASSES
from kybern.api.kinds.scheduling import RUNTIME_CLASSES
from kybern.api.kinds.storage import STORAGE_CLASSES
from kybern.api.resources import NODES, Resource
from kybern.backups.cluster_state import Stored
from kybern.client.objects import ObjectsClient
from kybern.document import Document
from kybern.formatting import printable


def about_kinds(documents: Iterable[Document]) -> str:
    """Return advice on the k3s kinds among these objects, to append to the hint about kinds that the target lacks.

    The hint says to install their CRDs, which alone would have no effect for these kinds.
    """
    kinds = sorted({(document["apiVersion"], document["kind"]) for document in documents})
    return "".join(f". {kind[1]}: {one.effect}. {one.advice}" for kind in kinds for one in k3s.BY_KIND.get(kind, ()))


async def warnings(api: ObjectsClient, own: Sequence[Stored]) -> list[str]:
    """Return warnings about objects that rely on k3s. Their classes must be mapped already. Raises StatusError."""
    listed: dict[Resource, list[k3s.Manifest]] = {}
    for resource in (STORAGE_CLASSES, INGRESS_CLASSES, RUNTIME_CLASSES, NODES):
        try:
            listed[resource] = msgspec.convert(await api.documents(resource), list[k3s.Manifest])
        except StatusError as error:
            if error.code != 403:
                raise
    lines = []
    # Ingresses are skipped, because `restrictions.py` warns of those that Kybern will not serve.
    for one in (one for one in own if one.plural != "ingresses"):
        kind = one.resource.api_version, one.resource.kind
        try:
            found = list(k3s.differences(kind, msgspec.convert(one.document, k3s.Manifest), lambda r, _: listed.get(r)))
        except (msgspec.ValidationError, AttributeError, TypeError):
            # The file has been edited, and the API server will say what is wrong with it.
            continue
        lines += [printable(f"warning: {one}, {difference.warning(field)}") for field, difference in found]
    return lines
