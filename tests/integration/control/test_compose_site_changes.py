"""A site's restrictions together with renames, wildcards, published ports, certificates and edits by hand."""

import asyncio
import json
from datetime import timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from cli.compose.cluster.objects import ProjectClient
from cli.compose.convert.https.ingresses import place_of
from cli.compose.convert.https_choices import HttpsChoices, Site
from cli.compose.verbs.up import ApplyOptions
from kybern import pki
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
        before = guarded(shop)
        await shop.roll_back()
        assert guarded(shop) == before != []
        await up(shop, {"host": host, "password": False})
        assert guarded(shop) == []


@pytest.mark.parametrize("sites", ["a.test", []])
async def test_a_rollback_publishes_no_way_around_a_password(tmp_path, monkeypatch, sites):
    async with open_shop(tmp_path, monkeypatch) as shop:
        await up(shop, sites, more="ports: ['8080:80', '2222:22']")
        await up(shop, {**PROTECTED, "port": 80}, more="ports: ['2222:22']")
        await shop.roll_back()
        assert [port["port"] for port in shop.read(SERVICES, "web-published")["spec"]["ports"]] == [2222]


async def test_a_rollback_keeps_a_port_that_has_moved_to_localhost(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as shop:
        await shop.apply("ports: ['5432:5432']")
        await shop.apply("ports: ['127.0.0.1:5432:5432'], command: [newer]")
        await shop.roll_back()
        assert shop.has(SERVICES, "db-localhost")
        assert not shop.has(SERVICES, "db-published")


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


async def test_a_rollback_keeps_a_renewed_certificate(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as shop:
        versions = []
        for host in ("a.test", "a.test"):
            (tmp_path / "pair").write_bytes(key_pair(host))
            await up(shop, {"host": host, "certificate": "pair"})
            versions.append(shop.read(SECRETS, "https-certificate-pair.shop")["data"])
        await shop.roll_back()
        assert shop.read(SECRETS, "https-certificate-pair.shop")["data"] == versions[1] != versions[0]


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
