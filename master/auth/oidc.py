"""Authenticates OpenID Connect tokens from the configured issuers.

An issuer's keys come from its discovery document, and are fetched again when a token uses an unknown key.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Any

import aiohttp
import jwt

from kybern import reasons
from kybern.api import cel
from kybern.api.cel import Budget, BudgetError, EvaluationError, Program
from kybern.api.reporting import brief
from kybern.client import host_proxy
from kybern.clock import Clock
from kybern.config.authentication import ClaimOrExpression, JwtAuthenticator
from kybern.findings import Finding, Next, Ref, Severity
from kybern.formatting import command_line
from kybern.problems import problems
from kybern.tasks import spawn
from kybern.tls_client import context_trusting
from master.auth.users import AUTHENTICATED
from master.interface import User

log = logging.getLogger(__name__)

_ALGORITHMS = [f"{family}{bits}" for family in ("RS", "ES", "PS") for bits in (256, 384, 512)]
# Seconds for the discovery document and the keys together, and how long a token with a known key waits for them.
_UNREACHABLE = reasons.ISSUER_UNREACHABLE
_FETCH_TIMEOUT = 10.0
_REFRESH_WAIT = 0.5
_MAX_RESPONSE_BYTES = 1 << 20
# The maximum age of cached keys, and the minimum interval between fetches for an unknown key.
_MAX_KEY_AGE = 3600.0
_MIN_FETCH_INTERVAL = 5.0
# How far the issuer's clock may be off, in seconds.
_LEEWAY = 10.0

Claims = Mapping[str, Any]


class TokenRejectedError(Exception):
    """A token was rejected; the message gives the reason for the log."""


class Issuers:
    """The issuers that a server believes."""

    def __init__(self, configured: Sequence[JwtAuthenticator], clock: Clock) -> None:
        self._issuers = {config.issuer.url: (config, _KeySet(config, clock)) for config in configured}
        self._clock = clock

    async def close(self) -> None:
        """End the fetches of keys that are under way."""
        for _, keys in self._issuers.values():
            await keys.close()

    def issued(self, token: str) -> str:
        """The configured issuer that a token claims to come from; empty if none."""
        if not self._issuers:
            return ""
        try:
            issuer = jwt.decode(token, options={"verify_signature": False}).get("iss")
        except jwt.PyJWTError:
            return ""
        return issuer if isinstance(issuer, str) and issuer in self._issuers else ""

    async def user(self, issuer: str, token: str) -> User:
        """The user of a token of that issuer.

        Raises:
            RefusedError: when it is not signed by it, not for this API, not valid now, or against a rule.
        """
        config, keys = self._issuers[issuer]
        try:
            header = jwt.get_unverified_header(token)
            key = (await keys.of(header.get("kid"))).get(str(header.get("alg")))
            if key is None:
                raise TokenRejectedError("its algorithm does not fit the issuer's key")
            claims = jwt.decode(
                token,
                key,
                audience=config.issuer.audiences,
                issuer=issuer,
                # Times are compared below, by the clock that was passed in.
                options={"verify_exp": False, "verify_nbf": False, "verify_iat": False, "require": ["exp"]},
            )
        except jwt.PyJWTError as error:
            raise TokenRejectedError(str(error)) from error
        now = self._clock.now().timestamp()
        if not _number(claims["exp"]) or claims["exp"] <= now:
            raise TokenRejectedError("it has expired")
        if _number(claims.get("nbf")) and claims["nbf"] > now + _LEEWAY:
            raise TokenRejectedError("it is not valid yet")
        try:
            user = await cel.run_evaluation(lambda limit: user_of(config, claims, Budget(limit)))
        except (EvaluationError, BudgetError) as error:
            raise TokenRejectedError(str(error)) from error
        return replace(user, expires=claims["exp"])


def _number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


# A public key, for each algorithm that it fits.
_Key = dict[str, jwt.Key]


def _key_of(document: dict[str, Any]) -> _Key:
    """`alg` is optional, and an RSA key without it fits every algorithm for RSA. A curve has only one."""
    key = jwt.PyJWK(document)
    fitting = ("RS", "PS") if key.key_type == "RSA" and not document.get("alg") else (key.algorithm_name,)
    return {name: jwt.Key.load(key.key, name) for name in _ALGORITHMS if name.startswith(fitting)}


class _KeySet:
    """The public keys of an issuer."""

    def __init__(self, configured: JwtAuthenticator, clock: Clock) -> None:
        self._issuer = configured.issuer
        self._clock = clock
        self._keys: dict[str, _Key] = {}
        # The times of the last fetch attempt and the last successful one.
        self._attempted_at = self._fetched_at = float("-inf")
        self._fetching: asyncio.Task[None] | None = None
        self._failing = False

    async def of(self, name: str | None) -> _Key:
        """The key of that name; the only one when a token names none.

        Raises:
            RefusedError: when there is none, or the issuer does not answer.
        """
        now, is_cached = self._clock.monotonic(), self._find(name) is not None
        if not is_cached or now - self._fetched_at > _MAX_KEY_AGE:
            if self._fetching is None and now - self._attempted_at > _MIN_FETCH_INTERVAL:
                self._attempted_at = now
                self._fetching = spawn(self._refresh(), name="oidc-keys")
            if self._fetching is not None and not (is_cached and self._failing):
                # An old key may have been withdrawn, so an issuer that answers quickly is waited for.
                timeout = max(0.0, self._attempted_at + _REFRESH_WAIT - now) if is_cached else None
                await asyncio.wait([self._fetching], timeout=timeout)
        key = self._find(name)
        if key is None:
            raise TokenRejectedError(f"{self._issuer.url} has no key {name}")
        return key

    async def close(self) -> None:
        """End a fetch that is under way."""
        if self._fetching is not None:
            self._fetching.cancel()
            await asyncio.wait([self._fetching])

    async def _refresh(self) -> None:
        try:
            async with asyncio.timeout(_FETCH_TIMEOUT):
                self._keys = await self._fetch()
            self._fetched_at, self._failing = self._attempted_at, False
            problems().resolve(_UNREACHABLE, Ref("Issuer", self._issuer.url))
        except (aiohttp.ClientError, OSError, ValueError, LookupError, TypeError, RecursionError) as error:
            self._failing = True
            log.warning("cannot fetch the keys of %s: %s", self._issuer.url, str(error) or type(error).__name__)
            self._report(str(error) or type(error).__name__)
        finally:
            self._fetching = None

    def _report(self, why: str) -> None:
        url = self._issuer.url
        effect = "new keys are not learnt" if self._keys else "its users cannot log in"
        cause = f"The keys of the token issuer {url} cannot be fetched, so {effect}: {brief(why)}."
        step = Next("Try it from a master", command_line("curl", self._discovery_url))
        severity = Severity.WARNING if self._keys else Severity.CRITICAL
        # They are fetched only when a token comes.
        problems().report(Finding(_UNREACHABLE, cause, step, Ref("Issuer", url), severity=severity), ttl=300.0)

    @property
    def _discovery_url(self) -> str:
        return self._issuer.discovery_url or f"{self._issuer.url.rstrip('/')}/.well-known/openid-configuration"

    def _find(self, name: str | None) -> _Key | None:
        if name is None and len(self._keys) == 1:
            return next(iter(self._keys.values()))
        return self._keys.get(name or "")

    async def _fetch(self) -> dict[str, _Key]:
        context = context_trusting(self._issuer.certificate_authority)
        where = self._discovery_url
        async with aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=context), cookie_jar=aiohttp.DummyCookieJar()
        ) as session:
            document = await _document(session, where)
            if document.get("issuer") != self._issuer.url:
                raise ValueError(f"{where} describes the issuer {document.get('issuer')!r}")
            if not str(document["jwks_uri"]).startswith("https://"):
                raise ValueError(f"{where} has a jwks_uri that is not https")
            listed = await _document(session, document["jwks_uri"])
        keys_by_id = {}
        for key in listed["keys"]:
            try:
                if isinstance(key, dict) and key.get("use", "sig") == "sig":
                    keys_by_id[str(key.get("kid", ""))] = _key_of(key)
            except jwt.PyJWTError:
                # An unsupported key type.
                continue
        return keys_by_id


async def _document(session: aiohttp.ClientSession, url: str) -> dict[str, Any]:
    try:
        response = await session.get(url, proxy=host_proxy.proxy_for(url))
    except aiohttp.ClientHttpProxyError as error:
        # The library's text has the proxy's URL, with its password.
        raise ConnectionError(f"the proxy answers with HTTP {error.status}") from None
    except aiohttp.ClientProxyConnectionError as error:
        raise ConnectionError(f"the proxy cannot be reached: {error}") from error
    async with response:
        response.raise_for_status()
        body = bytearray()
        async for chunk in response.content.iter_any():
            body += chunk
            if len(body) > _MAX_RESPONSE_BYTES:
                raise ValueError(f"{url} is too long")
    document = json.loads(body)
    if not isinstance(document, dict):
        raise TypeError(f"{url} did not return a JSON object")
    return document


# --- from claims to a user


@lru_cache(maxsize=256)
def _program(text: str, variable: str) -> Program:
    return cel.compile_expression(text, {variable: None})


def user_of(config: JwtAuthenticator, claims: Claims, budget: Budget) -> User:
    """The user that claims name.

    Raises:
        RefusedError: when they break a rule, or name nobody.
        EvaluationError: when an expression has no value.
    """
    for rule in config.claim_validation_rules:
        if rule.claim and claims.get(rule.claim) != rule.required_value:
            raise TokenRejectedError(f"the claim {rule.claim} is not {rule.required_value!r}")
        if rule.expression and _program(rule.expression, "claims").evaluate({"claims": claims}, budget) is not True:
            raise TokenRejectedError(rule.message or f"the claims break the rule {rule.expression}")
    mappings = config.claim_mappings
    names = _claim_values(mappings.username, claims, budget, "username")
    if len(names) != 1 or not names[0]:
        raise TokenRejectedError("the claims name no user")
    if mappings.username.claim == "email" and claims.get("email_verified", True) is not True:
        raise TokenRejectedError("the user's email address is not verified")
    uid = "".join(_claim_values(mappings.uid, claims, budget, "uid")[:1])
    groups = tuple(g for g in _claim_values(mappings.groups, claims, budget, "groups") if g)
    extra = tuple(
        (e.key, values)
        for e in mappings.extra
        if (values := _claim_values(ClaimOrExpression(expression=e.value_expression), claims, budget, e.key))
        not in ((), ("",))
    )
    user = User(names[0], groups, uid, extra)
    user_info = {
        "username": user.name,
        "uid": user.uid,
        "groups": list(groups),
        "extra": {k: list(v) for k, v in extra},
    }
    for user_rule in config.user_validation_rules:
        if _program(user_rule.expression, "user").evaluate({"user": user_info}, budget) is not True:
            raise TokenRejectedError(user_rule.message or f"the user breaks the rule {user_rule.expression}")
    return User(user.name, (*(g for g in groups if g != AUTHENTICATED), AUTHENTICATED), uid, extra)


def _claim_values(mapped: ClaimOrExpression, claims: Claims, budget: Budget, what: str) -> tuple[str, ...]:
    """The value of a claim mapping: a string or a list of strings."""
    if mapped.expression:
        claim_value = _program(mapped.expression, "claims").evaluate({"claims": claims}, budget)
    elif mapped.claim:
        claim_value = claims.get(mapped.claim)
    else:
        claim_value = None
    listed = claim_value if isinstance(claim_value, list) else [] if claim_value is None else [claim_value]
    if not all(isinstance(value, str) for value in listed):
        raise TokenRejectedError(f"the claims contain no string for {what}")
    return tuple(f"{mapped.prefix or ''}{value}" for value in listed)
