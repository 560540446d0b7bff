"""Containers start in the order of `depends_on`, and those of the newest release run when `up -d` returns."""

import pytest

from cli.compose import naming
from cli.compose.cluster import rollout
from cli.compose.convert.service.config_objects import content_object
from cli.compose.verbs import exec_command
from cli.compose.verbs.containers import containers, newest_containers
from cli.compose.verbs.up import ApplyOptions
from kybern.api.resources import DEPLOYMENTS
from kybern.errors import UserError
from tests.integration.control.compose_shop import open_shop

KINDS = {
    "Deployment": "restart: always, expose: [80]",
    "StatefulSet": "restart: always, volumes: [/data]",
    "DaemonSet": "restart: always, deploy: {mode: global}",
    "Job": "restart: 'no'",
}
NEVER = {"reason": "ErrImageNeverPull", "message": "no such image"}


@pytest.fixture
async def shop(tmp_path, monkeypatch):
    monkeypatch.setattr("cli.compose.execute.pods.STEADY_SECONDS", 0)
    async with open_shop(tmp_path, monkeypatch) as opened:
        yield opened


@pytest.mark.parametrize("kind", KINDS)
async def test_the_newest_release_runs_when_up_returns(shop, kind):
    for release in "12":
        await shop.apply(f"{KINDS[kind]}, command: ['{release}']")
        found = await newest_containers(shop.client, "db")
        assert [(each.state, each.spec["args"]) for each in found] == [("running", [release])]
    assert await shop.client.find((kind, "db"))


async def test_a_service_is_not_applied_before_its_dependency_has_started(shop):
    shop.world.agents.waits["a"] = NEVER
    with pytest.raises(UserError, match=r"db has not started.*stops before web"):
        await shop.apply("", "  web: {image: b, depends_on: [db]}", ApplyOptions(timeout=2))
    assert not shop.has(DEPLOYMENTS, "web")


async def test_exec_does_not_take_the_old_release_for_one_that_cannot_start(shop, monkeypatch):
    monkeypatch.setattr(exec_command, "_START_TIMEOUT", 0.1)
    await shop.apply("", "  web: {image: old, expose: [80], restart: always}")
    shop.world.agents.waits["new"] = NEVER
    with pytest.raises(UserError, match="web has not started"):
        await shop.apply("", "  web: {image: new, expose: [80], restart: always}", ApplyOptions(timeout=2))
    assert ("old", "running") in [(each.image, each.state) for each in await containers(shop.client)]
    with pytest.raises(UserError, match="web is not running"):
        await exec_command.chosen(shop.client, "web", 0)


async def test_a_long_wait_names_its_cause(shop, monkeypatch):
    monkeypatch.setattr(rollout, "_QUIET_WAIT", 0)
    shop.world.agents.waits["a"] = NEVER
    with pytest.raises(UserError, match="db has not started after 5 s"):
        await shop.apply("", options=ApplyOptions(timeout=5))
    (line,) = (each for each in shop.said.splitlines() if each.startswith("warning: waiting up to 5 s for db"))
    assert "image" in line


@pytest.mark.parametrize(
    ("service", "rest"),
    [
        ("secrets: [token]", "secrets: {token: {external: true}}"),
        ("secrets: [token]", "secrets: {token: {file: absent}}"),
        ("configs: [token]", "configs: {token: {external: true}}"),
        ("volumes: ['token:/data']", "volumes: {token: {external: true}}"),
        ("runtime: token", ""),
    ],
)
async def test_a_service_that_cannot_start_stops_the_deploy_before_any_change(shop, service, rest):
    await shop.apply("restart: always")
    before = shop.read(DEPLOYMENTS, "db")["spec"]
    with pytest.raises(UserError, match=r"(?s)nothing was changed.*In the way:\n[^\n]*token"):
        await shop.apply(f"restart: always, {service}", rest, ApplyOptions(timeout=2))
    assert shop.read(DEPLOYMENTS, "db")["spec"] == before


async def test_an_external_secret_that_exists_is_no_obstacle(shop):
    await shop.apply("restart: always")
    secret = content_object("Secret", "token", {"token": b"hush"})
    await shop.client.apply(secret, force=False, manager="kubectl")
    await shop.apply("restart: always, secrets: [token]", "secrets: {token: {external: true}}")
    assert "deployment/db changed" in shop.said


@pytest.mark.parametrize(
    ("web", "outcome"),
    [
        ("depends_on: [db]", "unchanged"),
        ("depends_on: {db: {restart: true}}", "restarted"),
        ("links: [db]", "restarted"),
        ("volumes_from: [db]", "recreated"),
    ],
)
async def test_a_service_follows_the_new_containers_of_a_dependency(shop, web, outcome):
    async def apply(db):
        await shop.apply(
            f"restart: always, {db}", f"  web: {{image: b, restart: always, {web}}}", ApplyOptions(wait=True)
        )
        (pod,) = (
            each
            for each in await shop.client.all("Pod", f"{naming.SERVICE}=web")
            if "deletionTimestamp" not in each["metadata"]
        )
        return pod["metadata"]["uid"], pod["status"]["containerStatuses"][0]["containerID"]

    shop.world.agents.start = shop.world.agents.stop = 0
    before = await apply("command: ['1']")
    assert await apply("command: ['1'], scale: 2") == before
    after = await apply("command: ['2']")
    assert (after[0] == before[0], after == before) == (outcome != "recreated", outcome == "unchanged")
    assert f"deployment/web {outcome}" in shop.said
