"""Service account tokens: signed JSON web tokens with Kubernetes' claims (ES256)."""

from __future__ import annotations

import base64
import hashlib
import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import jwt
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from kybern.api.records.users.makers import MADE_BY
from kybern.clock import Clock
from kybern.daemon import StartupError

ALGORITHM = "ES256"
_CLAIMS = "kubernetes.io"
# What the volume that every pod gets asks for. The odd seconds distinguish its tokens from explicitly requested ones.
POD_TOKEN_SECONDS = 3607
# Many programs read that token only once, so Kubernetes accepts it for a year, for as long as its pod exists.
_EXTENDED_SECONDS = 365 * 24 * 3600

SigningKey = ec.EllipticCurvePrivateKey


@dataclass(frozen=True, slots=True)
class BoundObject:
    """An object that a token is bound to: it is valid no longer than the object lives."""

    name: str
    uid: str


@dataclass(frozen=True, slots=True)
class TokenSubject:
    """The identity in a token."""

    namespace: str
    account: BoundObject
    pod: BoundObject | None = None
    node: BoundObject | None = None
    secret: BoundObject | None = None
    # The users who have asked for the token (`kybern.api.records.users.makers`).
    makers: tuple[str, ...] = ()
    # The token's own name, for audits.
    token_id: str = field(default="", compare=False)
    audiences: tuple[str, ...] = field(default=(), compare=False)

    def extra(self) -> tuple[tuple[str, tuple[str, ...]], ...]:
        """The user's extra attributes, under Kubernetes' keys."""
        values = {"credential-id": f"JTI={self.token_id}" if self.token_id else ""}
        for kind, bound in (("node", self.node), ("pod", self.pod)):
            if bound is not None:
                values |= {f"{kind}-name": bound.name, f"{kind}-uid": bound.uid}
        extra = tuple((f"authentication.kubernetes.io/{k}", (v,)) for k, v in values.items() if v)
        return (*extra, (MADE_BY, self.makers)) if self.makers else extra


@dataclass(frozen=True, slots=True)
class TokenKeys:
    """The keys that are in force."""

    signing: SigningKey
    accepted: SigningKey
    # A key that is being replaced, and that is accepted only for tokens that are bound to a pod.
    retiring: SigningKey | None = None
    # Whether only nodes get tokens. Any other caller may have logged in with a token of the old key.
    only_for_nodes: bool = False


# One fixed key, or a function that returns the keys in force.
KeySource = SigningKey | Callable[[], TokenKeys]


class InvalidTokenError(Exception):
    """A token is not ours, has expired, or is for another audience."""


class TokenSigner:
    """Makes and reads tokens. `issuer` is what their `iss` says and the audience when none is asked for."""

    def __init__(self, keys: KeySource, issuer: str, clock: Clock) -> None:
        self._keys = partial(TokenKeys, keys, keys) if isinstance(keys, SigningKey) else keys
        self._clock = clock
        self.issuer = issuer

    @property
    def key_id(self) -> str:
        """The name of the key that signs."""
        return _key_id(self._keys().signing)

    @property
    def only_for_nodes(self) -> bool:
        """Whether only nodes may get tokens, because the key is being replaced."""
        return self._keys().only_for_nodes

    def accepted_for(self, subject: TokenSubject, audiences: Sequence[str], seconds: int) -> int:
        """For how many seconds a token is to be accepted that its holder should replace within `seconds`."""
        is_extended = seconds == POD_TOKEN_SECONDS and subject.pod is not None and set(audiences) <= {self.issuer}
        return _EXTENDED_SECONDS if is_extended else seconds

    def sign(self, subject: TokenSubject, audiences: Sequence[str], seconds: int) -> str:
        """A token that is accepted for this many seconds."""
        now = int(self._clock.now().timestamp())
        account = subject.account
        private_claims: dict[str, Any] = {
            "namespace": subject.namespace,
            "serviceaccount": {"name": account.name, "uid": account.uid},
        }
        for kind in ("pod", "node", "secret"):
            bound: BoundObject | None = getattr(subject, kind)
            if bound is not None:
                private_claims[kind] = {"name": bound.name, "uid": bound.uid}
        claims = {
            "iss": self.issuer,
            "sub": f"system:serviceaccount:{subject.namespace}:{account.name}",
            "aud": list(audiences) or [self.issuer],
            "iat": now,
            "nbf": now,
            "exp": now + seconds,
            "jti": str(uuid.uuid4()),
            _CLAIMS: private_claims,
        }
        if subject.makers:
            claims[MADE_BY] = list(subject.makers)
        key = self._keys().signing
        return jwt.encode(claims, jwt.Key.load(key, ALGORITHM), headers={"kid": _key_id(key)})

    def read(self, token: str, audiences: tuple[str, ...] = ()) -> tuple[TokenSubject, int]:
        """Verify a token for one of the audiences; returns its identity and expiry (seconds since the epoch).

        Without audiences it is this API.

        Raises:
            InvalidTokenError: it is not signed by an accepted key, not for these audiences, or has expired.
        """
        keys = self._keys()
        key = keys.accepted
        try:
            if keys.retiring is not None and jwt.get_unverified_header(token).get("kid") == _key_id(keys.retiring):
                key = keys.retiring
            claims = jwt.decode(
                token,
                jwt.Key.load(key.public_key(), ALGORITHM),
                audience=audiences or self.issuer,
                issuer=self.issuer,
                # Times are compared below, by the clock that was passed in.
                options={"verify_exp": False, "verify_nbf": False, "verify_iat": False, "require": ["exp", "sub"]},
            )
        except jwt.PyJWTError as error:
            raise InvalidTokenError(str(error)) from error
        now = self._clock.now().timestamp()
        if claims["exp"] <= now:
            raise InvalidTokenError("the token has expired")
        # `nbf` is when a master signed it, so one in the future only says that the masters' clocks differ.
        subject = replace(_subject(claims.get(_CLAIMS)), makers=tuple(claims.get(MADE_BY, ())))
        if key is keys.retiring and subject.pod is None:
            raise InvalidTokenError("the token's key has been replaced")
        token_audiences = claims["aud"] if isinstance(claims["aud"], list) else [claims["aud"]]
        return replace(subject, token_id=str(claims.get("jti") or ""), audiences=tuple(token_audiences)), int(
            claims["exp"]
        )

    def keys(self) -> dict[str, Any]:
        """The public keys that tokens are checked by, as a JSON Web Key Set."""
        keys = self._keys()
        return {"keys": [_jwk(key) for key in (keys.accepted, keys.retiring) if key is not None]}


def _jwk(key: SigningKey) -> dict[str, Any]:
    public = jwt.algorithms.ECAlgorithm.to_jwk(key.public_key(), as_dict=True)
    return {"use": "sig", "kid": _key_id(key), "alg": ALGORITHM, **public}


def _key_id(key: SigningKey) -> str:
    public = key.public_key().public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return base64.urlsafe_b64encode(hashlib.sha256(public).digest()).decode().rstrip("=")


def _subject(private_claims: Any) -> TokenSubject:
    if not isinstance(private_claims, Mapping):
        raise InvalidTokenError("the token names no service account")
    account = _bound(private_claims.get("serviceaccount"))
    if account is None:
        raise InvalidTokenError("the token names no service account")
    return TokenSubject(
        str(private_claims.get("namespace") or ""),
        account,
        _bound(private_claims.get("pod")),
        _bound(private_claims.get("node")),
        _bound(private_claims.get("secret")),
    )


def _bound(value: Any) -> BoundObject | None:
    if not isinstance(value, Mapping):
        return None
    return BoundObject(str(value.get("name") or ""), str(value.get("uid") or ""))


def load_signing_key(path: Path) -> SigningKey:
    """Read the key that tokens are signed with.

    Raises:
        StartupError: when it cannot be read, or is not an EC P-256 key in PEM.
    """
    try:
        return parse_signing_key(path.read_bytes(), path)
    except OSError as error:
        raise StartupError(f"cannot read {path}: {error.strerror}") from error


def parse_signing_key(pem: bytes, path: Path) -> SigningKey:
    """The key in the content of a file. Raises like `load_signing_key`."""
    try:
        key = serialization.load_pem_private_key(pem, password=None)
    except (ValueError, TypeError) as error:
        raise StartupError(f"{path} is not a private key in PEM: {error}") from error
    if not isinstance(key, ec.EllipticCurvePrivateKey) or not isinstance(key.curve, ec.SECP256R1):
        raise StartupError(f"{path} is not an EC P-256 key, which service account tokens are signed with")
    return key
