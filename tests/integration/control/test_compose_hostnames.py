"""A service that moves in from Docker keeps the host name under which it has written its data."""

from dataclasses import replace

import pytest
from msgspec import structs

from cli.compose.cluster.state import read_state, record_object
from cli.compose.convert.storage import local_docker
from cli.compose.observe import docker_hostnames
from cli.compose.verbs.up import ApplyOptions
from kybern.api.kinds.apps import STATEFUL_SETS
from tests.integration.control.compose_shop import open_shop

UP = ApplyOptions()
DATA = "volumes: [/data]"
HOSTNAME = "3f2a9c01b7de"


def docker_has_the_service(monkeypatch):
    labels = {"com.docker.compose.project": "shop", "com.docker.compose.service": "db"}
    container = local_docker.Container("/shop-db-1", False, labels, [], hostname=HOSTNAME)
    monkeypatch.setattr(docker_hostnames, "has_docker", lambda: True)
    monkeypatch.setattr(local_docker, "containers", lambda: [container])


def hostname(shop, name="db"):
    return shop.read(STATEFUL_SETS, name)["spec"]["template"]["spec"].get("hostnameOverride")


async def test_the_name_outlives_docker_down_and_a_rename_until_the_file_gives_one(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as shop:
        docker_has_the_service(monkeypatch)
        await shop.apply(DATA, "", UP)
        assert hostname(shop) == HOSTNAME
        monkeypatch.setattr(local_docker, "containers", list)
        await shop.delete(volumes=False)
        await shop.apply(DATA, "", replace(UP, renames={"db": "queue"}), name="queue")
        assert hostname(shop, "queue") == HOSTNAME
        await shop.apply(f"{DATA}, hostname: mine", "", UP, name="queue")
        assert hostname(shop, "queue") == "mine"


async def test_a_service_that_has_run_in_the_cluster_keeps_the_name_of_its_pod(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as shop:
        await shop.apply(DATA, "", UP)
        await shop.delete(volumes=False)
        docker_has_the_service(monkeypatch)
        await shop.apply("volumes: [/data, /more]", "", UP)
        assert hostname(shop) is None


@pytest.mark.parametrize("event", ["older client's down", "down -v"])
async def test_the_name_lasts_as_long_as_the_data(tmp_path, monkeypatch, event):
    mount, external = "volumes: ['data:/data']", "volumes: {data: {external: true}}"
    async with open_shop(tmp_path, monkeypatch) as shop:
        docker_has_the_service(monkeypatch)
        await shop.apply(mount, "volumes: {data: }")
        monkeypatch.setattr(local_docker, "containers", list)
        volumes = external if event == "down -v" else "volumes: {data: }"
        await shop.apply(mount, volumes)
        await shop.delete(volumes=event == "down -v")
        if event == "older client's down":
            record = structs.replace((await read_state(shop.client)).record, hostnames={})
            await shop.client.apply(record_object("shop", record), force=True)
        await shop.apply(f"{mount}, environment: [A=b]", volumes)
        assert hostname(shop) == HOSTNAME
