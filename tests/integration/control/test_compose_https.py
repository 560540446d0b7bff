"""A Compose project's hosts and ports over several applies, on a real API server."""

from __future__ import annotations

from pathlib import Path

import pytest

from cli.compose.convert.https_choices import parse_flags
from kybern.api import resources
from kybern.api.kinds.networking import INGRESSES
from kybern.api.records.compose.docker_network import INGRESS_READY_ONLY
from kybern.errors import UserError
from tests.integration.control.compose_shop import open_shop


async def test_flags_are_remembered_and_an_upgrade_publishes_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    labelled = "ports: ['81:80'], environment: {VIRTUAL_HOST: label.test}"
    async with open_shop(tmp_path, monkeypatch) as shop:
        await shop.apply("ports: ['81:80']")
        # This is how an earlier version has left the Service.
        await shop.world.client.patch(
            resources.SERVICES, "db", {"metadata": {"labels": {INGRESS_READY_ONLY: None}}}, "shop"
        )
        await shop.apply(labelled, https=parse_flags(["db=flag.test"], None, ["db"]))
        assert "acme.email" in shop.said
        await shop.apply(labelled)
        assert [shop.has(INGRESSES, host) for host in ("flag.test", "label.test")] == [True, False]
        await shop.apply(labelled, https=parse_flags(["db="], True, ["db"]))
        assert [shop.has(INGRESSES, host) for host in ("flag.test", "label.test")] == [False, True]
        assert shop.has(resources.SERVICES, "db-published")


async def test_port_of_another_project_blocks_a_proxy_and_an_ingress(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_shop(tmp_path, monkeypatch) as shop:
        client = shop.world.client
        spec = {"type": "LoadBalancer", "loadBalancerClass": "example.test/by-hand", "ports": [{"port": 80}]}
        await client.create(resources.SERVICES, {"metadata": {"name": "caddy"}, "spec": spec}, "default")
        address = "192.0.2.1"
        addresses = {"status": {"addresses": [{"type": "InternalIP", "address": address}]}}
        await client.patch(resources.NODES, "n1", addresses, subresource="status")
        status = {"status": {"loadBalancer": {"ingress": [{"ip": address}]}}}
        await client.patch(resources.SERVICES, "caddy", status, "default", subresource="status")
        for service in ("ports: ['80:80']", "x-kybern: {https: a.test}"):
            with pytest.raises(UserError, match="the Service default/caddy"):
                await shop.apply(service)
        assert not shop.has(resources.NAMESPACES, "shop")


async def test_a_path_on_the_host_of_another_project_gets_the_command_that_shares_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_shop(tmp_path, monkeypatch) as shop:
        path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "web", "port": {"number": 80}}}}
        rules = [{"host": host, "http": {"paths": [path]}} for host in ("a.test", "b.test")]
        await shop.world.client.create(INGRESSES, {"metadata": {"name": "blog"}, "spec": {"rules": rules}}, "default")
        await shop.apply("x-kybern: {https: [{host: a.test, path: /news}, b.test]}")
        assert "kubectl annotate namespace default shop kybern.io/reserved-hosts=a.test" in shop.said
        assert "reserved-hosts=b.test" not in shop.said


async def test_only_a_host_without_its_own_certificate_is_told_of_acme(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    own, secrets = "{host: a.test, certificate: chain}, {host: a.test, path: /b}", "secrets: {chain: {external: true}}"
    async with open_shop(tmp_path, monkeypatch) as shop:
        await shop.apply(f"x-kybern: {{https: [{own}]}}", secrets)
        assert "acme.email" not in shop.said
        await shop.apply(f"x-kybern: {{https: [{own}, b.test]}}", secrets)
        assert "acme.email" in shop.said


@pytest.mark.parametrize(("password", "is_new"), [("horse", False), ("staple", True)])
async def test_up_after_down_names_new_passwords_only_if_there_are_some(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, password: str, is_new: bool
) -> None:
    service = "volumes: ['db:/db'], x-kybern: {https: {host: a.test, password: users}}"
    rest, users = "volumes: {db: {}}\nsecrets: {users: {file: users.txt}}", tmp_path / "users.txt"
    async with open_shop(tmp_path, monkeypatch) as shop:
        users.write_text("ada:horse")
        await shop.apply(service, rest)
        await shop.delete(volumes=False)
        users.write_text(f"ada:{password}")
        await shop.apply(service, rest)
        assert "pass its password" in shop.said
        assert ("new users, passwords or addresses" in shop.said) == is_new
