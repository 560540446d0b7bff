"""A ServiceAccount with `kubernetes.io/enforce-mountable-secrets` limits its pods to the Secrets that it lists."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kybern.api import errors, offload, resources
from master.admission.attributes import AdmissionRequest, Operation
from master.auth.node_authorizer import references_of
from master.storage.lookup import Lookup

ANNOTATION = "kubernetes.io/enforce-mountable-secrets"


class MountableSecrets:
    """Checks new pods and new ephemeral containers. Reads ServiceAccounts."""

    only_for = (resources.PODS,)

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup

    async def admit(self, request: AdmissionRequest) -> None:
        """Refuse a reference to a Secret that the pod's account does not list."""
        created = request.verb is Operation.CREATE and not request.subresource
        if not (created or request.subresource == "ephemeralcontainers"):
            return
        spec, old = ((document or {}).get("spec") or {} for document in (request.document, request.old))
        name = spec.get("serviceAccountName")
        entry = await self._lookup.get(resources.SERVICE_ACCOUNTS, request.namespace, name) if name else None
        # This runs for every pod, and few accounts are worth decoding.
        if entry is None or ANNOTATION.encode() not in entry.raw:
            return
        account = await offload.run(entry.document, documents=[entry.raw])
        if (account["metadata"].get("annotations") or {}).get(ANNOTATION, "").lower() not in ("true", "t", "1"):
            return
        for field, used in _secrets(spec).items():
            listed = {secret.get("name", "") for secret in account.get(field) or ()}
            if unlisted := used - listed - _secrets(old)[field]:
                text = f'Secret "{min(unlisted)}" is not allowed: service account {name} does not list it in {field}'
                raise errors.forbidden("pods", "", request.name, f"{text}, and has the annotation {ANNOTATION}")


def _secrets(spec: Mapping[str, Any]) -> dict[str, set[str]]:
    """The Secrets of a pod, by the field of a ServiceAccount that allows them."""
    references = references_of("", {**spec, "imagePullSecrets": ()})
    return {
        "secrets": {name for plural, name in references if plural == resources.SECRETS.plural},
        "imagePullSecrets": {secret.get("name", "") for secret in spec.get("imagePullSecrets") or ()},
    }
