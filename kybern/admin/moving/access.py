"""Decides by the rules of a restore whom an import gives access, and what a namespace that exists gets."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from kybern.admin.backups.restoring import namespace_plan
from kybern.admin.moving.folder import Index
from kybern.admin.moving.objects import CLAIMS
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.helpers.pods import pod_security
from kybern.backups.cluster_state import Stored
from kybern.client.interface import PatchType
from kybern.client.objects import ObjectsClient, path
from kybern.document import Document


def is_in_use(metadata: Document, others: Iterable[Stored], index: Index) -> bool:
    """Whether a namespace is the exported one, or has `others` than the import's objects and what it asks for. Pure."""
    expected = {*namespace_plan.ALWAYS_THERE, *((CLAIMS, name) for name in index.skipped)}
    return metadata["uid"] in index.origin or any((one.plural, one.name) not in expected for one in others)


def for_outsiders(missing: Sequence[Stored], others: Iterable[Stored], namespace: str) -> list[Stored]:
    """The objects that would give access to anybody but the namespace's own applications. Pure."""
    bindings = [one.document for one in others if one.plural == "rolebindings"]
    giving = namespace_plan.giving_access(missing, bindings)
    return [one for one in giving if one.plural != "rolebindings" or namespace_plan.people_of(one.document, namespace)]


def confines(additions: Document) -> bool:
    """Whether these additions to a namespace's metadata set its Pod Security level. Pure."""
    return f"{pod_security.LABEL_PREFIX}enforce" in additions.get("labels", ())


async def refusal_of(api: ObjectsClient, namespace: str, additions: Document) -> str:
    """Why the user may not add to a namespace's metadata; empty if they may. Raises StatusError."""
    where, body = path(resources.NAMESPACES, "", namespace), msgspec.json.encode({"metadata": additions})
    try:
        await api.ask("PATCH", where, {"dryRun": "All"}, body, PatchType.MERGE.value)
    except StatusError as error:
        if error.code != 403:
            raise
        return error.message
    return ""
