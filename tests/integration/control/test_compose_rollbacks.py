"""Where a rollback lands, and what it leaves as it is."""

import asyncio
from dataclasses import replace
from unittest.mock import AsyncMock

import pytest

from cli.compose.cluster.objects import RESOURCES, containers_of
from cli.compose.cluster.rollout import RolloutError
from cli.compose.cluster.state import read_state
from cli.compose.convert.https.ingresses import routes_in
from cli.compose.execute.objects import Apply
from cli.compose.execute.pods import AwaitHealthy
from cli.compose.plan.changes import variables_of
from cli.compose.verbs.lifecycle import Lifecycle, Scope
from cli.compose.verbs.up import ApplyOptions
from kybern.errors import UserError
from tests.integration.control.compose_shop import open_shop


@pytest.fixture
async def shop(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as opened:
        opened.world.agents.start = opened.world.agents.stop = 0
        yield opened


async def releases(shop):
    """Each service's command, which stands for its release."""
    workloads = (await read_state(shop.client)).workloads
    return {each["name"]: each["args"][0] for workload in workloads for each in containers_of(workload)}


async def variables(shop):
    state = await read_state(shop.client)
    return variables_of(containers_of(state.owned["Deployment", "db"])[0], state.owned)


def replicas(shop, name):
    return shop.read(RESOURCES["Deployment"], name)["spec"]["replicas"]


async def test_a_rollback_prints_its_target_never_goes_forward_and_then_shows_the_list(shop):
    for release in ("one", "two", "three"):
        await shop.apply(f"restart: always, command: {release}")
    for options, release, is_changed in (
        ({}, "two", True),
        ({}, "two", False),
        ({"to": 1}, "one", True),
        ({}, "one", False),
    ):
        shop.said = ""
        await shop.roll_back(**options)
        assert await releases(shop) == {"db": release}
        assert f"Returning to deploy {2 if release == 'two' else 1} (up -d, " in shop.said
        assert ("--to 3 is deploy 3" in shop.said) != is_changed
    await shop.roll_back(to=3)
    await shop.roll_back()
    assert await releases(shop) == {"db": "two"}


async def test_only_the_pods_of_running_servers_return(shop):
    async def up(release, more, rest=""):
        others = (
            f"  {n}: {{image: b, restart: '{r}', command: {release}}}\n"
            for n, r in (("idle", "always"), ("task", "no"))
        )
        await shop.apply(f"restart: always, command: {release}, {more}", "".join(others) + rest)

    await up("one", "ports: ['8001:80'], x-kybern: {https: a.test}")
    await shop.complete("task")
    await up(
        "two", "ports: ['8002:80'], x-kybern: {https: b.test}", "  added: {image: c, restart: always, command: two}"
    )
    await shop.complete("task")
    await Lifecycle(shop.client, shop).scale({"db": 2})
    await Lifecycle(shop.client, shop).stop(Scope(["idle"]))
    before = await shop.client.labelled("Service", "Ingress", "NetworkPolicy", "Job")
    await shop.roll_back()
    assert await releases(shop) == {"db": "one", "idle": "two", "task": "two", "added": "two"}
    assert [replicas(shop, name) for name in ("db", "idle", "added")] == [2, 0, 1]
    after = await shop.client.labelled("Service", "Ingress", "NetworkPolicy", "Job")
    assert [each["spec"] for each in after] == [each["spec"] for each in before]
    for text in ("idle is stopped", "task is a task", "added is not rolled back"):
        assert text in shop.said
    await up("one", "ports: ['8001:80'], x-kybern: {https: a.test}")
    assert replicas(shop, "db") == 1


async def test_a_service_that_a_failed_deploy_never_reached_returns_to_what_it_ran(shop, monkeypatch):
    rest = "configs: {c: {content: %s}}"
    await shop.apply("command: one, configs: [c], environment: {MODE: one}", rest % "one")
    apply = Apply.run

    async def until_the_workload(operation, context):
        if operation.document["kind"] == "Deployment":
            raise UserError("cut off")
        await apply(operation, context)

    with monkeypatch.context() as patched, pytest.raises(UserError, match="cut off"):
        patched.setattr(Apply, "run", until_the_workload)
        await shop.apply("command: two, configs: [c], environment: {MODE: two}", rest % "two")
    await shop.apply("command: three, configs: [c], environment: {MODE: three}", rest % "three")
    await shop.roll_back()
    assert (await releases(shop), await variables(shop)) == ({"db": "one"}, {"MODE": "one"})
    assert list(shop.read(RESOURCES["ConfigMap"], "c")["data"].values()) == ["one"]


@pytest.mark.parametrize("is_atomic", [False, True])
async def test_changed_secrets_stay_unless_their_own_deploy_is_undone(shop, monkeypatch, is_atomic):
    def values(release):
        return {"MODE": release, "PASSWORD": release, "DB": f"pg://app:{release}@db/shop"}

    async def up(release, **options):
        (shop.folder / "key").write_text(release)
        service = f"restart: always, secrets: [key], environment: {values(release)}"
        await shop.apply(service, "secrets: {key: {file: key}}", ApplyOptions(**options))

    await up("one")
    if is_atomic:
        monkeypatch.setattr(AwaitHealthy, "run", AsyncMock(side_effect=[RolloutError("bad", None, ""), None]))
        with pytest.raises(UserError, match="bad"):
            await up("two", atomic=True)
    else:
        await up("two")
        await shop.roll_back()
        assert "it keeps the present DB and PASSWORD" in shop.said or "PASSWORD and DB" in shop.said
    assert await variables(shop) == values("one" if is_atomic else "two") | {"MODE": "one"}
    assert list(shop.read(RESOURCES["Secret"], "key")["data"].values()) == ["b25l" if is_atomic else "dHdv"]


async def test_a_rollback_of_nothing_but_a_password_replaces_no_pod(shop):
    for password in ("one", "two"):
        await shop.apply(f"restart: always, environment: {{MODE: live, PASSWORD: {password}}}")
    before = shop.read(RESOURCES["Deployment"], "db")["spec"]["template"]
    await shop.roll_back()
    assert shop.read(RESOURCES["Deployment"], "db")["spec"]["template"] == before
    await shop.apply("restart: always, environment: {MODE: live, PASSWORD: two}")
    assert "earlier Kybern" not in shop.said


async def test_atomic_stops_what_did_not_run_at_its_start(shop, monkeypatch):
    await shop.apply("restart: always, command: one")
    monkeypatch.setattr(AwaitHealthy, "run", AsyncMock(side_effect=[RolloutError("bad", None, ""), None]))
    with pytest.raises(UserError, match="bad"):
        rest = "  added: {image: a, restart: always, command: two}"
        await shop.apply("restart: always, command: two", rest, ApplyOptions(atomic=True))
    assert (await releases(shop))["db"] == "one"
    assert [replicas(shop, name) for name in ("db", "added")] == [1, 0]


async def test_a_scheduled_task_follows_its_service_unless_it_is_suspended(shop):
    def modes():
        jobs = (shop.read(RESOURCES["CronJob"], f"db-{name}")["spec"] for name in ("due", "off"))
        return [
            (each["jobTemplate"]["spec"]["template"]["spec"]["containers"][0]["workingDir"], bool(each.get("suspend")))
            for each in jobs
        ]

    tasks = ", ".join(f"{name}: {{at: '0 0 31 2 *', command: dump}}" for name in ("due", "off"))
    for release in ("one", "two"):
        await shop.apply(f"restart: always, working_dir: /{release}, x-kybern: {{schedule: {{{tasks}}}}}")
    await shop.client.api.patch(RESOURCES["CronJob"], "db-off", {"spec": {"suspend": True}}, "shop")
    await shop.roll_back()
    assert modes() == [("/one", False), ("/two", True)]


async def test_a_port_of_the_node_that_was_closed_stays_closed(shop):
    await shop.apply("command: one, ports: [{target: 80, published: '8001', mode: host}]")
    await shop.apply("command: two, expose: [80]")
    await shop.apply("command: three, network_mode: host")
    await shop.apply("command: four, expose: [80]")
    for number, release in ((1, "one"), (3, "three")):
        await shop.roll_back(to=number)
        assert await releases(shop) == {"db": release}
        pod = shop.read(RESOURCES["Deployment"], "db")["spec"]["template"]["spec"]
        assert "hostPort" not in str(pod)
        assert not pod.get("hostNetwork")


async def test_a_deploy_that_is_killed_between_its_two_records_has_no_entry(shop, monkeypatch):
    await shop.apply("command: one")
    await shop.apply("command: two")
    apply = type(shop.client).apply

    async def until_current(client, document, **options):
        if document["metadata"]["name"] == "compose.shop.current":
            raise asyncio.CancelledError
        return await apply(client, document, **options)

    with monkeypatch.context() as patched, pytest.raises(asyncio.CancelledError):
        patched.setattr(type(shop.client), "apply", until_current)
        await shop.apply("command: three")
    assert [each.number for each in (await read_state(shop.client)).history.entries] == [1, 2]


async def test_a_site_and_a_port_lead_to_where_the_earlier_release_listens(shop):
    for port in (8080, 3000):
        await shop.apply(
            f"command: on{port}, ports: ['8001:{port}'], x-kybern: {{https: {{host: a.test, port: {port}}}}}"
        )
    await shop.roll_back()
    assert [route.port for route in routes_in(await shop.client.labelled("Ingress"))] == [8080]
    (port,) = shop.read(RESOURCES["Service"], "db-published")["spec"]["ports"]
    (rule,) = shop.read(RESOURCES["NetworkPolicy"], "published-db")["spec"]["ingress"]
    assert (port["port"], port["targetPort"], [each["port"] for each in rule["ports"]]) == (8001, 8080, [8080])


async def test_a_database_whose_port_was_closed_keeps_its_pods(shop):
    await shop.apply("command: db, restart: always, ports: ['5432:5432']", "  web: {image: b, command: one}")
    await shop.apply("command: db, restart: always", "  web: {image: b, command: two}")
    before = shop.read(RESOURCES["Deployment"], "db")["spec"]
    await shop.roll_back()
    assert (await releases(shop))["web"] == "one"
    assert shop.read(RESOURCES["Deployment"], "db")["spec"]["template"] == before["template"]


async def test_a_release_does_not_return_without_a_service_that_it_depends_on(shop):
    await shop.apply("command: db", "  web: {image: b, command: one, depends_on: [db]}")
    rest = "  web: {image: b, command: two, depends_on: [store]}"
    await shop.apply("command: db", rest, ApplyOptions(renames={"db": "store"}), name="store")
    with pytest.raises(UserError, match="nothing was changed, because that deploy needs db"):
        await shop.roll_back()


async def test_a_run_after_down_does_not_take_the_variables_of_the_last_deploy(shop):
    for mode in ("one", "two"):
        await shop.apply(f"volumes: [/data], command: {mode}, environment: {{MODE: {mode}}}")
    await shop.delete(volumes=False)
    service = "volumes: [/data], command: three, environment: {MODE: three}"
    await shop.apply(service, options=ApplyOptions(services=["db"], idle=["db"]))
    await shop.apply(service)
    await shop.roll_back()
    state = await read_state(shop.client)
    assert variables_of(containers_of(state.workloads[0])[0], state.owned) == {"MODE": "two"}


async def test_a_rollback_in_a_copy_takes_no_port_or_folder_that_the_restore_has_withheld(shop):
    rest = "volumes: {nas: {driver_opts: {type: nfs, o: 'addr=192.0.2.1', device: ':/x'}}}"
    for release in ("one", "two"):
        ports = "ports: [{target: 80, published: '8001', mode: host}]"
        await shop.apply(f"restart: always, command: {release}, {ports}, volumes: ['nas:/{release}']", rest)
    await shop.world.client.create(RESOURCES["Namespace"], {"metadata": {"name": "copy"}})
    copy = replace(shop, client=replace(shop.client, namespace="copy"))
    for document in await shop.client.labelled("Secret", "Deployment", "StatefulSet"):
        for container in containers_of(document) if document["kind"] != "Secret" else ():
            del container["ports"][0]["hostPort"]
            container["volumeMounts"][0]["readOnly"] = True
        metadata = {key: document["metadata"][key] for key in ("name", "labels")}
        await copy.client.apply({**document, "metadata": metadata}, force=False)
    await copy.roll_back(force=True)
    (container,) = containers_of((await read_state(copy.client)).workloads[0])
    assert (container["args"], "hostPort" in container["ports"][0]) == (["one"], False)
    assert container["volumeMounts"][0]["readOnly"]


async def test_a_release_that_a_failed_deploy_never_started_is_not_returned_to(shop, monkeypatch):
    await shop.apply("volumes: [/data], command: one")
    await shop.delete(volumes=False)
    with monkeypatch.context() as patched, pytest.raises(UserError, match="cut off"):
        patched.setattr(Apply, "run", AsyncMock(side_effect=UserError("cut off")))
        await shop.apply("volumes: [/data], command: two")
    await shop.apply("volumes: [/data], command: three")
    await shop.roll_back()
    assert await releases(shop) == {"db": "one"}
