"""The agent's port as monitoring tools see it. The gRPC tests beside this file use the same port."""

from __future__ import annotations

import asyncio
import json
import ssl
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from kybern import pki
from kybern.api import errors
from kybern.api.resources import Resource
from kybern.client.fake import FakeClient
from kybern.clock import SystemClock
from kybern.tls import client_context
from kybern.tls_client import context_trusting
from node.runtime.fake.runtime import FakeRuntime
from node.serving.auth import ALLOWED_TTL
from tests.integration.node_agent.serving import POD, Agent, run, serve
from tests.jumping_clock import SkippingClock


class Reviews(FakeClient):
    """Token `for-X` is user X, who may read the subresource X of node n1."""

    down = False

    async def create(self, resource: Resource, document: Any, *_: Any, **__: Any) -> bytes:
        if self.down:
            raise errors.unavailable("no master")
        spec = document["spec"]
        if resource.kind == "TokenReview":
            status = {"authenticated": spec["token"].startswith("for-"), "user": {"username": spec["token"][4:]}}
        else:
            about = spec["resourceAttributes"]
            status = {"allowed": (about["name"], about["subresource"]) == ("n1", spec["user"])}
        return json.dumps({"status": status}).encode()


async def ask(agent: Agent, context: ssl.SSLContext, path: str, token: str = "", method: str = "GET") -> int:
    # As Go's clients do.
    context.set_alpn_protocols(["h2", "http/1.1"])
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    async with (
        aiohttp.ClientSession(headers=headers) as session,
        session.request(method, f"https://{agent.address}/{path}", ssl=context) as answer,
    ):
        await answer.read()
        return answer.status


async def test_each_endpoint_needs_the_kubelet_permission(runtime: FakeRuntime, tmp_path: Path) -> None:
    await run(runtime, "sleep", "100")
    rights = {
        "metrics": {"metrics"},
        "metrics/resource": {"metrics"},
        "metrics/cadvisor": {"metrics"},
        "metrics/slis": {"metrics"},
        "stats/summary?only_cpu_and_memory=true": {"stats"},
        "healthz": {"healthz", "proxy"},
        "pods/": {"pods", "proxy"},
    }
    async with serve(runtime, tmp_path, Reviews(SystemClock())) as agent:
        context = context_trusting((tmp_path / "ca.crt").read_text())
        for path, granting in rights.items():
            assert [await ask(agent, context, path, token) for token in ("", "wrong")] == [401, 401]
            for user in ("metrics", "stats", "healthz", "pods", "proxy"):
                assert await ask(agent, context, path, f"for-{user}") == (200 if user in granting else 403), path
        assert await ask(agent, context, "metrics", "for-metrics", "POST") == 405
        assert await ask(agent, context, "exec", "for-proxy") == 404
        certified = client_context(agent.files(pki.Identity("metrics"), "scraper"))
        assert [await ask(agent, certified, path) for path in ("metrics", "pods")] == [200, 403]
        foreign = pki.issue(pki.new_ca("other", pki.utc_now()), pki.Identity("metrics"), pki.utc_now())
        foreign.write(tmp_path / "foreign.crt", tmp_path / "foreign.key")
        context.load_cert_chain(tmp_path / "foreign.crt", tmp_path / "foreign.key")
        with pytest.raises(aiohttp.ClientError):
            await ask(agent, context, "metrics")


async def test_cve_2025_0426_nobody_can_have_a_checkpoint_written(runtime: FakeRuntime, tmp_path: Path) -> None:
    await run(runtime, "sleep", "100")
    async with serve(runtime, tmp_path, Reviews(SystemClock())) as agent:
        context, path = (
            context_trusting((tmp_path / "ca.crt").read_text()),
            f"checkpoint/{POD.namespace}/{POD.name}/main",
        )
        assert [await ask(agent, context, path, token, "POST") for token in ("", "for-proxy")] == [401, 405]
        assert await ask(agent, context, path, "for-proxy") == 404


async def test_without_masters_only_cached_authorization_decisions_count(runtime: FakeRuntime, tmp_path: Path) -> None:
    clock = SkippingClock()
    api = Reviews(clock)
    async with serve(runtime, tmp_path, api, clock) as agent:
        context = context_trusting((tmp_path / "ca.crt").read_text())
        assert await ask(agent, context, "metrics", "for-metrics") == 200
        api.down = True
        assert await ask(agent, context, "metrics", "for-metrics") == 200
        clock.ahead = ALLOWED_TTL
        assert await ask(agent, context, "metrics", "for-metrics") == 503


async def test_plain_http_gets_a_hint_to_use_tls(agent: Agent) -> None:
    reader, writer = await asyncio.open_connection(*agent.address.split(":"))
    writer.write(b"GET /metrics HTTP/1.0\r\n\r\n")
    assert b"use https" in await reader.read()
    writer.close()
