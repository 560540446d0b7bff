"""Namespaces and Compose projects of a test's own, in the shared cluster."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import yaml

from cli.compose.cluster.objects import ProjectClient
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.load.project import LoadOptions, load
from cli.compose.verbs.up import Applier, ApplyOptions
from kybern.api import resources
from kybern.client.kubeconfig import read_access
from kybern.client.objects import ObjectsClient
from kybern.document import Document
from tests.integration.control.compose_shop import Shop
from tests.integration.ui.cluster import Shown


@contextlib.asynccontextmanager
async def own_namespace(cluster: Shown, name: str) -> AsyncIterator[str]:
    """A namespace that is gone afterwards, so that no other test's page shows its objects."""
    world = cluster.world
    await world.client.create(resources.NAMESPACES, {"metadata": {"name": name}})
    try:
        await world.until(lambda: world.client.read(resources.SERVICE_ACCOUNTS, "default", name) is not None)
        yield name
    finally:
        await world.client.delete(resources.NAMESPACES, name)
        await world.until(lambda: world.client.read(resources.NAMESPACES, name, "") is None)


async def compose_up(cluster: Shown, folder: Path, project: str, **services: Document) -> None:
    """`kybern compose up -d` on a computer without Docker, into the namespace of the project's name."""
    file = folder / "compose.yaml"
    common = {"restart": "always", "stop_grace_period": "1s"}
    file.write_text(yaml.safe_dump({"services": {name: common | each for name, each in services.items()}}))
    kubeconfig = cluster.served.kubeconfig()
    with pytest.MonkeyPatch.context() as patches:
        patches.setenv("PATH", str(folder))
        async with ObjectsClient(read_access([kubeconfig])) as api:
            client = ProjectClient(api, project, project)
            applier = Applier(client, ApplyOptions(), Shop(cluster.world, client, folder, kubeconfig))
            await applier.apply(load(LoadOptions([file], name=project)), ConvertOptions())
