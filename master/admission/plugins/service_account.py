"""Every pod has a service account, and finds its token where clients look for it."""

from __future__ import annotations

import asyncio
from random import Random
from typing import Any

from kybern.api import errors, offload, resources
from kybern.api.metadata import NAME_ALPHABET
from kybern.api.types.pods import MIRROR
from kybern.document import Document
from master.admission.attributes import AdmissionRequest, Operation
from master.auth.service_account_tokens import POD_TOKEN_SECONDS
from master.storage.lookup import Lookup

MOUNT_PATH = "/var/run/secrets/kubernetes.io/serviceaccount"
ROOT_CA = "kube-root-ca.crt"
_VOLUME_PREFIX = "kube-api-access-"
# A namespace's default account follows the namespace by a moment; pods made meanwhile wait for it.
_MAX_ATTEMPTS = 10
_RETRY_DELAY = 0.1


class ServiceAccountAdmission:
    """Reads ServiceAccounts; writes account, pull secrets, volume and mounts of new pods."""

    only_for = (resources.PODS,)

    def __init__(self, lookup: Lookup, rng: Random) -> None:
        self._lookup = lookup
        self._rng = rng

    async def admit(self, request: AdmissionRequest) -> None:
        """Complete a new pod, or refuse it when its account does not exist."""
        if request.verb is not Operation.CREATE or request.subresource:
            return
        assert request.document is not None  # noqa: S101 - creates have one
        if MIRROR in (request.document["metadata"].get("annotations") or {}):
            # A mirror pod only reflects a pod that is already running.
            return
        spec = request.document.setdefault("spec", {})
        name = spec.get("serviceAccountName") or spec.get("serviceAccount") or "default"
        spec["serviceAccountName"] = spec["serviceAccount"] = name
        account = await self._account(request, name)
        if not spec.get("imagePullSecrets") and account.get("imagePullSecrets"):
            spec["imagePullSecrets"] = [{"name": s.get("name", "")} for s in account["imagePullSecrets"]]
        mounted = spec.get("automountServiceAccountToken")
        if mounted is None:
            mounted = account.get("automountServiceAccountToken")
        if mounted is not False:
            self._mount(spec)

    async def _account(self, request: AdmissionRequest, name: str) -> Document:
        for attempt in range(_MAX_ATTEMPTS):
            entry = await self._lookup.get(resources.SERVICE_ACCOUNTS, request.namespace, name)
            if entry is not None:
                return await offload.run(entry.document, documents=[entry.raw])
            if attempt + 1 < _MAX_ATTEMPTS:
                await asyncio.sleep(_RETRY_DELAY * self._rng.random())
        raise errors.forbidden(
            "pods",
            "",
            request.name,
            f'error looking up service account {request.namespace}/{name}: serviceaccount "{name}" not found',
        )

    def _mount(self, spec: dict[str, Any]) -> None:
        containers = [c for f in ("initContainers", "containers") for c in spec.get(f) or ()]
        without = [
            c for c in containers if not any(m.get("mountPath") == MOUNT_PATH for m in c.get("volumeMounts") or ())
        ]
        if not without:
            return
        # A pod that was made from another one's document has the volume already.
        volumes = spec.setdefault("volumes", [])
        name = next((v["name"] for v in volumes if str(v.get("name", "")).startswith(_VOLUME_PREFIX)), "")
        if not name:
            name = _VOLUME_PREFIX + "".join(self._rng.choices(NAME_ALPHABET, k=5))
            volumes.append(_volume(name))
        for container in without:
            mount = {"name": name, "readOnly": True, "mountPath": MOUNT_PATH}
            container["volumeMounts"] = [*(container.get("volumeMounts") or ()), mount]


def _volume(name: str) -> dict[str, Any]:
    return {
        "name": name,
        "projected": {
            "sources": [
                {"serviceAccountToken": {"expirationSeconds": POD_TOKEN_SECONDS, "path": "token"}},
                {"configMap": {"name": ROOT_CA, "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
                {
                    "downwardAPI": {
                        "items": [
                            {
                                "path": "namespace",
                                "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"},
                            }
                        ]
                    }
                },
            ],
            "defaultMode": 0o644,
        },
    }
