"""An import gives the target's default class only to the objects that had the source's."""

from typing import Any

import pytest

from cli.data.moving import namespace_export
from cli.data.moving.namespace_import import Importer, Options
from cli.data.moving.sources import Cluster
from kybern.api import resources
from kybern.api.helpers import default_classes
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.kinds.storage import STORAGE_CLASSES
from kybern.api.records.backups.volume_transfers import new_claim
from kybern.errors import UserError
from tests.integration.logs.site import make
from tests.integration.moving.other_cluster import Said


async def test_only_the_sources_default_class_becomes_the_targets(site, out):
    async def import_(**options):
        await Importer(api, out / "shop", Options("copy", **options), Said()).run()

    world, backend = site.world, {"service": {"name": "web", "port": {"number": 80}}}
    await site.namespace("shop")
    for name, value in (("usual", "true"), ("special", "false")):
        metadata = {"name": name, "annotations": {default_classes.INGRESS[0]: value, default_classes.STORAGE[0]: value}}
        await make(world, resources.INGRESS_CLASSES, {"metadata": metadata, "spec": {"controller": "a.b/c"}})
        await make(world, STORAGE_CLASSES, {"metadata": metadata, "provisioner": "a.b/c"})
        ingress = {"metadata": {"name": name}, "spec": {"ingressClassName": name, "defaultBackend": backend}}
        await make(world, resources.INGRESSES, ingress, "shop")
        claim = new_claim(name, "1Gi")
        await make(
            world, PERSISTENT_VOLUME_CLAIMS, claim | {"spec": claim["spec"] | {"storageClassName": name}}, "shop"
        )
    local = world.client.read(STORAGE_CLASSES, "local")
    metadata = {"name": "local", "annotations": local["metadata"]["annotations"]}
    await world.client.delete(STORAGE_CLASSES, "local")
    async with site.api() as api:
        await namespace_export.export(Cluster(api, "shop", "tar", Said()), out / "shop", Said(), skip=())
        await make(world, STORAGE_CLASSES, {"metadata": metadata, "provisioner": local["provisioner"]})
        for name in ("usual", "special"):
            await world.client.delete(resources.INGRESSES, name, "shop")
            await world.client.delete(resources.INGRESS_CLASSES, name)
            await world.client.delete(STORAGE_CLASSES, name)
        options: dict[str, Any] = {}
        for kind, new in (("storage", "local"), ("ingress", "kybern")):
            with pytest.raises(UserError, match="nothing was changed: the target has no class special") as refusal:
                await import_(**options)
            assert f"--{kind}-class special=CLASS; it has" in refusal.value.hint
            assert world.client.read(resources.NAMESPACES, "copy") is None
            options[f"{kind}_classes"] = {"special": new}
        await import_(**options)
    for name in ("usual", "special"):
        assert world.client.read(resources.INGRESSES, name, "copy")["spec"]["ingressClassName"] == "kybern"
        assert world.client.read(PERSISTENT_VOLUME_CLAIMS, name, "copy")["spec"]["storageClassName"] == "local"
