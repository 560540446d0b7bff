"""Notes who could reach a namespace's workloads before it is emptied. Writes and removes Secrets in kube-system."""

from __future__ import annotations

import logging

import msgspec

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.resources import Resource
from kybern.backups import deleted_namespaces as record
from kybern.client.interface import Client
from kybern.document import Document

log = logging.getLogger(__name__)


async def note(client: Client, name: str) -> None:
    """Write the record of a namespace that is being deleted, unless some of its objects may be gone already.

    A failure is only logged, because deleting a namespace may be what makes room in the store.
    """
    try:
        namespace = msgspec.json.decode(await client.get(resources.NAMESPACES, name))
        # A namespace gets its conditions after the first round of deletions.
        if not namespace["status"].get("conditions") and (documents := await _objects_to_note(client, name)):
            await client.create(resources.SECRETS, record.secret_of(namespace, documents), record.NAMESPACE)
            await _remove_oldest(client)
    except StatusError as error:
        if error.reason != Reason.ALREADY_EXISTS:
            log.warning("the last restrictions of namespace %s are not noted for a restore: %s", name, error)


async def _objects_to_note(client: Client, namespace: str) -> list[Document]:
    async def listed(*kinds: Resource) -> list[Document]:
        return [
            {**msgspec.json.decode(item), "apiVersion": kind.api_version, "kind": kind.kind}
            for kind in kinds
            for item in (await client.list(kind, namespace)).items
        ]

    if not (workloads := await listed(*record.WORKLOADS)):
        return []
    access = await listed(*record.ACCESS)
    wanted = record.password_secrets(access)
    secrets = [each for each in await listed(resources.SECRETS) if each["metadata"]["name"] in wanted] if wanted else []
    # A workload is only compared, and its variables may hold passwords.
    return [*map(_outline, workloads), *access, *secrets]


async def _remove_oldest(client: Client) -> None:
    items = (await client.list(resources.SECRETS, record.NAMESPACE, labels=record.LABEL)).items
    for old in sorted(map(msgspec.json.decode, items), key=record.age_order)[: -record.MAX_RECORDS]:
        await client.delete(resources.SECRETS, old["metadata"]["name"], record.NAMESPACE)


def _outline(workload: Document) -> Document:
    """Return what decides how a workload is reached: its pods' labels, ports and claims."""
    template = workload["spec"]["template"]
    spec = {key: template["spec"][key] for key in ("hostNetwork", "volumes") if key in template["spec"]}
    spec["containers"] = [{"ports": container.get("ports") or []} for container in template["spec"]["containers"]]
    pod = {"metadata": {"labels": (template.get("metadata") or {}).get("labels") or {}}, "spec": spec}
    return {"kind": workload["kind"], "metadata": {"name": workload["metadata"]["name"]}, "spec": {"template": pod}}
