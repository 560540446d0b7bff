"""Today's import takes the export that each release wrote."""

from __future__ import annotations

from pathlib import Path

import pytest

from cli.data.moving.namespace_import import Importer, Options
from kybern.api import resources
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.batch import CRON_JOBS
from kybern.document import Document
from tests.integration.logs.site import make
from tests.integration.moving.other_cluster import OtherNodes, Said
from tests.integration.moving.rig import Site
from tests.integration.releases.catalog import Format, releases_with
from tests.integration.releases.stored import Stored

pytestmark = [pytest.mark.needs("namespaces"), pytest.mark.slow]


@pytest.mark.parametrize("release", releases_with(Format.EXPORTS))
async def test_a_released_export_arrives_with_its_objects_and_its_files(
    site: Site, out: Path, release: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    export = Stored(release, out).folder / "export"
    await make(site.world, resources.INGRESS_CLASSES, {"metadata": {"name": "kybern"}, "spec": {"controller": "a.b/c"}})
    (site.folder / "volumes").mkdir(exist_ok=True)
    OtherNodes(site.folder / "volumes").install(monkeypatch)
    async with site.api() as api:
        await Importer(api, export, Options(), Said()).run()

    def read(resource: resources.Resource, name: str) -> Document:
        return site.world.client.read(resource, name, "site") or {}

    assert (site.folder / "volumes/site-pages/index").read_text() == "welcome\n"
    assert read(resources.INGRESSES, "site.example")["spec"]["rules"][0]["host"] == "site.example"
    assert read(CRON_JOBS, "web-tidy")["spec"]["schedule"] == "0 3 1 1 *"
    # A later `compose up` removes only the fields that it owns, and a rollback needs the previous record.
    managers = read(STATEFUL_SETS, "web")["metadata"]["managedFields"]
    assert [entry["manager"] for entry in managers] == ["kybern-compose-site"]
    assert read(resources.SECRETS, "compose.site.previous")["data"]
