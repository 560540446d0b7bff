"""The finding about a Compose command that was cut off."""

import asyncio
from datetime import timedelta

import pytest

from kybern.api.records.compose.deploys import Command, Deploy, Holder, Journal, Result, name_for
from kybern.api.resources import CONFIG_MAPS, SERVICES
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from kybern.struct import replace
from tests.integration.control.findings import TENANT, checked, editor
from tests.unit.master.cluster import NAMESPACE
from tests.virtual_time import virtual

UP = Command("up", ("-d",), has_file=True, is_whole=True)


def config_map(data, project="shop"):
    return {"metadata": {"name": name_for(project), "labels": {LABEL_COMPOSE_PROJECT: project}}, "data": data}


@pytest.mark.parametrize("hours_ahead", [-1, 1])
@virtual
async def test_a_deploy_is_cut_off_when_its_renewals_end_whatever_the_laptops_clock_says(hours_ahead):
    async with checked() as cluster:
        client = await editor(cluster, NAMESPACE)
        await client.create(CONFIG_MAPS, config_map({}), NAMESPACE)
        for _ in range(15):
            now = cluster.world.clock.now() + timedelta(hours=hours_ahead)
            deploy = Deploy(1, now, "anna", UP, Result.RUNNING)
            journal = Journal(Holder("1", "anna", "laptop", "up", now), (deploy,))
            await client.patch(CONFIG_MAPS, name_for("shop"), config_map(journal.data), NAMESPACE)
            assert await cluster.watch(4) == {()}
        await asyncio.sleep(45)
        (finding,) = (await cluster.monitor.report(TENANT)).findings
        assert finding.reason == "DeployCutOff"
        assert finding.next.command == f"kybern compose -p shop -n {NAMESPACE} -f . up -d"

        journal = journal.abandoned().with_deploy(replace(deploy, number=2, result=Result.APPLIED))
        await client.patch(CONFIG_MAPS, name_for("shop"), config_map(journal.data), NAMESPACE)
        assert await cluster.watch(4) == {()}


@virtual
async def test_a_forged_journal_stays_text_and_a_damaged_one_hides_nothing():
    async with checked() as cluster:
        for project, arguments in {"a": ("$(id)", "\x1b[2J"), "b": ("web",) * 9000}.items():
            deploy = Deploy(1, cluster.world.clock.now(), "\x1b[2J" * 9000, Command("stop", arguments), Result.CUT_OFF)
            await cluster.client.create(CONFIG_MAPS, config_map(Journal(None, (deploy,)).data, project), NAMESPACE)
        await cluster.client.create(CONFIG_MAPS, config_map({"lock": "7", "deploys": "[" * 9000}), NAMESPACE)
        await asyncio.sleep(4)
        quoted, long = await cluster.monitor.findings()
        assert quoted.next.command.endswith(" stop '$(id)' NAME")
        assert quoted.cause.isprintable()
        assert len(quoted.cause) < 300
        assert not long.next.command
        assert not (await cluster.monitor.report(TENANT)).findings


@pytest.mark.parametrize("words", [(), ("-n", "victim"), ("-nvictim",), ("--namespace=victim",), ("--context=other",)])
@virtual
async def test_the_named_command_stays_in_its_namespace_and_says_that_it_deletes(words):
    async with checked() as cluster:
        deploy = Deploy(1, cluster.world.clock.now(), "anna", Command("down", ("--volumes", *words)), Result.CUT_OFF)
        await cluster.client.create(CONFIG_MAPS, config_map(Journal(None, (deploy,)).data), NAMESPACE)
        await asyncio.sleep(4)
        (finding,) = await cluster.monitor.findings()
        assert (bool(finding.next.command), "loses data" in finding.next.text) == (not words, not words)


@pytest.mark.parametrize("option", ["--copy-from=other", "--rename-from=other"])
@virtual
async def test_the_named_command_says_that_it_hands_over_another_projects_data(option):
    async with checked() as cluster:
        deploy = Deploy(1, cluster.world.clock.now(), "anna", Command("up", ("-d", option)), Result.CUT_OFF)
        await cluster.client.create(CONFIG_MAPS, config_map(Journal(None, (deploy,)).data), NAMESPACE)
        await asyncio.sleep(4)
        (finding,) = await cluster.monitor.findings()
        assert (option in finding.next.command, "typed it yourself" in finding.next.text) == (True, True)


@virtual
async def test_a_service_may_lack_its_pods_only_while_a_deploy_is_at_work():
    async with checked() as cluster:
        spec = {"selector": {"app": "later"}, "ports": [{"port": 80}]}
        await cluster.client.create(SERVICES, {"metadata": {"name": "web"}, "spec": spec}, NAMESPACE)
        await cluster.client.create(CONFIG_MAPS, config_map({}), NAMESPACE)
        for _ in range(15):
            now = cluster.world.clock.now()
            journal = Journal(Holder("1", "anna", "laptop", "up", now), (Deploy(1, now, "anna", UP, Result.RUNNING),))
            await cluster.client.patch(CONFIG_MAPS, name_for("shop"), config_map(journal.data), NAMESPACE)
            assert await cluster.watch(4) == {()}
        await asyncio.sleep(45)
        assert "SelectorMatchesNone service/web" in await cluster.found()
