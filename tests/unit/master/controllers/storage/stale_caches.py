"""Informers that hear of no change, and provisioned volumes that are written past them."""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator, Callable

from kybern.api.kinds.core.volumes import LOCAL_FINALIZER, PROVISIONED_BY, PROVISIONER
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS as CLAIMS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES as VOLUMES
from kybern.api.wellknown import FINALIZER_PVC_PROTECTION, LABEL_HOSTNAME
from kybern.client.controller import Controller, ControllerContext
from kybern.client.informer import Informers
from kybern.document import Document
from kybern.key import Key
from tests.unit.master.cluster import NAMESPACE, World
from tests.unit.master.controllers.storage.claims import claim, volume

DISK = Key("", "disk")
CLAIM_REF = {"namespace": NAMESPACE, "name": "data", "uid": "claim-uid"}


@contextlib.asynccontextmanager
async def frozen(world: World, controller_type: Callable[[ControllerContext], Controller]) -> AsyncIterator[Controller]:
    """A controller whose caches hold what is stored now, and see no later change."""
    context = ControllerContext(world.client, Informers(world.client), world.cluster, world.clock, random.Random(1))
    controller = controller_type(context)
    informers = asyncio.create_task(context.informers.run())
    await asyncio.sleep(1)
    informers.cancel()
    await asyncio.gather(informers, return_exceptions=True)
    with contextlib.closing(controller):
        yield controller


def put_claim(world: World, **spec: str) -> None:
    document = claim("data", "1Gi", **spec)
    document["metadata"] |= {"uid": CLAIM_REF["uid"], "finalizers": [FINALIZER_PVC_PROTECTION]}
    world.client.put(CLAIMS, document)


def put_provisioned(world: World, state: str, *, host: str = "n1", finalizer: bool = True) -> None:
    document = volume("disk", "1Gi")
    term = {"matchExpressions": [{"key": LABEL_HOSTNAME, "operator": "In", "values": [host]}]}
    document["metadata"]["annotations"] = {PROVISIONED_BY: PROVISIONER}
    document["metadata"]["finalizers"] = [LOCAL_FINALIZER] if finalizer else []
    document["spec"] |= {
        "claimRef": CLAIM_REF,
        "persistentVolumeReclaimPolicy": "Delete",
        "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
    }
    world.client.put(VOLUMES, {**document, "status": {"phase": state}})


def stored(world: World) -> Document:
    document = world.client.read(VOLUMES, "disk")
    assert document is not None
    return document
