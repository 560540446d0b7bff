"""A kubeconfig announces its expiry, and an administrator's renews itself."""

import asyncio
import os
import ssl
from datetime import UTC, datetime, timedelta
from unittest.mock import AsyncMock, Mock

import aiohttp
import pytest

from cli.cluster.users import accounts, renewal, tokens
from cli.util import kubeconfig
from kybern import reasons
from kybern.api import resources
from kybern.client.kubeconfig import read_access
from kybern.client.memory_store import MemoryStore
from kybern.client.objects import ObjectsClient
from kybern.config.models import Cluster
from kybern.explain.control_plane import ControlPlane
from master.apiserver.local_client import LocalClient
from master.apiserver.server import ApiServer
from master.auth.users import APISERVER
from master.explain.fetch import fetch_and_explain
from master.health.monitor import HealthMonitor
from master.rest.server import RestServer
from tests.integration.apiserver.bootstrapping import bootstrap
from tests.integration.control.served import SIGNING_KEY
from tests.integration.rest.serving import Served, make_config

YEAR = timedelta(days=365)


class Users:
    """Users are added at `days` from today."""

    def __init__(self, server, served, monkeypatch):
        self.server, self.folder, self.access = server, served.folder, read_access([served.kubeconfig()])
        self.days = 0
        monkeypatch.setattr(server.clock, "now", lambda: datetime.now(UTC) + timedelta(days=self.days))

    async def add(self, name, role="cluster-admin", lifetime=YEAR):
        credential, _ = await accounts.add(ObjectsClient(self.access), name, role, (), lifetime)
        file = self.folder / name
        file.write_text("# Mine.\n" + tokens.kubeconfig_for(name, credential.token, "default", self.access))
        return file

    async def announced(self):
        await self.server.lookup.catch_up()
        findings = HealthMonitor(self.server, AsyncMock())._expiring_users()
        assert all(finding.reason == reasons.USER_EXPIRING for finding in findings)
        return [finding.next.command for finding in findings]

    async def warning(self, file):
        access = read_access([file])
        context = ssl.create_default_context(cadata=access.authority.decode())
        headers = {"Authorization": f"Bearer {access.token}"}
        async with (
            aiohttp.ClientSession() as session,
            session.get(f"{access.server}/api", headers=headers, ssl=context) as response,
        ):
            assert response.status == 200
            return response.headers.get("Warning", "")


@pytest.fixture
async def users(tmp_path, monkeypatch):
    store, config = MemoryStore(), make_config(tmp_path)
    async with ApiServer(store, cluster=Cluster(), signing_key=SIGNING_KEY) as server:
        await bootstrap(server)
        rest = RestServer(server.handlers, server.authenticator, config)
        await rest.start()
        yield Users(server, Served(rest, config, tmp_path), monkeypatch)
        await rest.stop(0)
    await store.close()


async def test_a_user_is_announced_from_a_month_before_the_expiry_to_a_month_after(users):
    file = await users.add("ci", "view")
    users.days = 334
    assert (await users.announced(), await users.warning(file)) == ([], "")
    users.days = 336
    assert await users.announced() == ["kybern user renew ci"]
    assert "this kubeconfig expires on" in await users.warning(file)
    users.days = 394
    assert await users.announced() == ["kybern user renew ci"]
    users.days = 396
    assert await users.announced() == []


async def test_a_renewal_ends_the_finding_but_the_old_kubeconfig_still_warns(users):
    file = await users.add("ci", "view")
    users.days = 350
    await accounts.issue(ObjectsClient(users.access), "ci", YEAR)
    assert await users.announced() == []
    assert await users.warning(file)


async def test_a_command_of_kybern_prints_the_warning_once(users, capsys):
    file = await users.add("ci", "view")
    users.days = 350
    api = ObjectsClient(kubeconfig.load_access(file, "", file.parent))
    for _ in range(2):
        await api.get("/api", {})
    (line,) = capsys.readouterr().err.splitlines()
    assert line.startswith("warning: this kubeconfig expires on")
    assert line.endswith("kybern user renew ci")


async def test_why_tells_what_status_tells_about_a_user(users):
    await users.add("ci", "view")
    users.days = 350
    await users.server.lookup.catch_up()
    monitor = HealthMonitor(users.server, AsyncMock(return_value=ControlPlane({}, {})))
    client, subject = LocalClient(users.server.handlers, APISERVER), (resources.SERVICE_ACCOUNTS, "kybern-users", "ci")
    plain = await fetch_and_explain(client, Mock(), users.server.registry, *subject, users.server.clock.now())
    finding = (await monitor.completed(plain, APISERVER)).finding
    assert finding is not None
    assert finding.reason == reasons.USER_EXPIRING


async def test_a_guest_for_a_week_is_not_announced(users):
    file = await users.add("guest", "view", timedelta(days=7))
    assert (await users.announced(), await users.warning(file)) == ([], "")


@pytest.mark.parametrize(
    ("age", "role", "on_terminal", "is_renewed"),
    [
        (250, "cluster-admin", True, True),
        (240, "cluster-admin", True, False),
        (250, "cluster-admin", False, False),
        (250, "view", True, False),
    ],
)
async def test_a_command_on_an_administrators_terminal_renews(users, monkeypatch, age, role, on_terminal, is_renewed):
    users.days = -age
    file = await users.add("ada", role)
    users.days, before, old = 0, file.read_text(), read_access([file]).token
    link = file.with_name("config")
    link.symlink_to(file)
    monkeypatch.delenv("CI", raising=False)
    terminal = Mock(isatty=lambda: on_terminal)
    monkeypatch.setattr(kubeconfig, "sys", Mock(stdin=terminal, stderr=terminal))
    await asyncio.to_thread(kubeconfig.load_access, link, "", file.parent)
    new = read_access([link]).token
    assert (new != old, link.is_symlink(), file.read_text()) == (is_renewed, True, before.replace(old, new))
    users.days = 100
    assert bool(await users.warning(file)) == (not is_renewed)


@pytest.mark.needs("root")
async def test_a_renewal_under_sudo_keeps_the_owner_and_group_of_the_kubeconfig(users):
    file = await users.add("ada")
    os.chown(file, 70, 71)
    access = read_access([file])
    users.days = 250
    await renewal.renew(ObjectsClient(access), access.token, [file])
    assert read_access([file]).token != access.token
    assert file.stat().st_uid == 70
    assert file.stat().st_gid == 71


async def test_a_kubeconfig_that_cannot_be_written_stays_announced(users, monkeypatch):
    file = await users.add("ada")
    users.days, access = 350, read_access([file])
    monkeypatch.setattr("kybern.atomic_file.replacing", Mock(side_effect=PermissionError))
    with pytest.raises(PermissionError):
        await renewal.renew(ObjectsClient(access), access.token, [file])
    assert await users.announced() == ["kybern user renew ada"]


async def test_a_kubeconfig_that_is_read_again_during_the_work_is_not_renewed_there(users, monkeypatch):
    users.days = -250
    file = await users.add("ada")
    users.days, before = 0, file.read_text()
    monkeypatch.delenv("CI", raising=False)
    monkeypatch.setattr(kubeconfig, "sys", Mock())
    assert kubeconfig.load_access(file, "", file.parent).token in before
    assert file.read_text() == before


async def test_a_renewal_never_shortens_the_life_of_a_kubeconfig(users):
    file = await users.add("ada")
    users.server.settings.set(Cluster(max_token_ttl=86_400))
    users.days, access, before = 250, read_access([file]), file.read_text()
    assert await renewal.renew(ObjectsClient(access), access.token, [file]) is None
    assert file.read_text() == before
