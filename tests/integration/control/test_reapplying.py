"""Server-side apply of a manifest that has not changed."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds.certificates import CERTIFICATE_REQUESTS
from kybern.api.resources import Resource
from kybern.client.interface import PatchType, WriteOptions
from kybern.clock import run_virtual
from tests.integration.apiserver.certificate_requests import request
from tests.integration.control.served import serving

FIRST, SECOND = WriteOptions(field_manager="first"), WriteOptions(field_manager="second")


def manifest(resource: Resource, port: int = 80) -> dict[str, Any]:
    """The server completes a policy's atomic list of rules with a protocol, and moves a Secret's text into `data`."""
    rules = {"podSelector": {}, "ingress": [{"ports": [{"port": port}]}]}
    body = {"stringData": {"a": "b"}} if resource == resources.SECRETS else {"spec": rules}
    return {"apiVersion": resource.api_version, "kind": resource.kind, "metadata": {"name": "a"}, **body}


@pytest.mark.parametrize("resource", [resources.NETWORK_POLICIES, resources.SECRETS])
def test_applying_again_writes_nothing(resource: Resource) -> None:
    async def main() -> None:
        async with serving(0) as world:
            apply = partial(world.client.patch, resource, "a", namespace="default", type=PatchType.APPLY)
            first = await apply(manifest(resource), options=FIRST)
            await asyncio.sleep(5)
            assert await apply(manifest(resource), options=FIRST) == first

    run_virtual(main())


def test_a_value_that_differs_only_by_defaults_is_no_conflict() -> None:
    async def main() -> None:
        policies = resources.NETWORK_POLICIES
        async with serving(0) as world:
            apply = partial(world.client.patch, policies, "a", namespace="default", type=PatchType.APPLY)
            await world.client.create(policies, manifest(policies), "default", options=FIRST)
            await apply(manifest(policies), options=SECOND)
            with pytest.raises(StatusError, match='conflict with "first"'):
                await apply(manifest(policies, 81), options=SECOND)

    run_virtual(main())


def test_a_value_that_the_server_overrides_is_no_conflict() -> None:
    async def main() -> None:
        kind = CERTIFICATE_REQUESTS
        document: dict[str, Any] = {"apiVersion": kind.api_version, "kind": kind.kind, **request("eve")}
        document["spec"]["username"] = "somebody"
        async with serving(0) as world:
            await world.client.create(kind, document, options=FIRST)
            assert b"somebody" not in await world.client.patch(
                kind, "eve", document, type=PatchType.APPLY, options=SECOND
            )

    run_virtual(main())
