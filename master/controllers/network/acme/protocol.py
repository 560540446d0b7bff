"""Talks to the CA with certbot's `acme` library, which blocks: each request runs in a thread.

Imported only when the CA is asked.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import math
import ssl
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from datetime import datetime
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

import requests
from acme import challenges, client, crypto_util, errors, messages
from cryptography import x509
from josepy import jwa, jwk
from josepy.errors import Error as JoseError

from kybern.client import host_proxy
from kybern.config.models import Acme
from kybern.tls_client import context_trusting
from master.controllers.network.acme import keys
from master.controllers.network.acme.dns01.solver import Solver
from master.controllers.network.acme.schedule import DEFAULT_RETRY_AFTER, AcmeError

T = TypeVar("T")

REQUEST_TIMEOUT = 20
ORDER_TIMEOUT = 120.0
_POLL_INTERVAL = 0.5
_MAX_POLL_INTERVAL = 30.0
# A CA may refuse any nonce; the library tries twice.
_NONCE_TRIES = 5
_OVERLOADED = ("rateLimited", "serverInternal")
_PREFIX = "urn:ietf:params:acme:error:"


class Certificate(NamedTuple):
    """A chain and its key in PEM, and its lifetime in seconds since the epoch."""

    chain: bytes
    key: bytes
    not_before: float
    not_after: float


class _ProxyAdapter(requests.adapters.HTTPAdapter):
    """Sends a request through the machine's proxy, if there is one for its URL."""

    def __init__(self, ca_file: str) -> None:
        super().__init__()
        self._ca_file = ca_file

    @functools.cached_property
    def _context(self) -> ssl.SSLContext:
        return context_trusting(Path(self._ca_file).read_text(encoding="utf-8"))

    def build_connection_pool_key_attributes(self, *arguments: Any, **options: Any) -> Any:
        """From Python 3.13 on, the context of urllib3 would refuse a private CA without a key usage."""
        host, pool = super().build_connection_pool_key_attributes(*arguments, **options)
        return host, {**pool, "ssl_context": self._context} if self._ca_file else pool

    def send(self, request: requests.PreparedRequest, *arguments: Any, **options: Any) -> requests.Response:
        if proxy := host_proxy.proxy_for(request.url or ""):
            options["proxies"] = {"all": proxy}
        return super().send(request, *arguments, **options)


class _Connection:
    """One sequence of requests: nonces and the last response are not shared between threads."""

    def __init__(self, key: bytes, ca_file: str, account: messages.RegistrationResource | None = None) -> None:
        self.network = client.ClientNetwork(
            jwk.JWKEC.load(key), account, jwa.ES256, user_agent="kybern", timeout=REQUEST_TIMEOUT
        )
        # It is handed to requests, which takes a path too.
        self.network.verify_ssl = ca_file or True  # type: ignore[assignment]
        self.network.session.hooks["response"].append(self._note)
        for scheme in ("http://", "https://"):
            self.network.session.mount(scheme, _ProxyAdapter(ca_file))
        self._last: requests.Response | None = None
        # Why the last validation has failed. Some CAs keep trying, so that the order only times out.
        self.complaint = ""

    def _note(self, response: requests.Response, **_: Any) -> None:
        self._last = response

    def retry_after(self) -> float:
        """The seconds that the last response asks to wait for; 0 if it does not."""
        if self._last is None or "Retry-After" not in self._last.headers:
            return 0.0
        try:
            # The library computes in local time without a zone.
            return max(0.0, (client.ClientV2.retry_after(self._last, 0) - datetime.now()).total_seconds())
        except (OverflowError, ValueError):
            return DEFAULT_RETRY_AFTER

    async def call(self, function: Callable[..., T], *arguments: object) -> T:
        """Call the library. Raises AcmeError for whatever the CA or the network does."""
        for _ in range(_NONCE_TRIES):
            self._last = None
            try:
                return await asyncio.to_thread(function, *arguments)
            except messages.Error as error:
                if error.code != "badNonce":
                    raise self._error(f"the CA refuses: {_problem(error)}", error.code) from error
            except requests.exceptions.SSLError as error:
                raise AcmeError(_tls_problem(_innermost(error))) from error
            except requests.RequestException as error:
                raise self._error(_unreachable(error)) from error
            except (errors.Error, JoseError, AttributeError, LookupError, TypeError, ValueError) as error:
                # The library turns some errors of the connection into a ValueError.
                if isinstance(error.__context__, requests.ConnectionError):
                    raise self._error(_unreachable(error.__context__)) from error
                # An ACME server explains its refusals, so this is another server, or another path.
                detail = "so check acme.directory" if self._status() in (401, 403, 404, 405) else repr(error)
                raise self._error(f"the CA's answer is not understood: HTTP {self._status()}, {detail}") from error
        raise AcmeError("the CA refuses every nonce")

    def _status(self) -> int:
        return 0 if self._last is None else self._last.status_code

    def _error(self, text: str, code: str | None = None) -> AcmeError:
        limited = code == "rateLimited" or self._status() == 429
        return AcmeError(text, self.retry_after() or (DEFAULT_RETRY_AFTER if limited else 0.0))

    async def pause(self) -> None:
        """Wait between two polls."""
        await asyncio.sleep(min(max(self.retry_after(), _POLL_INTERVAL), _MAX_POLL_INTERVAL))


class Account:
    """An account that the CA knows."""

    def __init__(self, directory: messages.Directory, connect: Callable[[], _Connection]) -> None:
        self._directory = directory
        self._connect = connect

    async def order(self, names: Sequence[str], solver: Solver | None = None) -> Certificate:
        """A certificate with a new key: by DNS-01 with a solver, else the proxies must answer the challenges already.

        Raises:
            AcmeError: when the CA does not issue one.
        """
        connection, key = self._connect(), keys.new_key()
        api = client.ClientV2(self._directory, connection.network)
        timeout = ORDER_TIMEOUT + (0 if solver is None else solver.timeout)
        try:
            with connection.network.session:
                async with asyncio.timeout(timeout):
                    order = await connection.call(api.new_order, crypto_util.make_csr(key, list(names)))
                    await _authorize(connection, api, order.authorizations, solver)
                    chain = await _finalize(connection, api, order)
        except TimeoutError as error:
            reason = f": {connection.complaint}" if connection.complaint else ""
            raise AcmeError(f"the CA has not issued the certificate within {timeout:.0f} s{reason}") from error
        try:
            leaf = x509.load_pem_x509_certificates(chain)[0]
        except ValueError as error:
            raise AcmeError("the CA's certificate is not PEM text") from error
        if leaf.public_key() != keys.load(key).public_key():
            raise AcmeError("the CA's certificate is for another key")
        return Certificate(chain, key, leaf.not_valid_before_utc.timestamp(), leaf.not_valid_after_utc.timestamp())


@contextlib.asynccontextmanager
async def open_account(settings: Acme, key: bytes) -> AsyncIterator[Account]:
    """Register the key, or find its account and update the contact address.

    Raises:
        AcmeError: when the CA cannot be reached, or refuses.
    """
    with _trusted(settings) as ca_file:
        connection = _Connection(key, ca_file)
        with connection.network.session:
            directory = await connection.call(client.ClientV2.get_directory, settings.directory, connection.network)
            api = client.ClientV2(directory, connection.network)
            account = await connection.call(_register, api, settings.email)
        yield Account(directory, functools.partial(_Connection, key, ca_file, account))


async def renewal_times(settings: Acme, chains: Mapping[str, bytes]) -> tuple[dict[str, float], AcmeError | None]:
    """When the CA wants each host's certificate renewed, and the failure that has ended the questions, if any.

    A host for which the CA has no advice, or at which it has failed, gets infinity. One that was not asked is left out.
    """
    times: dict[str, float] = {}
    with _trusted(settings) as ca_file:
        # These requests are not signed, so they need no account.
        connection = _Connection(keys.new_key(), ca_file)
        with connection.network.session:
            try:
                directory = await connection.call(client.ClientV2.get_directory, settings.directory, connection.network)
                api = client.ClientV2(directory, connection.network)
                for host, chain in chains.items():
                    times[host] = math.inf
                    if (time := await connection.call(_renewal_time, api, chain)) is not None:
                        times[host] = time.timestamp()
            except AcmeError as error:
                return times, error
    return times, None


def _renewal_time(api: client.ClientV2, chain: bytes) -> datetime | None:
    """A certificate that is damaged, or that the CA does not know, must not end the questions about the others."""
    try:
        return api.renewal_time(chain)[0]
    except errors.ARIError as error:
        is_refusal = isinstance(cause := error.__cause__, messages.Error) and cause.code in _OVERLOADED
        if cause is not None and (is_refusal or not isinstance(cause, errors.Error)):
            raise cause from None
    except (JoseError, ValueError, x509.ExtensionNotFound):
        pass
    return None


@contextlib.contextmanager
def _trusted(settings: Acme) -> Iterator[str]:
    """The path of a file with `acme.ca`, or "" if that is not set."""
    with tempfile.NamedTemporaryFile(suffix=".pem") as trusted:
        trusted.write(settings.ca.encode())
        trusted.flush()
        yield trusted.name if settings.ca else ""


def _register(api: client.ClientV2, email: str) -> messages.RegistrationResource:
    new_account = messages.NewRegistration.from_data(email=email, terms_of_service_agreed=True)
    api.net.account = None
    try:
        return api.new_account(new_account)
    except errors.ConflictError as known:
        account = api.query_registration(
            messages.RegistrationResource(uri=known.location, body=messages.Registration())
        )
    # Let's Encrypt keeps no addresses.
    if account.body.contact in ((), new_account.contact):
        return account
    return api.update_registration(account, messages.Registration(contact=new_account.contact))


async def _authorize(
    connection: _Connection,
    api: client.ClientV2,
    states: Sequence[messages.AuthorizationResource],
    solver: Solver | None,
) -> None:
    """A wildcard and its domain have two values under one name. Both are there before the CA looks, and caches."""
    kind = challenges.HTTP01 if solver is None else challenges.DNS01
    pending: list[tuple[str, messages.ChallengeBody]] = []
    for body in (state.body for state in states if state.body.status == messages.STATUS_PENDING):
        challenge = next((c for c in body.challenges if isinstance(c.chall, kind)), None)
        if challenge is None:
            raise AcmeError(f"the CA offers no {kind.typ} challenge for this host")
        pending.append((body.identifier.value, challenge))
    hint = "its DNS name must lead to port 80 of a node"
    if solver is not None and pending:
        lacking = await solver.publish([(domain, c.chall.validation(api.net.key)) for domain, c in pending])
        hint = lacking or "the masters see its TXT record; the CA may see another DNS"
    for _, challenge in pending:
        if challenge.status == messages.STATUS_PENDING:
            await connection.call(api.answer_challenge, challenge, challenge.chall.response(api.net.key))
    for state in states:
        await _await_validation(connection, api, state, hint)


async def _await_validation(
    connection: _Connection, api: client.ClientV2, state: messages.AuthorizationResource, hint: str
) -> None:
    while state.body.status in (messages.STATUS_PENDING, messages.STATUS_PROCESSING):
        await connection.pause()
        state, _ = await connection.call(api.poll, state)
        connection.complaint = next((_problem(c.error) for c in state.body.challenges if c.error), "")
    if state.body.status != messages.STATUS_VALID:
        why = next((_problem(c.error) for c in state.body.challenges if c.error), state.body.status.name)
        raise AcmeError(f"the CA cannot validate it ({hint}): {why}")


async def _finalize(connection: _Connection, api: client.ClientV2, order: messages.OrderResource) -> bytes:
    """The library's own loop sleeps in its thread, where a master that stops would have to wait for it."""

    def fetch(url: str) -> requests.Response:
        return api.net.post(url, None, new_nonce_url=api.directory["newNonce"])

    while True:
        body = await connection.call(lambda: messages.Order.from_json(fetch(order.uri).json()))
        if body.status == messages.STATUS_READY:
            await connection.call(api.begin_finalization, order)
        elif body.status == messages.STATUS_VALID and body.certificate:
            return (await connection.call(fetch, body.certificate)).content
        elif body.status == messages.STATUS_INVALID:
            raise AcmeError(f"the CA has given up the order: {_problem(body.error) if body.error else 'no reason'}")
        await connection.pause()


def _problem(error: messages.Error) -> str:
    text = f"{str(error.typ).removeprefix(_PREFIX)}: {error.detail or error.title or error.description}"
    return "; ".join([text, *map(_problem, error.subproblems or ())])


def _tls_problem(error: BaseException) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the certificate of the CA's server is not trusted (see acme.ca): {error.verify_message}"
    return f"the CA's server does not speak TLS properly (see acme.directory): {error}"


def _unreachable(error: requests.RequestException) -> str:
    route = " through the proxy" if isinstance(error, requests.exceptions.ProxyError) else ""
    return f"the CA cannot be reached{route}: {_innermost(error)}"


def _innermost(error: BaseException) -> BaseException:
    """The system's own words, without the layers of requests and urllib3."""
    while (cause := error.__cause__ or error.__context__) is not None:
        error = cause
    return error
