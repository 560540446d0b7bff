"""The first unchanged apply after an upgrade replaces no pod, and runs only the task that a service waits for.

Earlier releases' own code runs.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from cli.compose.cluster.rollout import pending
from cli.compose.cluster.state import read_state
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.load.project import LoadOptions, load
from cli.compose.verbs.up import Applier, ApplyOptions
from cli.util.compose_project import user_errors
from tests.integration.control.compose_shop import Shop, open_shop
from tests.integration.releases.clients import OLDER, UP, client_of, type_as

pytestmark = pytest.mark.slow

FILE = """
name: shop
services:
  db:
    image: postgres:15
    restart: always
    environment: {POSTGRES_PASSWORD: secret, PGDATA: /data/pg}
    env_file: db.env
    healthcheck: {test: 'pg_isready -U ${ROLE:-app}', interval: 5s}
    volumes: ["db:/data", "./db.conf:/etc/db.conf:ro"]
    networks: {back: {aliases: [database]}}
    shm_size: 128m
  seed:
    image: ends
    restart: "no"
    environment: {TABLE: '${TABLE:-rows}'}
    command: [psql, '-U${ROLE:-seed}', -c, "insert into rows values ('$$1')"]
    depends_on: [db]
    networks: [back]
  setup: {image: ends, depends_on: [db], networks: [back]}
  web:
    image: web
    user: "1000:1000"
    hostname: shop
    ports: ["8001:8080"]
    labels: {team: blue, tier: '${TIER:-gold}'}
    depends_on: {seed: {condition: service_completed_successfully}}
    networks: [back, front]
    secrets: [token]
    tmpfs: /tmp
    cap_drop: [ALL]
    mem_limit: 64m
    deploy: {replicas: 2}
  worker: {image: web, restart: unless-stopped, command: work, init: true, stop_grace_period: 1s, networks: [back]}
  proxy:
    image: nginx
    restart: always
    pull_policy: always
    volumes: ["./site:/site:ro"]
    extra_hosts: ["old:192.0.2.1"]
    networks: [front, outer]
  agent: {image: agent, restart: always, deploy: {mode: global}}
  exporter: {image: agent, restart: always, deploy: {mode: global}, volumes: ["state:/state"]}
  films: {image: films, restart: always, volumes: ["nas:/films"]}
networks: {back: , front: , outer: {name: proxies}}
volumes: {db: , state: , nas: {driver_opts: {type: cifs, device: //nas/films, o: guest}}}
secrets: {token: {file: token}}
"""
FILES = {"db.env": "LANG=C\n", "db.conf": "port=1\n", "token": "t", "site/index.html": "hello", "compose.yaml": FILE}


async def up(shop: Shop) -> None:
    shop.said = ""
    with user_errors():
        project = load(LoadOptions([shop.folder / "compose.yaml"]))
        await Applier(shop.client, ApplyOptions(timeout=40), shop).apply(project, ConvertOptions())


async def what_runs(shop: Shop) -> dict[str, object]:
    """By service, its workload's identity and the template of its pods."""
    workloads = await shop.client.labelled("Deployment", "StatefulSet", "DaemonSet", "Job")
    found = {each["metadata"]["name"]: (each["metadata"]["uid"], each["spec"]["template"]) for each in workloads}
    # Each `up` makes a new Job of this task, because `web` waits for it.
    return found | {"seed": found["seed"][1]["spec"]}


# 6c783d3c is no release. It has the rules from just before the project began to record them.
@pytest.mark.parametrize(
    ("commit", "verb"),
    [
        *((commit, OLDER) for commit in ("603144f2", "fe3da8da", "6c783d3c", "a597210c", "392f42b6", "1821643e")),
        *((commit, UP) for commit in ("392f42b6", "526db4c8", "1821643e")),
    ],
)
async def test_an_unchanged_project_stays_as_it_runs(
    commit: str, verb: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    release = client_of(commit, tmp_path)
    (tmp_path / "site").mkdir()
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    async with open_shop(tmp_path, monkeypatch) as shop:
        code, said = await type_as(release, shop, verb)
        assert code == 0, said
        while any(map(pending, await shop.client.labelled("Job"))):  # noqa: ASYNC110
            await asyncio.sleep(0.2)
        before = await what_runs(shop)
        assert len(before) == 9
        for _ in range(2):
            await up(shop)
            assert await what_runs(shop) == before, shop.said
            assert [line for line in shop.said.splitlines() if "started again" in line] == ["job/seed started again"]
            # An entry of its own would push the release's way back out of the history.
            assert (await read_state(shop.client)).history.previous.revision is None, shop.said

        (tmp_path / "db.env").write_text("LANG=de\n")
        await up(shop)
        after = await what_runs(shop)
        assert [service for service in before if after[service] != before[service]] == ["db"], shop.said
        # The first release reads no record.
        if commit != "603144f2":
            code, said = await type_as(release, shop, verb)
            assert (code, "upgrade kybern" in said) == (1, True), said
            assert await what_runs(shop) == after
