"""A site's restrictions together with renames, wildcards, published ports, certificates and edits by hand."""

import asyncio
import json
from datetime import timedelta
from unittest.mock import AsyncMock

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from cli.compose.cluster.objects import ProjectClient
from cli.compose.convert.https.ingresses import place_of
from cli.compose.convert.https_choices import HttpsChoices, Site
from cli.compose.execute.objects import Apply
from cli.compose.verbs.up import ApplyOptions
from kybern import pki
from kybern.api.kinds.networking import NETWORK_POLICIES
from kybern.api.records.ingress.ingress_annotations import NGINX
from kybern.api.records.ingress.ingress_order import is_guarded
from kybern.api.resources import DEPLOYMENTS, INGRESSES, SECRETS, SERVICES
from kybern.errors import UserError
from tests.integration.control.compose_shop import open_shop

PROTECTED = {"host": "a.test", "password": "users"}
ADMIN = {**PROTECTED, "path": "/admin"}


async def up(shop, sites, name="web", more="expose: [80]", **options):
    (shop.folder / "users").write_text("ada:secret")
    rest = "  worker: {image: a}\nsecrets: {users: {file: users}, pair: {file: pair}}"
    service = f"{more}, x-kybern: {{https: {json.dumps(sites)}}}"
    await shop.apply(service, rest, ApplyOptions(prune=True, **options), name)


def guarded(shop):
    return [str(place_of(each)) for each in shop.world.client.all(INGRESSES) if is_guarded(each)]


@pytest.mark.parametrize(
    ("host", "protected", "name", "place"),
    [
        pytest.param("*.test", ["*.test", PROTECTED], "web", "a.test", id="a wildcard"),
        pytest.param("a.test", ["a.test", ADMIN], "app", "a.test/admin", id="another name"),
        pytest.param("b.test", PROTECTED, "app", "b.test", id="another name and host"),
    ],
)
async def test_neither_the_old_file_nor_a_rollback_opens_a_page(tmp_path, monkeypatch, host, protected, name, place):
    async with open_shop(tmp_path, monkeypatch) as shop:
        await up(shop, host)
        await up(shop, protected, name)
        with pytest.raises(UserError, match=f"{place} would lose its password"):
            await up(shop, host)
        await shop.roll_back()
        assert guarded(shop) == [place]
        await up(shop, {"host": host, "password": False})
        assert guarded(shop) == []


@pytest.mark.parametrize("sites", ["a.test", []])
async def test_a_rollback_publishes_no_way_around_a_password(tmp_path, monkeypatch, sites):
    async with open_shop(tmp_path, monkeypatch) as shop:
        await up(shop, sites, more="ports: ['8080:80', '2222:22']")
        await up(shop, {**PROTECTED, "port": 80}, more="ports: ['2222:22']")
        await shop.roll_back()
        assert [port["port"] for port in shop.read(SERVICES, "web-published")["spec"]["ports"]] == [2222]
        assert "on port 8080, without its password or login. That stays closed" in " ".join(shop.said.split())


async def test_a_rollback_keeps_a_port_that_has_moved_to_localhost(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as shop:
        await shop.apply("ports: ['5432:5432']")
        await shop.apply("ports: ['127.0.0.1:5432:5432'], command: [newer]")
        await shop.roll_back()
        assert shop.has(SERVICES, "db-localhost")
        assert not shop.has(SERVICES, "db-published")


async def test_a_rollback_brings_back_the_site_that_an_interrupted_apply_has_removed(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as shop:
        await up(shop, "a.test")
        with monkeypatch.context() as patched:
            patched.setattr(Apply, "run", AsyncMock(side_effect=UserError("cut off")))
            with pytest.raises(UserError, match="cut off"):
                await up(shop, "b.test")
        assert not shop.has(INGRESSES, "a.test")
        await shop.roll_back()
        assert shop.has(INGRESSES, "a.test")


async def test_a_dry_run_says_what_would_open(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as shop:
        await shop.apply("expose: [5432]")
        await shop.apply("ports: ['5432:5432']", options=ApplyOptions(dry_run=True))
        assert "db would be open to everybody on port 5432" in shop.said


async def test_the_hosts_network_does_not_take_the_place_of_a_password(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as shop:
        await up(shop, PROTECTED)
        with pytest.raises(UserError, match="on all its ports, without its password"):
            await up(shop, [], more="network_mode: host")


async def test_the_hosts_network_is_named_as_a_way_around(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as shop:
        await up(shop, {**PROTECTED, "port": 3000}, more="network_mode: host")
        assert "port 3000 of its node is a way around" in shop.said


async def test_a_path_below_a_protected_wildcard_must_say_what_it_needs(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as shop:
        wildcard, path = {**PROTECTED, "host": "*.test"}, {"host": "a.test", "path": "/api"}
        with pytest.raises(UserError, match="/api does not get the password of"):
            await up(shop, [wildcard, path])
        await up(shop, [wildcard, {**path, "password": False}, "www.test"])
        assert guarded(shop) == ["*.test"]


async def test_a_further_host_of_a_service_with_different_restrictions_belongs_into_the_file(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as shop:
        service = "x-kybern: {https: [{host: a.test, allow: 192.0.2.1}, {host: [b.test, %s], allow: 192.0.2.2}]}"
        choices = HttpsChoices((Site("db", "c.test"),))
        with pytest.raises(UserError, match=r"name c\.test in x-kybern"):
            await shop.apply(service % "", https=choices)
        await shop.apply(service % "c.test", https=choices)
        assert len(guarded(shop)) == 3


def key_pair(host):
    key, subject, now = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=a"), pki.utc_now()
    builder = x509.CertificateBuilder(subject, subject, key.public_key(), 1, now, now + timedelta(days=1))
    signed = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), False).sign(key, hashes.SHA256())
    return signed.public_bytes(Encoding.PEM) + key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


@pytest.mark.parametrize(("second", "kept"), [("a.test", 1), ("b.test", 0)])
async def test_a_rollback_keeps_a_renewed_certificate_of_the_same_host(tmp_path, monkeypatch, second, kept):
    async with open_shop(tmp_path, monkeypatch) as shop:
        versions = []
        for host in ("a.test", second):
            (tmp_path / "pair").write_bytes(key_pair(host))
            await up(shop, {"host": host, "certificate": "pair"})
            versions.append(shop.read(SECRETS, "https-certificate-pair.shop")["data"])
        await shop.roll_back()
        assert shop.read(SECRETS, "https-certificate-pair.shop")["data"] == versions[kept]


async def test_up_of_another_service_does_not_remove_sites_because_of_a_mistake(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as shop:
        await up(shop, PROTECTED)
        with pytest.raises(UserError, match="did you mean"):
            await up(shop, {**PROTECTED, "password": "user"}, services=["worker"])
        assert guarded(shop) == ["a.test"]


async def test_false_names_what_is_left_of_a_password_that_was_added_by_hand(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as shop:
        await up(shop, "a.test")
        patch = {"metadata": {"annotations": {f"{NGINX}auth-type": "basic", f"{NGINX}auth-secret": "mine"}}}
        await shop.client.api.patch(INGRESSES, "a.test", patch, "shop", manager="kubectl")
        await up(shop, PROTECTED, force=True)
        assert "by hand" not in shop.said
        await up(shop, {**PROTECTED, "password": False})
        assert f"annotate ingress/a.test {NGINX}auth-type-`" in shop.said


@pytest.mark.parametrize(
    ("earlier", "is_kept"),
    [("[ADMIN_PASSWORD]", True), ("{ADMIN_PASSWORD: ''}", True), ("[]", False)],
    ids=["unset", "empty", "not in the file"],
)
async def test_a_rollback_keeps_a_secret_variable_that_had_no_value(tmp_path, monkeypatch, earlier, is_kept):
    async with open_shop(tmp_path, monkeypatch) as shop:
        await shop.apply(f"environment: {earlier}")
        await shop.apply("environment: {ADMIN_PASSWORD: secret}, command: [newer]")
        await shop.roll_back()
        (container,) = shop.read(DEPLOYMENTS, "db")["spec"]["template"]["spec"]["containers"]
        assert "args" not in container
        assert any("valueFrom" in entry for entry in container.get("env", ())) == is_kept
        assert shop.has(SECRETS, "db-environment") == is_kept


async def test_a_rollback_does_not_widen_a_labels_list_of_addresses(tmp_path, monkeypatch):
    labels = (
        "expose: [80], labels: {traefik.http.routers.a.rule: 'Host(`a.test`)', traefik.http.routers.a.middlewares: m, "
        "traefik.http.middlewares.m.ipallowlist.sourcerange: %s}"
    )
    async with open_shop(tmp_path, monkeypatch) as shop:
        await shop.apply(labels % "192.0.2.0/24")
        await shop.apply(labels % "192.0.2.0/28")
        await shop.roll_back()
        annotations = shop.read(INGRESSES, "a.test")["metadata"]["annotations"]
        assert annotations[f"{NGINX}allowlist-source-range"] == "192.0.2.0/28"


@pytest.mark.parametrize("newer", ["8080:3000", "3000:3000"])
async def test_a_rollback_brings_back_a_port_that_the_release_has_only_moved(tmp_path, monkeypatch, newer):
    isolating = "  db: {image: b, ports: ['127.0.0.1:5432:5432']}"
    async with open_shop(tmp_path, monkeypatch) as shop:
        await shop.apply("ports: ['8080:80']", isolating, name="web")
        await shop.apply(f"ports: ['{newer}']", isolating, name="web")
        await shop.roll_back()
        assert [port["port"] for port in shop.read(SERVICES, "web-published")["spec"]["ports"]] == [8080]
        (rule,) = shop.read(NETWORK_POLICIES, "published-web")["spec"]["ingress"]
        assert [port["port"] for port in rule["ports"]] == [80]


async def test_a_rollback_names_the_port_of_a_service_that_comes_back(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as shop:
        await shop.apply("expose: [5432]", "  adminer: {image: b, ports: ['8081:80']}")
        await shop.apply("expose: [5432]", options=ApplyOptions(prune=True))
        await shop.roll_back()
        assert "adminer is now open to everybody on port 8081" in shop.said


async def test_a_rollback_opens_no_port_of_a_service_that_was_renamed_and_protected(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as shop:
        await up(shop, [], more="ports: ['8080:80']")
        await up(shop, PROTECTED, "app")
        await shop.roll_back()
        assert not shop.has(SERVICES, "web-published")


async def test_a_killed_rollback_that_keeps_a_port_closed_is_not_undone_by_its_repetition(tmp_path, monkeypatch):
    apply, written = ProjectClient.apply, list[object]()

    async def until_second_slot(client, document, **options):
        if document["metadata"]["name"] in ("compose.shop.current", "compose.shop.previous"):
            if written:
                raise asyncio.CancelledError
            written.append(document)
        return await apply(client, document, **options)

    async with open_shop(tmp_path, monkeypatch) as shop:
        await shop.apply("ports: ['5432:5432'], command: [good]")
        await shop.apply("expose: [5432], command: [bad]")
        with monkeypatch.context() as patched, pytest.raises(asyncio.CancelledError):
            patched.setattr(ProjectClient, "apply", until_second_slot)
            await shop.roll_back()
        await shop.roll_back()
        assert shop.read(DEPLOYMENTS, "db")["spec"]["template"]["spec"]["containers"][0]["args"] == ["good"]
