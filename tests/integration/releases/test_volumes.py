"""Today's agents and controllers run pods on the local and replicated volumes of each release."""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path

from kybern.api import resources
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, VOLUME_IDENTITY
from kybern.document import Document
from node.volumes import identity
from node.volumes.replicated.protocol import Disk
from tests.integration.releases.catalog import Format
from tests.integration.releases.stored import Stored, each_release_with
from tests.property.node.replication.kernel import Side
from tests.unit.node.agent.bench import Bench, scenario
from tests.unit.node.volumes.local_volumes import refusal, runs, start, use
from tests.unit.node.volumes.replicated_site import Site
from tests.virtual_time import virtual


def local_volume(stored: Stored) -> tuple[Document, Document, Path]:
    """The claim, its volume and the volume's directory. The volume's path is changed to the unpacked directory."""
    claim = stored.document("persistentvolumeclaims/default/data")
    volume = stored.document(f"persistentvolumes/{claim['spec']['volumeName']}")
    source = volume["spec"].get("local") or volume["spec"]["hostPath"]
    directory = stored.folder / "volumes" / Path(source["path"]).name
    source["path"] = str(directory)
    return claim, volume, directory


async def start_pod(node: Bench, claim: Document, volume: Document) -> None:
    node.client.put(PERSISTENT_VOLUME_CLAIMS, claim)
    node.client.put(PERSISTENT_VOLUMES, volume)
    await start(node)
    use(node, "reader")


@each_release_with(Format.LOCAL_VOLUMES)
def test_a_pod_starts_on_a_local_volume_with_its_files(stored):
    claim, volume, directory = local_volume(stored)

    async def steps(node: Bench) -> None:
        await start_pod(node, claim, volume)
        await runs(node, "reader")
        (current,) = node.client.all(PERSISTENT_VOLUMES)
        assert current["metadata"]["annotations"].items() >= volume["metadata"]["annotations"].items()
        assert current["metadata"]["annotations"][VOLUME_IDENTITY] == identity.read(directory).identity

    scenario(stored.folder / "node", steps)
    assert (directory / "latest").read_text() == "three apples\n"


@each_release_with(Format.VOLUME_IDENTITIES)
def test_no_pod_starts_on_an_empty_directory_in_a_volumes_place(stored):
    claim, volume, directory = local_volume(stored)
    shutil.rmtree(directory)
    directory.mkdir()

    async def steps(node: Bench) -> None:
        await start_pod(node, claim, volume)
        assert "is not the directory that held its data" in await refusal(node, "reader")

    scenario(stored.folder / "node", steps)


@each_release_with(Format.VOLUME_IDENTITIES)
def test_the_extended_attribute_alone_gives_a_volumes_identity(stored, monkeypatch):
    _, volume, directory = local_volume(stored)
    identity.marker_of(directory).unlink()
    # Only root could put a trusted attribute back on the directory.
    attributes = json.loads((stored.folder / "attributes.json").read_text())
    monkeypatch.setattr(os, "getxattr", lambda path, name: attributes[path.name][name].encode())
    assert identity.read(directory).identity == volume["metadata"]["annotations"][VOLUME_IDENTITY]


@each_release_with(Format.REPLICATION)
@virtual
async def test_a_replicated_volume_starts_from_its_copies_and_none_is_made_anew(stored):
    saved = json.loads((stored.folder / "replication.json").read_text())
    site = Site(nodes=2)
    for resource in (resources.NODES, PERSISTENT_VOLUMES, PERSISTENT_VOLUME_CLAIMS):
        for document in saved["objects"][resource.plural]:
            site.client.put(resource, document)
    for name, disk in saved["machines"].items():
        machine = site.machines[name]
        machine.files, machine.sizes = dict(disk["files"]), dict(disk["sizes"])
        machine.sides = {str(Path(path).parent): Side(stored=Disk.UP_TO_DATE) for path in disk["sizes"]}
    primary = site.record.primary
    async with site.working():
        assert site.runs_on(primary)
        assert not site.findings()
    for name, machine in site.machines.items():
        assert machine.sizes == saved["machines"][name]["sizes"]
        assert not [command for command in machine.commands if "create-md" in command or "mkfs" in command]
