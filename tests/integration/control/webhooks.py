"""Registers admission webhooks on a served cluster, and answers for them."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from typing import Any

import msgspec

from kybern.api import resources
from kybern.document import Document
from tests.integration.control.served import ServedWorld

EVERYTHING = {"apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"], "operations": ["*"]}


def hook(*resources: str, operations: tuple[str, ...] = ("*",), **more: Any) -> dict[str, Any]:
    rule = {**EVERYTHING, "resources": list(resources), "operations": list(operations)}
    return {
        "name": "a.hooks.example", "rules": [rule], "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": {"url": "https://hooks.example/"}, **more,
    }  # fmt: skip


async def register(world: ServedWorld, resource: resources.Resource, *hooks: dict[str, Any]) -> None:
    await world.client.create(resource, {"metadata": {"name": "hooks"}, "webhooks": list(hooks)})
    await world.until(lambda: world.client.read(resource, "hooks") is not None)


def answers(world: ServedWorld, patch: list[dict[str, Any]] | None = None, *, allowed: bool = True) -> list[Document]:
    """Webhooks answer so; what they are asked."""
    reviews: list[Document] = []

    async def post(config: Mapping[str, Any], body: Document, seconds: float) -> Document:
        reviews.append(body["request"])
        response: Document = {"uid": body["request"]["uid"], "allowed": allowed}
        if patch is not None:
            response |= {"patchType": "JSONPatch", "patch": base64.b64encode(msgspec.json.encode(patch)).decode()}
        return {"response": response}

    world.server.webhooks.post = post
    return reviews
