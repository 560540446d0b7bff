"""Pods and webhooks for tests of admission, and a check that a write is refused."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from tests.integration.apiserver.api import Api

RULES = [{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods", "configmaps"], "operations": ["CREATE"]}]


def pod(name: str, container: Mapping[str, Any] = {}, **spec: Any) -> dict[str, Any]:
    return {"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": "i", **container}], **spec}}


async def configured(api: Api, resource: resources.Resource, document: dict[str, Any]) -> None:
    """Create what admission goes by, and wait until the cache has it."""
    await api.create(resource, document)
    await api.server.cacher.fresh()


async def refused(api: Api, document: dict[str, Any], resource: resources.Resource = resources.PODS) -> str:
    with pytest.raises(StatusError) as caught:
        await api.create(resource, document)
    return str(caught.value)


def webhook(name: str, **more: Any) -> dict[str, Any]:
    client = {"url": f"https://hooks.example/{name}"}
    return {
        "name": f"{name}.hooks.example", "rules": RULES, "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": client, **more,
    }  # fmt: skip
