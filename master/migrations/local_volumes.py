"""Stored (0.2.0): it provisioned `hostPath` volumes, and early builds gave them no finalizer. Writes those volumes."""

from __future__ import annotations

from functools import partial

import msgspec

from kybern.api.helpers.volume_binding import StorageObject, host_path_of
from kybern.api.kinds.core.volumes import LOCAL_FINALIZER, PERSISTENT_VOLUMES, PROVISIONED_BY, PROVISIONER
from kybern.client.interface import Client
from master.migrations.writes import attempt_all


async def migrate(client: Client) -> None:
    """Make them `local` volumes, which backup tools do not skip, and whose nodes remove their directories."""
    volumes = (msgspec.json.decode(item, type=StorageObject) for item in (await client.list(PERSISTENT_VOLUMES)).items)
    own = (each for each in volumes if each.metadata.annotations.get(PROVISIONED_BY) == PROVISIONER)
    # A `local` volume must name its node, which a copy that somebody has made by hand may not do.
    old = (each for each in own if "hostPath" in each.spec and "nodeAffinity" in each.spec and not each.deleting)
    await attempt_all(partial(_convert, client, each) for each in old)


async def _convert(client: Client, volume: StorageObject) -> None:
    finalizers = list(dict.fromkeys((*volume.metadata.finalizers, LOCAL_FINALIZER)))
    # The write is conditional, because a restore may just have changed the path.
    metadata = {"uid": volume.uid, "resourceVersion": volume.metadata.resource_version, "finalizers": finalizers}
    spec = {"hostPath": None, "local": {"path": host_path_of(volume)}}
    await client.patch(PERSISTENT_VOLUMES, volume.name, {"metadata": metadata, "spec": spec})
