"""`kybern compose ls` and `stats`."""

import asyncio
import json

from cli.main import run
from kybern.api.kinds.metrics import POD_METRICS
from kybern.client.objects import ObjectsClient
from tests.integration.control.compose_shop import open_shop


async def test_ls_and_stats_follow_a_project(tmp_path, monkeypatch, capsys):
    measured: list[object] = []
    documents = ObjectsClient.documents

    async def with_metrics(api, resource, *arguments, **options):
        return measured if resource is POD_METRICS else await documents(api, resource, *arguments, **options)

    async def typed(line, code=0):
        words = ["compose", "--kubeconfig", str(shop.kubeconfig), *line.split()]
        assert await asyncio.to_thread(run, words) == code, capsys.readouterr()
        return capsys.readouterr().out

    monkeypatch.setattr(ObjectsClient, "documents", with_metrics)
    async with open_shop(tmp_path, monkeypatch) as shop:
        assert await typed("ls --format json") == "[]\n"
        await shop.apply("mem_limit: 64m, volumes: ['db:/db']", "volumes: {db: }")
        await typed("-p shop start --wait")
        assert (await typed("ls")).split()[3:] == ["shop", "running(1)", "shop"]
        assert await typed("ls -q --filter name=blog") == await typed("-n other ls -q") == ""
        await typed("ls --filter status=up", 1)

        assert (await typed("-p shop stats --no-stream")).splitlines()[1].split()[:4] == ["db-0", "db", "--", "--"]
        used = {"name": "db", "usage": {"cpu": "1500000000n", "memory": "16384Ki"}}
        measured.append({"metadata": {"name": "db-0"}, "containers": [used]})
        row = json.loads(await typed("-p shop stats --no-stream --format json db"))
        assert row["CPUPerc"] == "150.00%"
        assert row["MemPerc"] == "25.00%"

        await typed("-p shop stop")
        assert await typed("ls -q") == ""
        assert "exited(1)" in await typed("ls --all")
