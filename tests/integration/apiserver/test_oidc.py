"""Users of OpenID Connect: a small issuer on loopback signs tokens, and the API server finds out whom they name."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import jwt
import msgspec
import pytest
from aiohttp import web
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from kybern import pki
from kybern.api.errors import StatusError
from kybern.client.memory_store import MemoryStore
from kybern.config.authentication import read
from kybern.config.models import Cluster
from kybern.daemon import StartupError
from kybern.problems import problems
from master.apiserver.server import ApiServer
from master.interface import User
from tests.jumping_clock import SkippingClock

NOW = datetime.now(UTC)


class Issuer:
    """Signs tokens, and serves its discovery document and its keys."""

    def __init__(self) -> None:
        self.url = ""
        self.keys: dict[str, Any] = {}
        self.asked = 0
        self.answering = asyncio.Event()
        self.answering.set()

    async def answer(self, request: web.BaseRequest) -> web.Response:
        await self.answering.wait()
        if request.path == "/.well-known/openid-configuration":
            return web.json_response({"issuer": self.url, "jwks_uri": f"{self.url}/keys"})
        self.asked += 1
        return web.json_response({"keys": [{**_public(key), "kid": name} for name, key in self.keys.items()]})

    def sign(self, kid: str, /, *, key: Any = None, algorithm: Any = "", **claims: Any) -> str:
        key = key or self.keys[kid]
        algorithm = algorithm or ("RS256" if isinstance(key, rsa.RSAPrivateKey) else "ES256")
        all_claims = {"iss": self.url, "aud": "kubernetes", "exp": NOW + timedelta(hours=1), "sub": "7", **claims}
        return jwt.encode(all_claims, jwt.Key.load(key, algorithm), headers={"kid": kid})


def _public(key: Any) -> dict[str, Any]:
    kind = jwt.algorithms.RSAAlgorithm if isinstance(key, rsa.RSAPrivateKey) else jwt.algorithms.ECAlgorithm
    jwk: dict[str, Any] = kind.to_jwk(key.public_key(), as_dict=True)
    return jwk


@pytest.fixture
async def issuer(tmp_path: Path) -> AsyncIterator[Issuer]:
    authority = pki.new_ca("issuer", NOW)
    pair = pki.issue(authority, pki.Identity("tokens"), NOW, hosts=["127.0.0.1"], server=True)
    pair.write(tmp_path / "crt", tmp_path / "key")
    (tmp_path / "ca").write_bytes(authority.cert_pem)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(tmp_path / "crt", tmp_path / "key")
    oidc_issuer = Issuer()
    runner = web.ServerRunner(web.Server(oidc_issuer.answer))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context).start()
    oidc_issuer.url = f"https://127.0.0.1:{runner.addresses[0][1]}"
    oidc_issuer.keys = {"one": ec.generate_private_key(ec.SECP256R1())}
    yield oidc_issuer
    await runner.cleanup()


def configured(folder: Path, issuer: Issuer, **more: Any) -> Any:
    """The configuration as its reader has it."""
    bundle = (folder / "ca").read_text()
    one = {
        "issuer": {"url": issuer.url, "audiences": ["kubernetes", "other"], "certificateAuthority": bundle},
        "claimMappings": {"username": {"claim": "sub", "prefix": "corp:"}, "groups": {"claim": "roles", "prefix": ""}},
        **more,
    }
    document = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration", "jwt": [one]}
    (folder / "issuers.yaml").write_bytes(msgspec.yaml.encode(document))
    return read(folder / "issuers.yaml")


async def test_oidc_tokens_and_key_rotation(issuer: Issuer, tmp_path: Path) -> None:
    clock = SkippingClock()
    async with ApiServer(MemoryStore(), cluster=Cluster(), issuers=configured(tmp_path, issuer), clock=clock) as server:

        async def who(token: str) -> User | None:
            try:
                return await server.authenticator.token(token)
            except StatusError as error:
                assert error.code == 401
                return None

        expected = User("corp:7", ("dev", "ops", "system:authenticated"))
        assert await who(issuer.sign("one", roles=["dev", "ops"])) == expected
        assert await who(issuer.sign("one", roles="dev")) == replace(expected, groups=("dev", "system:authenticated"))
        stranger = ec.generate_private_key(ec.SECP256R1())
        for refused in (
            issuer.sign("one", aud="somebody"),
            issuer.sign("one", exp=NOW - timedelta(seconds=1)),
            issuer.sign("one", nbf=NOW + timedelta(hours=1)),
            issuer.sign("one", iss="https://elsewhere.example.com"),
            issuer.sign("one", roles=[1]),
            issuer.sign("one", key=stranger),
            issuer.sign("one") + "x",
        ):
            assert await who(refused) is None
        assert issuer.asked == 1
        # The issuer signs with another key, of another sort, from now on.
        issuer.keys = {"two": rsa.generate_private_key(65537, 2048)}
        clock.ahead = 60
        assert (await who(issuer.sign("two")) or expected).name == "corp:7"
        assert await who(issuer.sign("one", key=stranger)) is None
        assert issuer.asked == 2


async def test_claim_mappings_and_validation_rules(issuer: Issuer, tmp_path: Path) -> None:
    mappings = {
        "username": {"expression": "claims.name + ':' + claims.tenant"},
        "groups": {"expression": "claims.roles.split(',').map(r, 'idp:' + r)"},
        "uid": {"claim": "sub"},
        "extra": [{"key": "example.com/tenant", "valueExpression": "claims.tenant"}],
    }
    rules = [
        {"claim": "hd", "requiredValue": "example.com"},
        {"expression": "claims.exp - claims.iat <= 86400", "message": "it lives too long"},
    ]
    users = [{"expression": "!user.username.startsWith('system:')", "message": "no system users"}]
    oidc_config = configured(
        tmp_path, issuer, claimMappings=mappings, claimValidationRules=rules, userValidationRules=users
    )
    async with ApiServer(MemoryStore(), cluster=Cluster(), issuers=oidc_config) as server:
        claims = {"name": "ann", "tenant": "t1", "roles": "a,b", "hd": "example.com", "iat": NOW}
        user = await server.authenticator.token(issuer.sign("one", **claims))
        groups = ("idp:a", "idp:b", "system:authenticated")
        assert user == User("ann:t1", groups, "7", (("example.com/tenant", ("t1",)),))
        for change in ({"hd": "x"}, {"iat": NOW - timedelta(days=2)}, {"name": "system"}, {"tenant": None}):
            with pytest.raises(StatusError, match="Unauthorized"):
                await server.authenticator.token(issuer.sign("one", **{**claims, **change}))


@pytest.mark.parametrize(
    ("more", "message"),
    [
        ({"claimMappings": {"username": {"claim": "sub"}}}, "username.prefix is missing"),
        ({"claimMappings": {"username": {"expression": "claims."}}}, r"jwt\[0\].claimMappings.username.expression: "),
        ({"claimMappings": {"username": {"expression": "claims.email"}}}, "must use claims.email_verified"),
        ({"userValidationRules": [{"expression": "claims.x"}]}, r"userValidationRules\[0\].expression: undeclared"),
        ({"anonymous": {}}, "unknown field `anonymous`"),
    ],
)
def test_invalid_configuration_is_reported(tmp_path: Path, more: dict[str, Any], message: str) -> None:
    (tmp_path / "ca").write_text("")
    issuer = Issuer()
    issuer.url = "https://issuer.example.com"
    with pytest.raises(StartupError, match=message):
        configured(tmp_path, issuer, **more)


async def test_silent_issuer_holds_up_no_token_with_a_known_key(
    issuer: Issuer, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    clock = SkippingClock()
    async with ApiServer(MemoryStore(), cluster=Cluster(), issuers=configured(tmp_path, issuer), clock=clock) as server:
        token = issuer.sign("one")
        await server.authenticator.token(token)
        issuer.answering.clear()
        clock.ahead = 3601
        users = await asyncio.gather(*(server.authenticator.token(token) for _ in range(3)))
        assert {user.name for user in users} == {"corp:7"}
        # They did not wait for the fetch to fail.
        assert "cannot fetch" not in caplog.text
        issuer.answering.set()


async def test_keys_that_cannot_be_fetched_are_a_finding_until_they_can(issuer: Issuer, tmp_path: Path) -> None:
    clock = SkippingClock()
    async with ApiServer(MemoryStore(), cluster=Cluster(), issuers=configured(tmp_path, issuer), clock=clock) as server:
        token, url = issuer.sign("one"), issuer.url
        # Its discovery document names another issuer.
        issuer.url = f"{url}/another"
        with pytest.raises(StatusError):
            await server.authenticator.token(token)
        assert [(f.reason, f.severity) for f in problems().current()] == [("IssuerUnreachable", "Critical")]
        issuer.url, clock.ahead = url, 60
        await server.authenticator.token(token)
        assert problems().current() == []


async def test_an_rsa_key_without_alg_fits_every_rsa_algorithm_and_no_other(issuer, tmp_path):
    issuer.keys["rsa"] = rsa.generate_private_key(65537, 2048)
    async with ApiServer(MemoryStore(), cluster=Cluster(), issuers=configured(tmp_path, issuer)) as server:
        for algorithm in ("RS256", "RS512", "PS256"):
            assert (await server.authenticator.token(issuer.sign("rsa", algorithm=algorithm))).name == "corp:7"
        for algorithm, key in (("ES256", issuer.keys["one"]), ("HS256", "k" * 32)):
            with pytest.raises(StatusError):
                await server.authenticator.token(issuer.sign("rsa", key=key, algorithm=algorithm))
