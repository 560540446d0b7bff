"""Keeps the restore of a deleted namespace from opening what was restricted between the backup and the deletion.

The masters have noted the namespace's last sites, ports and policies (`deleted_namespaces.py`). A saved object that is
more open than those is replaced by its last version, or left out if it had none.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from cli.shared.reachability import ways
from cli.shared.reachability.gains import Comparison, find_gains
from cli.shared.reporting import Report, warning
from kybern.api import resources
from kybern.api.records.backups import namespace_uids
from kybern.backups import deleted_namespaces as record
from kybern.backups.cluster_state import Stored
from kybern.client.encrypted import REGISTRY
from kybern.client.objects import ObjectsClient
from kybern.document import Document

_PLURALS = {each.kind: each.plural for each in (*record.ACCESS, resources.SECRETS)}


async def read_last_state(api: ObjectsClient, saved: Stored) -> list[Document]:
    """Return the Namespace and objects that were noted when the saved namespace, or a restored one, was last deleted.

    Raises StatusError.
    """
    secrets = await api.documents(resources.SECRETS, record.NAMESPACE, labels=f"{record.LABEL}={saved.name}")
    for secret in sorted(secrets, key=record.age_order, reverse=True):
        documents = record.documents_in(secret)
        metadata = documents[0]["metadata"]
        if saved.metadata["uid"] in namespace_uids.lineage(metadata["uid"], metadata.get("annotations") or {}):
            return documents
    return []


def restricted(
    state: Sequence[Stored],
    saved: Stored,
    last: Sequence[Document],
    is_asked_for: Callable[[Stored], bool],
    tell: Report,
) -> list[Stored]:
    """Return a backup's objects with the restrictions of `last`, the result of `read_last_state`.

    The Namespace `saved` gets its last Pod Security labels in place.
    """
    if not last:
        return list(state)
    namespace, *before = last
    saved.metadata.setdefault("labels", {}).update(ways.rules_of_namespace(namespace["metadata"])["labels"])
    objects = {stored.key: stored for stored in state}
    prefix = {kind: REGISTRY + f"{plural}/{saved.name}/".encode() for kind, plural in _PLURALS.items()}
    newer = {ways.Ref(each["kind"], each["metadata"]["name"]): each for each in before if each["kind"] in prefix}

    def gains() -> list[Comparison]:
        own = (each for each in objects.values() if each.namespace == saved.name and "." not in each.plural)
        return find_gains(before, [each.document for each in own])

    taken: set[ways.Ref] = set()
    for gain in gains():
        is_of_policies = gain.way.door is ways.Door.PODS
        taken |= {ref for ref in newer if ref.kind == "NetworkPolicy"} if is_of_policies else {gain.way.through}
    taken &= newer.keys()
    taken |= {ways.Ref("Secret", name) for name in record.password_secrets(newer[ref] for ref in taken)} & newer.keys()
    for ref in sorted(taken):
        stored = objects[prefix[ref.kind] + ref.name.encode()] = Stored(
            prefix[ref.kind] + ref.name.encode(), newer[ref]
        )
        tell(f"note: {stored} comes back as it was at the namespace's deletion, because the backup's is more open")
    # Leaving a restricted Ingress out passes its requests to a wider one, so the rest is checked again each time.
    while opening := [
        (objects[key], gain)
        for gain in gains()
        if gain.way.through.kind in prefix
        and not is_asked_for(objects[key := prefix[gain.way.through.kind] + gain.way.through.name.encode()])
    ]:
        stored, gain = opening[0]
        del objects[stored.key]
        harm = f"{gain.way.workload} would be {gain}, which it was not when the namespace was deleted"
        tell(warning(f"{stored} is not restored, because {harm}. `--only {stored}` restores it all the same"))
    return list(objects.values())
