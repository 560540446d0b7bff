"""A site's routes follow their pods, so that at each moment of an update a route leads to a pod that listens."""

import json
from contextlib import asynccontextmanager

import pytest

from cli.compose.cluster.objects import ProjectClient
from cli.compose.convert.https.ingresses import routes_in
from cli.compose.verbs.up import Applier, ApplyOptions
from kybern.api.resources import DEPLOYMENTS, ENDPOINT_SLICES, INGRESSES, PODS
from kybern.errors import UserError
from tests.integration.control.compose_shop import open_shop
from tests.waiting import eventually_async

SITE = json.dumps({"https": "a.test"})
CURED = "deploy: {update_config: {order: start-first}}, healthcheck: {test: 'true'}, pre_stop: [{command: sleep 2}]"


def is_served(shop):
    """Whether the site has a ready pod, and each such pod declares the port on which it gets the requests."""
    (route,) = routes_in(shop.world.client.all(INGRESSES))
    answers = []
    for endpoint_slice in shop.world.client.all(ENDPOINT_SLICES):
        if endpoint_slice["metadata"]["labels"]["kubernetes.io/service-name"] != route.service:
            continue
        numbers = [port["port"] for port in endpoint_slice.get("ports", ()) if port["name"] == f"tcp-{route.port}"]
        for endpoint in endpoint_slice.get("endpoints") or ():
            if endpoint["conditions"]["serving"] and not endpoint["conditions"]["terminating"]:
                pod = shop.read(PODS, endpoint["targetRef"]["name"])
                declared = [port["containerPort"] for port in pod["spec"]["containers"][0].get("ports", ())]
                answers.append(any(number in declared for number in numbers))
    return bool(answers) and all(answers)


@asynccontextmanager
async def serving_shop(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as shop:
        await shop.apply(f"expose: [8080], x-kybern: {SITE}", name="web")
        await eventually_async(lambda: is_served(shop))
        yield shop


def note_outages(shop, monkeypatch):
    """Return a list that gets each object after whose apply the site is not served."""
    outages, apply = [], ProjectClient.apply

    async def checked(client, document, **options):
        result = await apply(client, document, **options)
        if not is_served(shop):
            outages.append(document["metadata"]["name"])
        return result

    monkeypatch.setattr(ProjectClient, "apply", checked)
    return outages


def backends(shop):
    return [(route.service, route.port) for route in routes_in(shop.world.client.all(INGRESSES))]


async def test_old_pods_serve_while_releases_on_other_ports_do_not_start(tmp_path, monkeypatch):
    async with serving_shop(tmp_path, monkeypatch) as shop:
        outages = note_outages(shop, monkeypatch)
        shop.world.agents.start = 3600
        for port in (3000, 4000):
            with pytest.raises(UserError, match="web has not started"):
                await shop.apply(f"expose: [{port}], x-kybern: {SITE}", options=ApplyOptions(timeout=2), name="web")
        assert backends(shop) == [("web", 4000)]
        assert outages == []
        assert "fail" not in shop.said


async def test_an_unchanged_up_after_a_new_port_changes_nothing(tmp_path, monkeypatch):
    async with serving_shop(tmp_path, monkeypatch) as shop:
        await shop.apply(f"expose: [3000], x-kybern: {SITE}", name="web")
        await shop.apply(f"expose: [3000], x-kybern: {SITE}", options=ApplyOptions(dry_run=True), name="web")
        assert "Nothing would change." in shop.said


async def test_a_host_passes_to_a_new_service_once_that_is_ready(tmp_path, monkeypatch):
    async with serving_shop(tmp_path, monkeypatch) as shop:
        front = f"  front: {{image: b, expose: [80], x-kybern: {SITE}}}"
        shop.world.agents.start = 3600
        with pytest.raises(UserError, match="stops before its site changes"):
            await shop.apply("expose: [8080]", front, ApplyOptions(timeout=0.5), name="web")
        assert backends(shop) == [("web", 8080)]
        assert is_served(shop)

        shop.world.agents.start = 0
        await shop.apply("expose: [8080]", front.replace("image: b", "image: c"), name="web")
        assert backends(shop) == [("front", 80)]


async def test_a_renamed_service_serves_until_its_successor_is_ready(tmp_path, monkeypatch):
    async with serving_shop(tmp_path, monkeypatch) as shop:
        outages = note_outages(shop, monkeypatch)
        await shop.apply(f"expose: [8080], x-kybern: {SITE}", options=ApplyOptions(prune=True), name="app")
        assert outages == []
        assert backends(shop) == [("app", 8080)]
        assert not shop.has(DEPLOYMENTS, "web")


async def test_a_service_that_must_end_before_its_successor_starts_gets_a_warning(tmp_path, monkeypatch):
    service = f"expose: [8080], network_mode: host, x-kybern: {SITE}"
    async with open_shop(tmp_path, monkeypatch) as shop:
        await shop.apply(service, name="web")
        await shop.apply(service, options=ApplyOptions(prune=True), name="app")
        assert "requests to a.test fail from when web stops until app has taken over" in shop.said


@pytest.mark.parametrize(
    ("before", "after", "warning"),
    [
        ("volumes: [/data]", "volumes: [/data]", "stops before its successor starts, so requests to a.test"),
        ("volumes: [/data]", f"volumes: [/data], {CURED}", "stops before its successor starts this once"),
        ("", "", "fail none if it has a `healthcheck` and `pre_stop: [{command: sleep 2}]`"),
        (CURED, CURED, ""),
    ],
    ids=["a volume", "the cure arrives", "no volume", "cured"],
)
async def test_an_update_behind_a_web_server_names_its_gap(tmp_path, monkeypatch, before, after, warning):
    front = f"  front: {{image: b, expose: [80], depends_on: [app], x-kybern: {SITE}}}"
    async with open_shop(tmp_path, monkeypatch) as shop:
        await shop.apply(f"expose: [8080], {before}", front, name="app")
        await shop.apply(f"expose: [8080], command: [newer], {after}", front, name="app")
        assert warning in shop.said
        assert ("requests to a.test" in shop.said) == bool(warning)


async def test_a_rollback_that_changes_nothing_says_so(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as shop:
        await shop.apply("expose: [5432]")
        await shop.apply("expose: [5432], command: [newer]")
        await shop.roll_back()
        assert "Nothing was changed" not in shop.said
        await Applier(shop.client, ApplyOptions(to=1), shop).roll_back()
        assert "Nothing was changed" in shop.said


async def test_a_new_password_does_not_wait_for_the_new_service(tmp_path, monkeypatch):
    async with serving_shop(tmp_path, monkeypatch) as shop:
        (tmp_path / "users").write_text("ada:secret")
        site = json.dumps({"https": {"host": "a.test", "password": "users"}})
        shop.world.agents.start = 3600
        front = f"  front: {{image: b, expose: [80], x-kybern: {site}}}\nsecrets: {{users: {{file: users}}}}"
        with pytest.raises(UserError, match="has not started"):
            await shop.apply("expose: [8080]", front, ApplyOptions(timeout=2), name="web")
        assert backends(shop) == [("front", 80)]
        assert "its new restrictions cannot wait" in shop.said


async def test_a_host_does_not_reach_the_old_pods_on_the_port_of_another_host(tmp_path, monkeypatch):
    def service(first):
        sites = [{"host": "a.test", "port": first}, {"host": "admin.test", "port": first + 1}]
        return f"x-kybern: {json.dumps({'https': sites})}"

    async with open_shop(tmp_path, monkeypatch) as shop:
        await shop.apply(service(8080), name="web")
        shop.world.agents.start = 3600
        with pytest.raises(UserError, match="stops before its site changes"):
            await shop.apply(service(8081), options=ApplyOptions(timeout=0.5), name="web")
        assert sorted(backends(shop)) == [("web", 8080), ("web", 8082)]
