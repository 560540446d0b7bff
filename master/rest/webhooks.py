"""Calls webhooks by URL, or through the node of a pod behind their Service."""

from __future__ import annotations

import asyncio
import base64
import binascii
import ssl
from collections.abc import Mapping
from typing import Any

import aiohttp
import msgspec
from yarl import URL

from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.api.resources import SERVICES
from kybern.tls import trusting
from master.auth.users import APISERVER
from master.interface import Handlers, Target
from master.rest.proxies import OneConnection, Proxies

Document = dict[str, Any]

# The maximum response size, enough for several of the largest objects.
_MOST_ANSWER = 16 * 1024 * 1024


class WebhookCaller:
    """Posts documents to webhooks. Their certificates are checked against the configuration's authority."""

    def __init__(self, handlers: Handlers, proxies: Proxies) -> None:
        self._handlers = handlers
        self._proxies = proxies

    async def post(self, config: Mapping[str, Any], body: Document, seconds: float) -> Document:
        """POST `body` to the webhook that `config` describes and return its response within `seconds`."""
        context = _context(str(config.get("caBundle") or ""))
        try:
            async with asyncio.timeout(seconds):
                service = config.get("service")
                if service is None:
                    return await _ask(aiohttp.TCPConnector(ssl=context), URL(config["url"]), body)
                return await self._of_service(service, context, body)
        except TimeoutError:
            raise errors.timeout(f"the webhook has not answered within {seconds:g} s") from None
        except (aiohttp.ClientError, OSError, EOFError) as error:
            raise errors.unavailable(f"failed calling webhook: {error}") from None

    async def _of_service(self, service: Mapping[str, Any], context: ssl.SSLContext, body: Document) -> Document:
        name, namespace, port = service["name"], service["namespace"], service.get("port") or 443
        target = Target(SERVICES, namespace, f"https:{name}:{port}", "proxy")
        backend = await self._handlers.reach(APISERVER, target, verb="create")
        host = f"{name}.{namespace}.svc"
        url = URL.build(scheme="https", host=host, port=port, path="/" + str(service.get("path") or "").lstrip("/"))
        async with self._proxies.connected(target, backend) as wire:
            return await _ask(OneConnection(wire, context, host), url, body)


async def _ask(connector: aiohttp.BaseConnector, url: URL, body: Document) -> Document:
    async with (
        aiohttp.ClientSession(connector=connector, cookie_jar=aiohttp.DummyCookieJar()) as session,
        session.post(
            url,
            data=msgspec.json.encode(body),
            headers={"Content-Type": "application/json", "Accept": "application/json"},
            allow_redirects=False,
        ) as answer,
    ):
        data = await answer.content.read(_MOST_ANSWER + 1) if answer.content_length is None else await answer.read()
        if answer.status != 200:
            raise _unusable(f"it answers {answer.status}: {data[:200].decode(errors='replace')}")
    try:
        found = msgspec.json.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise _unusable(f"its answer is not JSON: {error}") from None
    if not isinstance(found, dict):
        raise _unusable("its response is not an object")
    return found


def _unusable(why: str) -> StatusError:
    return errors.internal(f"failed calling webhook: {why}")


def _context(bundle: str) -> ssl.SSLContext:
    """TLS that trusts the authorities of a bundle, or those of this host when there is none."""
    try:
        return trusting(base64.b64decode(bundle).decode("ascii") if bundle else "")
    except (binascii.Error, UnicodeDecodeError, ssl.SSLError) as error:
        raise _unusable(f"its caBundle cannot be used: {error}") from None
