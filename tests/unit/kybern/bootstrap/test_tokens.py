"""Bootstrap tokens, in the form that Kubernetes gives them."""

from __future__ import annotations

import base64
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from kybern.bootstrap import tokens

NOW = datetime(2026, 3, 1, 12, tzinfo=UTC)


@pytest.mark.parametrize("masters", [True, False])
def test_a_bootstrap_token_round_trips_through_its_secret(masters: bool) -> None:
    token = tokens.new(NOW + timedelta(hours=1), masters=masters)
    assert tokens.from_secret(tokens.to_secret(token)) == token
    assert tokens.split(token.text) == (token.id, token.secret)
    assert not token.expired(NOW)
    assert token.expired(NOW + timedelta(hours=1))


def secret(**data: str) -> dict[str, Any]:
    """As `kubeadm token create --print-join-command` leaves one."""
    usual = {
        "token-id": "abcdef",
        "token-secret": "0123456789abcdef",
        "expiration": "2026-03-02T12:00:00Z",
        "usage-bootstrap-authentication": "true",
        "usage-bootstrap-signing": "true",
        "auth-extra-groups": "system:bootstrappers:kubeadm:default-node-token",
    }
    encoded = {key: base64.b64encode(value.encode()).decode() for key, value in (usual | data).items()}
    return {"metadata": {"name": "bootstrap-token-abcdef"}, "type": tokens.SECRET_TYPE, "data": encoded}


def test_kubeadm_style_bootstrap_token_secret_is_parsed() -> None:
    parsed = tokens.from_secret(secret())
    assert parsed == tokens.Token("abcdef", "0123456789abcdef", datetime(2026, 3, 2, 12, tzinfo=UTC))


@pytest.mark.parametrize(
    "document",
    [
        secret(**{"token-id": "fedcba"}),
        secret(**{"token-secret": "short"}),
        secret(**{"usage-bootstrap-authentication": "false"}),
        secret(expiration="tomorrow"),
        secret() | {"type": "Opaque"},
        secret() | {"data": {"token-id": "%"}},
        secret() | {"data": None},
    ],
)
def test_a_malformed_token_secret_is_ignored(document: dict[str, Any]) -> None:
    assert tokens.from_secret(document) is None


@pytest.mark.parametrize("text", ["", "abcdef", "abcdef.0123456789ABCDEF", "abcdef.0123456789abcdef0", "a.b.c"])
def test_a_malformed_token_is_not_echoed(text: str) -> None:
    with pytest.raises(ValueError, match="of the form") as caught:
        tokens.split(text)
    assert not text or text not in str(caught.value).replace("abcdef.0123456789abcdef", "")
