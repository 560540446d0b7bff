"""Waits for the API of the cluster that a restore writes to, and reads its Secrets."""

from __future__ import annotations

import base64

from cli.data.backups.restoring import progress
from cli.shared.retrying import retried
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.records.backups import recovery
from kybern.client.objects import ObjectsClient
from kybern.errors import UserError

_READY_TIMEOUT = 120.0


async def api_answers(api: ObjectsClient) -> bool:
    """Return whether the API answers a request within five seconds."""
    try:
        await api.get("/version", {}, 5.0)
    except StatusError:
        return False
    return True


async def wait_for_record(api: ObjectsClient) -> recovery.Recovery:
    """Wait until the restored master's API answers, and return the cluster's record of its restore."""
    record = await retried(lambda: progress.read_record(api), patience=_READY_TIMEOUT, every=1)
    if record is None:
        raise UserError(f"this cluster's ConfigMap kube-system/{recovery.RECOVERY} is gone: nothing to continue")
    return record


async def read_system_secret(api: ObjectsClient, name: str) -> dict[str, bytes]:
    """Return the decoded data of a Secret in kube-system, which is empty if the Secret does not exist."""
    secret = await api.find(resources.SECRETS, name, recovery.NAMESPACE) or {}
    return {key: base64.b64decode(value) for key, value in (secret.get("data") or {}).items()}
