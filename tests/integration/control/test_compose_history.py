"""What typed commands print and enter in a project's journal, and how they share its lock."""

import asyncio
import json
import shutil
import subprocess

import pytest

from cli.compose.cluster.lock import Lock, LostLockError, read_journal
from cli.compose.cluster.objects import images_of
from cli.compose.verbs.up import ApplyOptions
from cli.main import run
from kybern.api import errors, resources
from kybern.api.records.compose import deploys
from kybern.errors import UserError
from tests.integration.control.compose_shop import open_shop

GIT = shutil.which("git") or "git"


@pytest.fixture
async def shop(tmp_path, monkeypatch):
    monkeypatch.setattr("cli.compose.execute.pods.STEADY_SECONDS", 0)
    async with open_shop(tmp_path, monkeypatch) as opened:
        opened.world.agents.start = opened.world.agents.stop = 0
        yield opened


@pytest.fixture
def typed(shop, capsys):
    async def type_line(line, version=0, code=0):
        web = {
            "image": f"web:{version}",
            "cgroup": "host",
            "environment": dict.fromkeys(["PASSWORD", "X"], f"hush{version}"),
        }
        if version:
            (shop.folder / "compose.yaml").write_text(json.dumps({"name": "shop", "services": {"web": web}}))
        words = ["compose", "-f", str(shop.folder), "--kubeconfig", str(shop.kubeconfig), *line.split()]
        assert await asyncio.to_thread(run, words) == code, capsys.readouterr()
        return capsys.readouterr()

    return type_line


def commit_in(folder):
    (folder / "git").symlink_to(GIT)
    git = [GIT, "-C", folder, "-c", "user.name=test", "-c", "user.email=test@example.org"]
    for line in ("init -q", "add compose.yaml", "commit -qm first"):
        subprocess.run([*git, *line.split()], check=True)
    return subprocess.check_output([*git, "rev-parse", "HEAD"], text=True)[:12]


async def test_deploys_are_listed_without_values_and_a_rollback_names_one(shop, typed):
    assert "cgroup" in (await typed("up --wait", 1)).err
    commit = commit_in(shop.folder)
    assert await typed("up -d", 2) == ("web: variables: PASSWORD changes, X changes\nweb changed\n", "")
    assert "cgroup" in (await typed("up -d --all-notes")).err
    await typed("up -d", 3)
    listed = (await typed("up --rollback --to 9", code=1)).out.splitlines()
    assert [(line[:6], line[-14:]) for line in listed] == [("--to 2", "web gets web:2"), ("--to 1", "web gets web:1")]
    await typed("up --rollback --to 1")
    assert images_of([shop.read(resources.DEPLOYMENTS, "web")]) == {"web": "web:1"}
    rows = (await typed("history")).out.splitlines()[1:]
    assert ["succeeded" in row for row in rows] == [True, False, False, False]
    assert f"{commit}-dirty" in rows[1]
    assert "web:1 -> web:2" in rows[1]
    assert "env[X]" in (await typed("history 2")).out
    assert "hush" not in str(shop.read(resources.CONFIG_MAPS, deploys.name_for("shop")))


async def test_the_choices_of_a_rollback_name_a_service_whose_mounted_code_differs(shop, typed):
    for code in ("print(1)", "print(2)"):
        (shop.folder / "app.py").write_text(code)
        await shop.apply("volumes: ['./app.py:/app.py:ro']")
    assert (await typed("-p shop up --rollback --to 9", code=1)).out.endswith(": db gets other code\n")


async def test_a_wait_that_hangs_does_not_hold_up_the_rollback(shop):
    await shop.apply("", "  web: {image: good}")
    shop.world.agents.waits["bad"] = {"reason": "CrashLoopBackOff"}
    hanging = asyncio.create_task(shop.apply("", "  web: {image: bad}", ApplyOptions(wait=True)))
    async with asyncio.timeout(100):
        while not getattr((await read_journal(shop.client))[0].holder, "gives_way", False):  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        await shop.roll_back()
        # The services are healthy now, but they are those of the rollback, so the waiting `up` must not report success.
        with pytest.raises(UserError, match="has taken shop over"):
            await hanging


async def test_a_holder_that_has_slept_stops_before_its_next_operation(shop, monkeypatch):
    await shop.apply("")
    monkeypatch.setattr(deploys, "LOCK_SECONDS", 0)
    first, second = Lock(shop.client, "up", print), Lock(shop.client, "down", print)
    await first.acquire()
    await second.acquire()
    with pytest.raises(LostLockError, match="`down` by"):
        await first.confirm()
    await first.release()
    await second.confirm()
    await second.release()


async def test_what_was_read_beside_a_lost_race_for_the_lock_is_read_again(shop, monkeypatch):
    await shop.apply("")
    ask, rivals, changes = shop.client.api.ask, [Lock(shop.client, "down", print)], []

    async def with_a_rival_first(method, *more):
        if method == "PATCH" and rivals:
            await (rival := rivals.pop()).acquire()
            changes.append("the rival's")
            await rival.release()
        return await ask(method, *more)

    async def read():
        return list(changes)

    monkeypatch.setattr(shop.client.api, "ask", with_a_rival_first)
    lock = Lock(shop.client, "up", print)
    assert await lock.acquire_and_read(read) == ["the rival's"]
    await lock.release()


async def test_the_lock_is_released_although_the_write_of_the_success_is_refused(shop, monkeypatch):
    await shop.apply("")
    ask, refusals = shop.client.api.ask, [errors.bad_request("not now")]

    async def refusing_the_first_release(method, path, query, body=None, *more):
        if refusals and method == "PATCH" and b'"lock":""' in body:
            raise refusals.pop()
        return await ask(method, path, query, body, *more)

    monkeypatch.setattr(shop.client.api, "ask", refusing_the_first_release)
    await shop.apply("command: new")
    assert not refusals
    assert (await read_journal(shop.client))[0].holder is None


async def test_no_right_is_needed_for_an_object_that_does_not_change(shop, monkeypatch):
    await shop.apply("ports: ['8080:80']")
    ask = shop.client.api.ask

    async def restricted(method, path, *more):
        if method != "GET" and (path.endswith("/namespaces/shop") or "/services/" in path):
            raise errors.from_document({"reason": "Forbidden", "message": "not yours"}, 403)
        return await ask(method, path, *more)

    monkeypatch.setattr(shop.client.api, "ask", restricted)
    await shop.apply("ports: ['8080:80'], command: new")
    with pytest.raises(UserError, match="not yours"):
        await shop.apply("ports: ['8081:80']")
