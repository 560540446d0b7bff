"""Authenticates OpenID Connect tokens from the configured issuers.

An issuer's keys come from its discovery document, and are fetched again when a token uses an unknown key.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any

import aiohttp
import jwt

from kybern.api import cel
from kybern.api.cel import Budget, BudgetError, EvaluationError, Program
from kybern.clock import Clock
from kybern.config.authentication import JwtAuthenticator, Mapped
from kybern.tls import trusting
from master.auth.users import AUTHENTICATED
from master.interface import User

log = logging.getLogger(__name__)

_ALGORITHMS = [f"{family}{bits}" for family in ("RS", "ES", "PS") for bits in (256, 384, 512)]
_PATIENCE = aiohttp.ClientTimeout(total=10.0)
_MOST_BYTES = 1 << 20
# The maximum age of cached keys, and the minimum interval between fetches for an unknown key.
_LONGEST, _SHORTEST = 3600.0, 5.0
# How far the issuer's clock may be off, in seconds.
_LEEWAY = 10.0

Claims = Mapping[str, Any]


class RefusedError(Exception):
    """A token was rejected; the message gives the reason for the log."""


class Issuers:
    """The issuers that a server believes."""

    def __init__(self, configured: Sequence[JwtAuthenticator], clock: Clock) -> None:
        self._issuers = {one.issuer.url: (one, _Keys(one, clock)) for one in configured}
        self._clock = clock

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
        one, keys = self._issuers[issuer]
        try:
            key = await keys.of(jwt.get_unverified_header(token).get("kid"))
            claims = jwt.decode(
                token,
                key,
                algorithms=_ALGORITHMS,
                audience=one.issuer.audiences,
                issuer=issuer,
                # Times are compared below, by the clock that was passed in.
                options={"verify_exp": False, "verify_nbf": False, "verify_iat": False, "require": ["exp"]},
            )
        except jwt.PyJWTError as error:
            raise RefusedError(str(error)) from error
        now = self._clock.now().timestamp()
        if not _number(claims["exp"]) or claims["exp"] <= now:
            raise RefusedError("it has expired")
        if _number(claims.get("nbf")) and claims["nbf"] > now + _LEEWAY:
            raise RefusedError("it is not valid yet")
        try:
            return await cel.evaluated(lambda limit: user_of(one, claims, Budget(limit)))
        except (EvaluationError, BudgetError) as error:
            raise RefusedError(str(error)) from error


def _number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


class _Keys:
    """The public keys of an issuer."""

    def __init__(self, configured: JwtAuthenticator, clock: Clock) -> None:
        self._issuer = configured.issuer
        self._clock = clock
        self._known: dict[str, jwt.PyJWK] = {}
        # The times of the last fetch attempt and the last successful one.
        self._asked = self._came = float("-inf")
        self._one = asyncio.Lock()

    async def of(self, name: str | None) -> jwt.PyJWK:
        """The key of that name; the only one when a token names none.

        Raises:
            RefusedError: when there is none, or the issuer does not answer.
        """
        async with self._one:
            now = self._clock.monotonic()
            wanted = self._found(name) is None or now - self._came > _LONGEST
            if wanted and now - self._asked > _SHORTEST:
                self._asked = now
                try:
                    self._known, self._came = await self._fetch(), now
                except (aiohttp.ClientError, OSError, ValueError, KeyError, TypeError, TimeoutError) as error:
                    log.warning("cannot fetch the keys of %s: %s", self._issuer.url, str(error) or type(error).__name__)
        found = self._found(name)
        if found is None:
            raise RefusedError(f"{self._issuer.url} has no key {name}")
        return found

    def _found(self, name: str | None) -> jwt.PyJWK | None:
        if name is None and len(self._known) == 1:
            return next(iter(self._known.values()))
        return self._known.get(name or "")

    async def _fetch(self) -> dict[str, jwt.PyJWK]:
        context = trusting(self._issuer.certificate_authority)
        where = self._issuer.discovery_url or f"{self._issuer.url.rstrip('/')}/.well-known/openid-configuration"
        async with aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=context), timeout=_PATIENCE, cookie_jar=aiohttp.DummyCookieJar()
        ) as session:
            document = await _document(session, where)
            if document.get("issuer") != self._issuer.url:
                raise ValueError(f"{where} describes the issuer {document.get('issuer')!r}")
            if not str(document["jwks_uri"]).startswith("https://"):
                raise ValueError(f"{where} has a jwks_uri that is not https")
            listed = await _document(session, document["jwks_uri"])
        found = {}
        for key in listed["keys"]:
            try:
                if key.get("use", "sig") == "sig":
                    found[str(key.get("kid", ""))] = jwt.PyJWK(key)
            except jwt.PyJWTError:
                # An unsupported key type.
                continue
        return found


async def _document(session: aiohttp.ClientSession, url: str) -> dict[str, Any]:
    async with session.get(url) as answer:
        answer.raise_for_status()
        if (answer.content_length or 0) > _MOST_BYTES:
            raise ValueError(f"{url} is too long")
        found = await answer.json(content_type=None)
    if not isinstance(found, dict):
        raise TypeError(f"{url} did not return a JSON object")
    return found


# --- from claims to a user


@lru_cache(maxsize=256)
def _program(text: str, variable: str) -> Program:
    return cel.compile_expression(text, {variable: None})


def user_of(one: JwtAuthenticator, claims: Claims, budget: Budget) -> User:
    """The user that claims name.

    Raises:
        RefusedError: when they break a rule, or name nobody.
        EvaluationError: when an expression has no value.
    """
    for rule in one.claim_validation_rules:
        if rule.claim and claims.get(rule.claim) != rule.required_value:
            raise RefusedError(f"the claim {rule.claim} is not {rule.required_value!r}")
        if rule.expression and _program(rule.expression, "claims").evaluate({"claims": claims}, budget) is not True:
            raise RefusedError(rule.message or f"the claims break the rule {rule.expression}")
    mappings = one.claim_mappings
    names = _texts(mappings.username, claims, budget, "username")
    if len(names) != 1 or not names[0]:
        raise RefusedError("the claims name no user")
    if mappings.username.claim == "email" and claims.get("email_verified", True) is not True:
        raise RefusedError("the user's email address is not verified")
    uid = "".join(_texts(mappings.uid, claims, budget, "uid")[:1])
    groups = tuple(g for g in _texts(mappings.groups, claims, budget, "groups") if g)
    extra = tuple(
        (e.key, values)
        for e in mappings.extra
        if (values := _texts(Mapped(expression=e.value_expression), claims, budget, e.key)) not in ((), ("",))
    )
    user = User(names[0], groups, uid, extra)
    seen = {"username": user.name, "uid": user.uid, "groups": list(groups), "extra": {k: list(v) for k, v in extra}}
    for user_rule in one.user_validation_rules:
        if _program(user_rule.expression, "user").evaluate({"user": seen}, budget) is not True:
            raise RefusedError(user_rule.message or f"the user breaks the rule {user_rule.expression}")
    return User(user.name, (*(g for g in groups if g != AUTHENTICATED), AUTHENTICATED), uid, extra)


def _texts(mapped: Mapped, claims: Claims, budget: Budget, what: str) -> tuple[str, ...]:
    """The value of a claim mapping: a string or a list of strings."""
    if mapped.expression:
        found = _program(mapped.expression, "claims").evaluate({"claims": claims}, budget)
    elif mapped.claim:
        found = claims.get(mapped.claim)
    else:
        found = None
    listed = found if isinstance(found, list) else [] if found is None else [found]
    if not all(isinstance(value, str) for value in listed):
        raise RefusedError(f"the claims contain no string for {what}")
    return tuple(f"{mapped.prefix or ''}{value}" for value in listed)
