"""Which devices a container has, and what they add to it. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, replace
from pathlib import Path

import msgspec

from kybern.api import quantity
from kybern.api.types import Container as ContainerSpec
from kybern.api.types import Pod
from kybern.struct import Frozen
from node.agent.state.model import is_sidecar
from node.runtime.interface import Container, ContainerConfig, Device, Mount

# On a container: its device ids by resource, as JSON. They are known even if the checkpoint is lost.
DEVICES_LABEL = "kybern.io/devices"


class ContainerEdits(Frozen):
    """A plugin's answer to Allocate."""

    env: dict[str, str] = {}
    # Host path, container path, whether it is read-only.
    mounts: tuple[tuple[str, str, bool], ...] = ()
    # Host path, container path, cgroup permissions.
    devices: tuple[tuple[str, str, str], ...] = ()
    annotations: dict[str, str] = {}
    cdi_devices: tuple[str, ...] = ()
    # Whether the plugin must be called before each start.
    pre_start: bool = False


class Allocation(Frozen):
    """One container's devices of one resource."""

    pod_uid: str
    container: str
    resource: str
    ids: tuple[str, ...]
    # None until the plugin has answered.
    edits: ContainerEdits | None = None

    @property
    def key(self) -> tuple[str, str, str]:
        """What identifies it on the node."""
        return (self.pod_uid, self.container, self.resource)


class Checkpoint(Frozen):
    """What outlives the agent."""

    boot_id: str = ""
    # The resources that plugins have registered.
    resources: tuple[str, ...] = ()
    allocations: tuple[Allocation, ...] = ()


def requests_of(spec: ContainerSpec) -> dict[str, int]:
    """How many of each extended resource a container asks for. Their requests equal their limits."""
    amounts = {name: quantity.whole(amount) for name, amount in spec.resources.limits.items() if "/" in name}
    return {name: amount for name, amount in amounts.items() if amount > 0}


def resources_of(pod: Pod) -> set[str]:
    """The extended resources that a pod asks for."""
    return {name for spec in (*pod.spec.init_containers, *pod.spec.containers) for name in requests_of(spec)}


def reusable(pod: Pod, ids_by_container: Mapping[str, Sequence[str]]) -> set[str]:
    """The pod's devices that only init containers have, which end before the next container starts."""
    passing = {spec.name for spec in pod.spec.init_containers if not is_sidecar(spec)}
    kept = {device for name, ids in ids_by_container.items() if name not in passing for device in ids}
    return {device for ids in ids_by_container.values() for device in ids} - kept


def choose(count: int, reused: Set[str], free: Set[str], preferred: Sequence[str]) -> tuple[str, ...]:
    """`count` devices: the pod's own first, then the free ones that the plugin prefers, then any."""
    candidates = (*sorted(reused), *(device for device in preferred if device in free), *sorted(free))
    return tuple(dict.fromkeys(candidates))[:count]


def allocations_of(container: Container) -> list[Allocation]:
    """What a container's label says that it has."""
    try:
        ids = msgspec.json.decode(container.labels.get(DEVICES_LABEL, "{}"), type=dict[str, tuple[str, ...]])
    except msgspec.DecodeError:
        return []
    return [Allocation(container.pod.uid, container.name, resource, ids[resource]) for resource in ids]


@dataclass(frozen=True, slots=True)
class ContainerDevices:
    """All allocations of one container. What the pod itself sets takes precedence over what plugins set."""

    allocations: Sequence[Allocation] = ()

    def environment(self, env: Sequence[tuple[str, str]]) -> Sequence[tuple[str, str]]:
        """The plugins' variables, followed by `env`."""
        added = {name: value for edits in self._edits() for name, value in sorted(edits.env.items())}
        own = dict(env)
        return [*((name, value) for name, value in added.items() if name not in own), *env]

    def apply(self, config: ContainerConfig) -> ContainerConfig:
        """The configuration with the plugins' mounts, device nodes, annotations and CDI devices."""
        if not self.allocations:
            # Docker copies an image's labels to its containers, and an image must not claim devices.
            return replace(config, labels={**config.labels, DEVICES_LABEL: "{}"})
        edits = self._edits()
        mounts = (Mount(Path(host), path, read_only) for each in edits for host, path, read_only in each.mounts)
        devices = (Device(Path(host), path, permissions=how) for each in edits for host, path, how in each.devices)
        ids = {allocation.resource: allocation.ids for allocation in self.allocations}
        return replace(
            config.with_paths(mounts, devices),
            annotations={key: value for each in edits for key, value in each.annotations.items()},
            cdi_devices=_unique(name for each in edits for name in each.cdi_devices),
            labels={**config.labels, DEVICES_LABEL: msgspec.json.encode(ids).decode()},
        )

    def _edits(self) -> list[ContainerEdits]:
        return [allocation.edits for allocation in self.allocations if allocation.edits is not None]


def _unique(names: Iterable[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(names))
