"""Bootstrap tokens: the credentials a host uses to join a cluster. Pure.

They are Secrets of the type `bootstrap.kubernetes.io/token` in kube-system, with Kubernetes' names and fields, so that
`kubectl` lists, creates and deletes them too.
"""

from __future__ import annotations

import base64
import binascii
import re
import secrets
import string
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

from kybern.clock import rfc3339

NAMESPACE = "kube-system"
SECRET_TYPE = "bootstrap.kubernetes.io/token"  # noqa: S105 - the name of a type
PREFIX = "bootstrap-token-"
# Allows joining as a master as well as a node. Kubernetes requires this prefix.
GROUP_MASTERS = "system:bootstrappers:kybern:masters"
GROUP_NODES = "system:bootstrappers:kybern:nodes"

_TOKEN_PATTERN = re.compile(r"([a-z0-9]{6})\.([a-z0-9]{16})")
_ALPHABET = string.ascii_lowercase + string.digits
_USAGE = "usage-bootstrap-authentication"


@dataclass(frozen=True, slots=True)
class Token:
    """A token and its permissions. `expires` is None if it never expires."""

    id: str
    secret: str
    expires: datetime | None = None
    masters: bool = False
    # The bearer's groups, in addition to the default bootstrap group.
    groups: tuple[str, ...] = field(default=(), compare=False)

    @property
    def text(self) -> str:
        """The token as the user types it."""
        return f"{self.id}.{self.secret}"

    def expired(self, now: datetime) -> bool:
        """Whether the token has expired."""
        return self.expires is not None and self.expires <= now


def new(expires: datetime | None, *, masters: bool = False) -> Token:
    """Generate a random token."""
    identifier, secret = ("".join(secrets.choice(_ALPHABET) for _ in range(length)) for length in (6, 16))
    return Token(identifier, secret, expires, masters)


def split(text: str) -> tuple[str, str]:
    """A token's id and secret.

    Raises:
        ValueError: when the text is not a token; it is not repeated in the error.
    """
    match = _TOKEN_PATTERN.fullmatch(text.strip())
    if match is None:
        raise ValueError("a token is of the form abcdef.0123456789abcdef: 6 and 16 lower case letters and digits")
    return match[1], match[2]


def to_secret(token: Token) -> dict[str, Any]:
    """The Secret that a token is kept in."""
    data = {
        "token-id": token.id,
        "token-secret": token.secret,
        _USAGE: "true",
        "auth-extra-groups": GROUP_MASTERS if token.masters else GROUP_NODES,
        "description": f"Lets {'masters and nodes' if token.masters else 'nodes'} join; see kybern token.",
    }
    if token.expires is not None:
        data["expiration"] = rfc3339(token.expires)
    encoded = {key: base64.b64encode(value.encode()).decode() for key, value in data.items()}
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": PREFIX + token.id, "namespace": NAMESPACE},
        "type": SECRET_TYPE,
        "data": encoded,
    }


def from_secret(document: Mapping[str, Any]) -> Token | None:
    """The token in a Secret; None when it holds none that hosts can join with."""
    if document.get("type") != SECRET_TYPE:
        return None
    try:
        data = {k: base64.b64decode(v, validate=True).decode() for k, v in (document.get("data") or {}).items()}
        identifier, secret = split(f"{data['token-id']}.{data['token-secret']}")
        expires = datetime.fromisoformat(data["expiration"]) if data.get("expiration") else None
    # ValueError also covers base64 and UTF-8 errors.
    except (ValueError, KeyError, binascii.Error):
        return None
    if document["metadata"]["name"] != PREFIX + identifier or data.get(_USAGE) != "true":
        return None
    if expires is not None and expires.tzinfo is None:
        expires = expires.replace(tzinfo=UTC)
    groups = tuple(g for g in data.get("auth-extra-groups", "").split(",") if g)
    return Token(identifier, secret, expires, GROUP_MASTERS in groups, groups)
