"""`run` changes nothing for a running service, and `up SERVICE` changes nothing for the others."""

import base64
import json
from typing import Any

import pytest

from cli.compose.cluster.objects import references
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.load.project import LoadOptions, load
from cli.compose.ownership import role_of
from cli.compose.verbs import exit_code, run_command
from cli.compose.verbs.up import Applier, ApplyOptions
from kybern.api.kinds.batch import JOBS
from kybern.api.resources import DEPLOYMENTS, SECRETS
from kybern.errors import UserError
from tests.integration.control.compose_shop import open_shop

RUN_WEB: dict[str, Any] = {"services": ["web"], "idle": ["web"]}
RUN_TOOL: dict[str, Any] = {"services": ["tool"], "idle": ["tool"]}
UP_DB: dict[str, Any] = {"services": ["db"]}


@pytest.fixture
async def shop(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as opened:
        yield opened


def project_of(shop, edition, active=(), **web_keys):
    """Load the project in one of two editions, which differ in web's secrets, ports, site and task."""
    (shop.folder / "users").write_text(f"ada:password-{edition}")
    site = {"host": "shop.test", "port": 8000 + edition, "password": "users", "maintenance": edition == 1}
    tasks = {f"task-{edition}": {"at": "0 3 * * *", "command": "true"}}
    web = {
        "image": "web",
        "environment": {"DATABASE_PASSWORD": f"password-{edition}"},
        "secrets": ["token"],
        "ports": [f"{2200 + edition}:22"],
        "x-kybern": {"https": site, "schedule": tasks},
        **web_keys,
    }
    tool = {"image": "tool", "secrets": ["token"], "depends_on": ["web"], "profiles": ["tools"]}
    secrets = {"token": {"file": "token"}, "users": {"file": "users"}}
    (shop.folder / "token").write_text(f"token-{edition}")
    file = shop.folder / "compose.yaml"
    file.write_text(json.dumps({"services": {"db": {"image": "db"}, "web": web, "tool": tool}, "secrets": secrets}))
    return load(LoadOptions([file], name="shop", profiles=active))


async def apply(shop, project, **options):
    shop.said = ""
    return await Applier(shop.client, ApplyOptions(**options), shop).apply(project, ConvertOptions())


async def contents(shop):
    """Return the contents of the project's objects by name, without records, copies, and the service `tool`."""
    return {
        name: (
            each.get("spec"),
            each.get("data"),
            each["metadata"].get("annotations") if name[0] == "Ingress" else None,
        )
        for name, each in (await shop.client.owned()).items()
        if not role_of(each) and not name[1].startswith("tool")
    }


@pytest.mark.parametrize("command", [RUN_WEB, RUN_TOOL, UP_DB, {**UP_DB, "prune": True}], ids=str)
async def test_a_command_leaves_all_objects_of_another_running_service_alone(shop, command):
    await apply(shop, project_of(shop, 1))
    before = await contents(shop)

    await apply(shop, project_of(shop, 2, ["tools"]), **command)

    assert await contents(shop) == before
    assert "its site stays as it is, although the file differs; `kybern compose up -d web`" in shop.said


@pytest.mark.parametrize("site", ["host: tool.test", "host: shop.test, path: /api"])
async def test_the_site_of_a_service_that_has_never_run_leaves_a_running_site_alone(shop, site):
    web = "x-kybern: {https: {host: shop.test, port: 80, password: users}}"
    tool = f"  tool: {{image: a, x-kybern: {{https: {{{site}, port: 80, password: users}}}}}}\n"
    secrets = "secrets: {users: {file: users}}"
    (shop.folder / "users").write_text("ada:first-password")
    await shop.apply(web, secrets, name="web")
    before = await contents(shop)

    (shop.folder / "users").write_text("eve:second-password")
    await shop.apply(web, tool + secrets, ApplyOptions(**RUN_TOOL), "web")

    assert await contents(shop) == before


@pytest.mark.parametrize("rest", ["", "networks: {default: {name: shared}}"])
async def test_a_run_leaves_the_policy_of_a_network_alone(shop, rest):
    silent = "networks: {default: {driver_opts: {com.docker.network.bridge.enable_icc: '0'}}}"
    await shop.apply("ports: ['127.0.0.1:8080:80']", silent, name="web")
    before = await contents(shop)

    await shop.apply("expose: [80]", rest, ApplyOptions(prune=True, **RUN_WEB), "web")

    assert await contents(shop) == before


async def test_a_run_does_not_claim_to_open_what_it_leaves_alone(shop):
    await shop.apply("environment: {PASSWORD: a}", name="web")

    port = "ports: [{target: 80, published: 8080, mode: host}]"
    await shop.apply(f"environment: {{PASSWORD: b}}, {port}", "", ApplyOptions(**RUN_WEB), "web")

    assert "open to" not in shop.said


def password_of(shop, workload):
    variables = workload["spec"]["template"]["spec"]["containers"][0]["env"]
    (source,) = (each["valueFrom"]["secretKeyRef"] for each in variables if each["name"] == "DATABASE_PASSWORD")
    return base64.b64decode(shop.read(SECRETS, source["name"])["data"][source["key"]])


async def test_the_command_of_a_run_gets_its_own_secrets_until_the_next_up(shop):
    await apply(shop, project_of(shop, 1))

    converted = await apply(shop, project_of(shop, 2), **RUN_WEB)

    names = {name for kind, name in references(run_command.workload_of(converted, "web")) if kind == "Secret"}
    values = {base64.b64decode(value) for name in names for value in shop.read(SECRETS, name)["data"].values()}
    assert values >= {b"password-2", b"token-2"}
    assert password_of(shop, run_command.workload_of(converted, "web")) == b"password-2"

    await apply(shop, project_of(shop, 1))

    assert not any(shop.has(SECRETS, name) for name in names)


async def test_a_run_says_that_it_leaves_a_changed_dependency_running(shop):
    await apply(shop, project_of(shop, 1))

    await apply(shop, project_of(shop, 2, ["tools"]), **RUN_TOOL)

    assert "it keeps running as it is, although the file differs; `kybern compose up -d web`" in shop.said


async def test_a_run_starts_a_stopped_dependency_as_the_file_has_it(shop):
    await apply(shop, project_of(shop, 1))
    await shop.client.api.patch(DEPLOYMENTS, "web", {"spec": {"replicas": 0}}, "shop")

    await apply(shop, project_of(shop, 2, ["tools"]), **RUN_TOOL)

    assert shop.read(DEPLOYMENTS, "web")["spec"]["replicas"] == 1
    assert password_of(shop, shop.read(DEPLOYMENTS, "web")) == b"password-2"


async def test_an_up_without_the_profile_leaves_the_site_of_its_running_service(shop):
    await apply(shop, project_of(shop, 1, ["site"], profiles=["site"]))
    before = await contents(shop)

    await apply(shop, project_of(shop, 1, profiles=["site"]), prune=True)

    assert await contents(shop) == before


@pytest.mark.parametrize("keys", ["", "restart: always", "expose: [80], deploy: {restart_policy: {condition: any}}"])
async def test_the_service_whose_exit_code_is_awaited_runs_once_for_each_command(shop, keys):
    await shop.apply(keys, name="tests")
    project = exit_code.make_job(load(LoadOptions([shop.folder / "compose.yaml"], name="shop")), "tests")

    await apply(shop, project, rerun=["tests"])

    job = shop.read(JOBS, "tests")
    assert job["spec"]["backoffLimit"] == 0
    assert job["spec"]["template"]["spec"]["restartPolicy"] == "Never"
    assert not shop.has(DEPLOYMENTS, "tests")

    await shop.complete("tests")
    await apply(shop, project, rerun=["tests"])

    assert shop.read(JOBS, "tests")["metadata"]["uid"] != job["metadata"]["uid"]


@pytest.mark.parametrize(("service_ports", "ways_in"), [(False, set()), (True, {"shop.test", "web-published"})])
async def test_run_publishes_a_service_that_is_down_only_on_request(shop, service_ports, ways_in):
    await apply(shop, project_of(shop, 2), **RUN_WEB, publishes_idle=service_ports)
    assert {name for _, name in await contents(shop)} & {"shop.test", "web-published"} == ways_in


async def test_up_of_one_service_does_not_cut_the_others_off_from_it(shop):
    await shop.apply("expose: [5432]", "  web: {image: b}")
    with pytest.raises(UserError, match="cut web off from the services"):
        await shop.apply("networks: [default, x]", "  web: {image: b}\nnetworks: {x: }", ApplyOptions(**UP_DB))
