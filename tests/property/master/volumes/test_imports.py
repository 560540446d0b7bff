"""The import of a namespace fills its claims on the nodes, each only once."""

import asyncio
import hashlib
import json
from datetime import UTC, datetime
from unittest import mock

from cli.data.moving import discovery, folder
from cli.data.moving.namespace_import import Importer, Options
from cli.util.compose_project import TerminalOutput
from kybern.api import resources
from kybern.api.helpers.volume_binding import SAME_NODE_AS
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.records.backups.volume_transfers import new_claim
from tests.property.master.volumes import scenario
from tests.property.master.volumes.ledger import rows_in
from tests.property.master.volumes.mixtures import COMPOSE

ROWS = {"assets": "w901", "data": "w902"}


def write_export(path):
    (path / folder.VOLUMES).mkdir()
    index = folder.Index(id="0" * 16, namespace="blog", origin="backup 1", time=datetime.now(UTC), complete=True)
    for claim, row in ROWS.items():
        data, file = json.dumps({row: 0}).encode(), folder.volume_file(claim)
        (path / file).write_bytes(data)
        index.volumes[claim] = folder.Archive(file, len(data), hashlib.sha256(data).hexdigest())
    pod = {"containers": [], "volumes": [{"name": c, "persistentVolumeClaim": {"claimName": c}} for c in ROWS]}
    labels = {"app": "db"}
    spec = {
        "replicas": 0,
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod},
    }
    db = {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"}, "spec": spec}
    folder.write_manifests(
        path, [*(new_claim(claim, "1Gi", "local") for claim in (*ROWS, "unused")), db], len(ROWS) + 2
    )
    folder.write_index(path, index)


def test_claims_are_filled_once_and_their_newer_files_in_the_trash_are_named(tmp_path, monkeypatch):
    served = [resources.NAMESPACES, PERSISTENT_VOLUME_CLAIMS, STATEFUL_SETS]
    monkeypatch.setattr(discovery, "is_kybern", mock.AsyncMock(return_value=True))
    monkeypatch.setattr(discovery, "resources_of", mock.AsyncMock(return_value=served))
    write_export(tmp_path)

    async def script(rig, shop):
        async def run(**options):
            async def command(api):
                await Importer(api, tmp_path, Options(**options), TerminalOutput(all_notes=True)).run()

            return await shop.terminal.run("namespace import", command)

        assert (await run(node="n9")).says("has no node n9")
        assert (await run(node="n1")).says("imported 4 objects and 2 volumes into namespace blog")
        on_disk = {
            directory.name.split("_")[2]: rows_in(directory) for directory, _ in rig.machines["n1"].directories()
        }
        assert on_disk == {claim: {row} for claim, row in ROWS.items()}
        claims = {c["metadata"]["name"]: c["metadata"] for c in rig.client.stored(PERSISTENT_VOLUME_CLAIMS, "blog")}
        assert (set(claims), claims["data"]["annotations"][SAME_NODE_AS]) == ({*ROWS, "unused"}, "assets")

        rig.ledger.delete(claims["data"]["uid"])
        await rig.client.delete(PERSISTENT_VOLUME_CLAIMS, "data", "blog")
        await asyncio.sleep(10)
        again = await run()
        assert again.says("the newest data of claim data is in the trash")
        assert (again.has_succeeded, again.says("data: filled"), again.says("assets: filled")) == (True, True, False)

    scenario.play(0, script, COMPOSE)
