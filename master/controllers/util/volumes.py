"""Storage objects as the controllers read them. They use one view, so that they share one informer per kind."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.types import Pod
from kybern.key import Key


class Item(StorageObject):
    """A claim, a volume or a class; the parts stay JSON."""

    provisioner: str = ""
    volume_binding_mode: str = "Immediate"
    reclaim_policy: str = "Delete"
    parameters: dict[str, str] = {}
    mount_options: tuple[str, ...] = ()
    allowed_topologies: tuple[dict[str, Any], ...] = ()


def claims_of(pod: Pod) -> Iterator[Key]:
    """The claims that a pod has."""
    for volume in pod.spec.volumes:
        if volume.persistent_volume_claim is not None:
            yield Key(pod.namespace, volume.persistent_volume_claim.claim_name)
        elif volume.ephemeral is not None:
            yield Key(pod.namespace, f"{pod.name}-{volume.name}")
