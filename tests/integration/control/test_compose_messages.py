"""What `exec`, `run` and a dry run tell the user."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from cli.compose.cluster.lock import read_journal
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.load.project import LoadOptions, load
from cli.compose.verbs import exec_command, run_command
from cli.compose.verbs.up import Applier, ApplyOptions
from cli.main import run
from kybern.api import errors
from kybern.api.resources import SERVICES
from kybern.client import remote_command
from kybern.errors import UserError
from tests.integration.control.compose_shop import fill_with_nothing, open_shop

SHOP = """
name: shop
services:
  db: {image: db, restart: always, volumes: ["rows:/rows"], environment: {PASSWORD: hush}}
  web: {image: "web:1", ports: ["8000:80"], depends_on: [db], x-kybern: {https: shop.test}}
volumes: {rows: }
"""


@pytest.fixture
async def shop(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as opened:
        yield opened


def project_of(shop):
    return load(LoadOptions([shop.folder / "compose.yaml"], name="shop"))


@pytest.mark.parametrize(
    ("service", "path"),
    [
        ("volumes: ['./conf:/conf:ro']", "/conf"),
        ("volumes: ['./conf/site:/etc/site:ro']", "/etc/site"),
        ("volumes: ['./conf:/conf']", "/conf"),
        ("configs: [site]", "/site"),
    ],
)
async def test_exec_warns_of_edited_files_until_the_next_up(shop, monkeypatch, service, path):
    async def warnings():
        shop.said = ""
        await exec_command.warn_of_edits(shop.client, project_of(shop), "db", shop)
        return shop.said

    monkeypatch.setattr("cli.compose.execute.claim_import.fill", fill_with_nothing)
    (file := shop.folder / "conf" / "site").parent.mkdir()
    file.write_text("good")
    await shop.apply(service, "configs: {site: {file: conf/site}}")
    assert await warnings() == ""
    file.write_text("typo")
    assert f"db does not see your edits of {path} before" in await warnings()
    file.write_text("good")
    assert await warnings() == ""


async def test_a_dry_run_speaks_of_services_volumes_ports_and_sites(shop, capsys):
    async def typed(text, *line):
        (shop.folder / "compose.yaml").write_text(text)
        words = ["compose", "-f", str(shop.folder), "--kubeconfig", str(shop.kubeconfig), *line]
        assert await asyncio.to_thread(run, words) == 0
        return capsys.readouterr().out.splitlines()

    assert sorted(await typed(SHOP, "up", "--dry-run")) == [
        "db would be created",
        "ports of web would be 8000/tcp",
        "site shop.test would be created",
        "volume rows would be created",
        "web would be created",
    ]
    await typed(SHOP, "up", "-d")
    assert await typed(SHOP, "up", "--dry-run") == ["Nothing would change."]
    edited = SHOP.replace("web:1", "web:2")
    assert await typed(edited, "up", "--dry-run", "--no-backup") == ["web would be changed: image"]
    assert '    containers[web].image: "web:1" -> "web:2"' in await typed(edited, "--verbose", "up", "--dry-run")


@pytest.mark.parametrize(("error", "stays"), [(errors.unavailable("gone"), True), (errors.bad_request("no"), False)])
async def test_the_command_of_a_run_outlives_its_master(shop, monkeypatch, error, stays):
    await shop.apply("")
    converted = await Applier(shop.client, ApplyOptions(idle=["db"]), shop).apply(project_of(shop), ConvertOptions())
    monkeypatch.setattr(remote_command, "attach", AsyncMock(side_effect=error))
    asked = run_command.Run("db", entrypoint=["migrate"], name="migration", remove=True)
    with pytest.raises(UserError if stays else errors.StatusError, match="Its command goes on" if stays else "no"):
        await run_command.run_once(shop.client, converted, asked, remote_command.Streams(len, len), Mock())
    pod = await shop.client.find(("Pod", "migration"))
    assert (pod is not None and "deletionTimestamp" not in pod["metadata"]) == stays


async def test_wait_and_atomic_fail_while_a_cloud_withholds_the_load_balancer(shop):
    await shop.apply("ports: ['8000:80']")
    name, api = "db-published", shop.world.client
    claimed = {"metadata": {"finalizers": ["service.kubernetes.io/load-balancer-cleanup"]}}
    await api.patch(SERVICES, name, claimed, "shop")
    await api.patch(SERVICES, name, {"status": {"loadBalancer": {"ingress": None}}}, "shop", subresource="status")
    for atomic in (False, True):
        with pytest.raises(UserError, match="db-published has no load balancer after 2 s"):
            await shop.apply("ports: ['8000:80']", options=ApplyOptions(timeout=2, wait=True, atomic=atomic))
    await api.patch(SERVICES, name, {"metadata": {"finalizers": None}}, "shop")
    await shop.apply("ports: ['8000:80']", options=ApplyOptions(wait=True, timeout=20))
    assert "shop is up" in shop.said


async def test_the_history_names_a_command_and_not_the_variables_that_hide_it(shop):
    for words in ("a b", "c d"):
        (shop.folder / ".env").write_text(f"CMD={words}")
        await shop.apply("command: '${CMD}'")
    journal, _ = await read_journal(shop.client)
    assert journal.deploys[-1].changes[-1].endswith("db changed: containers[db].command")
