"""A failed pull has the registry's own reason."""

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from node.images.registry import connect
from node.runtime.interface import ContainerRuntimeError
from node.runtime.references import parse


@pytest.mark.parametrize(
    ("body", "ending"),
    [
        ('{"errors": [{"code": "DENIED", "message": "the quota is used up"}]}', "403): the quota is used up"),
        ("a page of a server that is no registry", "403)"),
    ],
)
async def test_only_an_error_of_the_registry_protocol_is_quoted(body, ending, monkeypatch):
    async def refuse(_):
        return web.Response(status=403, text=body)

    monkeypatch.setenv("no_proxy", "*")
    async with (
        RawTestServer(refuse) as server,
        connect(str(server.make_url("/")), "", None, parse("reg.example/web:1")) as source,
    ):
        with pytest.raises(ContainerRuntimeError) as failure:
            await anext(source.blob(f"sha256:{'0' * 64}"))
    assert str(failure.value).endswith(ending)
