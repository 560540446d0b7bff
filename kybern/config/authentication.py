"""Reads Kubernetes' AuthenticationConfiguration: trusted token issuers, and how claims map to users."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Literal

import msgspec

from kybern.api import cel
from kybern.api.cel import CompileError
from kybern.config.loading import load
from kybern.daemon import StartupError
from kybern.struct import Frozen
from kybern.tls_client import context_trusting

_VERSIONS = tuple(f"apiserver.config.k8s.io/{v}" for v in ("v1", "v1beta1", "v1alpha1"))
_KIND = "AuthenticationConfiguration"


class _Part(Frozen, forbid_unknown_fields=True, rename="camel"):
    pass


class Issuer(_Part):
    """A token issuer. A token must be for one of `audiences`."""

    url: str
    audiences: tuple[str, ...]
    discovery_url: str = msgspec.field(default="", name="discoveryURL")
    # PEM; empty means this host's trusted CAs.
    certificate_authority: str = ""
    audience_match_policy: Literal["", "MatchAny"] = ""


class ClaimValidationRule(_Part):
    """What must be true of a token's claims: one has a value, or an expression holds."""

    claim: str = ""
    required_value: str = ""
    expression: str = ""
    message: str = ""


class ClaimOrExpression(_Part):
    """Where a part of the user comes from: a claim with a prefix, or an expression."""

    claim: str = ""
    prefix: str | None = None
    expression: str = ""


class ExtraMapping(_Part):
    """An extra attribute of the user."""

    key: str
    value_expression: str


class ClaimMappings(_Part):
    """How a token's claims map to a user."""

    username: ClaimOrExpression
    groups: ClaimOrExpression = msgspec.field(default_factory=ClaimOrExpression)
    uid: ClaimOrExpression = msgspec.field(default_factory=ClaimOrExpression)
    extra: tuple[ExtraMapping, ...] = ()


class UserValidationRule(_Part):
    """What must be true of the user."""

    expression: str
    message: str = ""


class JwtAuthenticator(_Part):
    """One issuer with its rules."""

    issuer: Issuer
    claim_mappings: ClaimMappings
    claim_validation_rules: tuple[ClaimValidationRule, ...] = ()
    user_validation_rules: tuple[UserValidationRule, ...] = ()


class _Configuration(_Part):
    api_version: str
    kind: str
    jwt: tuple[JwtAuthenticator, ...] = ()


def read(path: Path) -> tuple[JwtAuthenticator, ...]:
    """The issuers of a file.

    Raises:
        StartupError: when it is unreadable or invalid.
    """
    configuration = load(path, _Configuration)
    problems = [f"apiVersion and kind must be {_VERSIONS[0]} and {_KIND}"]
    if configuration.api_version in _VERSIONS and configuration.kind == _KIND:
        problems = [
            f"jwt[{at}].{text}"
            for at, authenticator in enumerate(configuration.jwt)
            for text in _problems(authenticator)
        ]
        urls = [authenticator.issuer.url for authenticator in configuration.jwt]
        if len(set(urls)) < len(urls):
            problems.append("jwt: two issuers have the same url")
    if problems:
        raise StartupError(f"the configuration {path} is not valid: {problems[0]}")
    return configuration.jwt


def _problems(authenticator: JwtAuthenticator) -> Iterator[str]:
    issuer, mappings = authenticator.issuer, authenticator.claim_mappings
    for field, url in (("url", issuer.url), ("discoveryURL", issuer.discovery_url or issuer.url)):
        if not url.startswith("https://"):
            yield f"issuer.{field} {url!r} must begin with https://"
    if not issuer.audiences or not all(issuer.audiences):
        yield "issuer.audiences must name at least one"
    if issuer.certificate_authority:
        try:
            context_trusting(issuer.certificate_authority)
        except (ssl.SSLError, ValueError):
            yield "issuer.certificateAuthority is not a certificate in PEM"
    if not (mappings.username.claim or mappings.username.expression):
        yield "claimMappings.username needs a claim or an expression"
    for field, mapped in (("username", mappings.username), ("groups", mappings.groups), ("uid", mappings.uid)):
        if mapped.claim and mapped.expression:
            yield f"claimMappings.{field} has both a claim and an expression"
        if mapped.claim and mapped.prefix is None and field != "uid":
            yield f'claimMappings.{field}.prefix is missing; "" is none'
    for at, rule in enumerate(authenticator.claim_validation_rules):
        if bool(rule.claim) == bool(rule.expression):
            yield f"claimValidationRules[{at}] needs either a claim or an expression"
    yield from _expressions(authenticator)


def _expressions(authenticator: JwtAuthenticator) -> Iterator[str]:
    mappings = authenticator.claim_mappings
    parts = (("username", mappings.username), ("groups", mappings.groups), ("uid", mappings.uid))
    about_claims = {f"claimMappings.{field}.expression": (mapped.expression, "") for field, mapped in parts}
    for at, extra in enumerate(mappings.extra):
        about_claims[f"claimMappings.extra[{at}].valueExpression"] = (extra.value_expression, "")
    for at, rule in enumerate(authenticator.claim_validation_rules):
        about_claims[f"claimValidationRules[{at}].expression"] = (rule.expression, "bool")
    about_user = {
        f"userValidationRules[{at}].expression": (user_rule.expression, "bool")
        for at, user_rule in enumerate(authenticator.user_validation_rules)
    }
    for variable, expressions in (("claims", about_claims), ("user", about_user)):
        for field, (text, result) in expressions.items():
            try:
                if text:
                    cel.compile_expression(text, {variable: None}, result)
            except CompileError as error:
                yield f"{field}: {error}"
    texts = [text for text, _ in about_claims.values()]
    if "claims.email" in mappings.username.expression and not any("claims.email_verified" in t for t in texts):
        yield "claimMappings.username.expression uses claims.email, so some expression must use claims.email_verified"
