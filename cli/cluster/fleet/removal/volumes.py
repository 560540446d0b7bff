"""Lists the volumes of a machine that leaves the cluster, and moves them to other nodes.

`drain_plan.py` uses this module for `kybern cluster remove`, and `kybern cluster destroy` uses it for its warning. Only
the volumes of Kybern's built-in provisioners count: a local volume is a folder on one node, and a replicated volume has
a copy on each of two nodes. A volume is at stake if its current data is only on the leaving machine.

A master reads the API and runs `kybern volume move`, because the user's computer may reach the machines by SSH only.
"""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime

import msgspec

from cli.cluster.fleet.access import masters
from cli.cluster.fleet.connection.shell import HostError, Shell
from cli.cluster.fleet.planning.inventory import Inventory
from cli.shared.reporting import Report
from kybern.api.helpers.pods import node_affinity
from kybern.api.helpers.volume_binding import StorageObject, claim_key, host_path_of, is_reserved_for
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES
from kybern.api.records import replication
from kybern.api.types import Node, Pod
from kybern.claims.descriptions import describe_volume

# How many nodes are tried for one move. The cluster refuses a node that has no room for the volume's pods.
_MAX_TARGETS = 3
_NODE_OF = PERSISTENT_VOLUMES.definition.fields["spec.nodeName"]


@dataclass(frozen=True, slots=True)
class Move:
    """Claims of one namespace that must stay together, and the nodes that may take them, the best first."""

    namespace: str
    claims: Sequence[str]
    targets: Sequence[str]


class Storage(msgspec.Struct, frozen=True):
    """The cluster's volumes, and the objects that decide where they can go. Its methods are pure."""

    volumes: list[StorageObject] = msgspec.field(name="persistentvolumes")
    claims: list[StorageObject] = msgspec.field(name="persistentvolumeclaims")
    nodes: list[Node]
    pods: list[Pod]

    def at_stake(self, node: str) -> list[StorageObject]:
        """Return the volumes of the built-in provisioners whose current data is only on this node."""
        return [
            volume
            for volume in self.volumes
            if (record.needs(node) if (record := replication.of_volume(volume)) else _node_of(volume) == node)
        ]

    def last_copies(self, node: str) -> list[str]:
        """Return the claims of the replicated volumes whose only current copy is on this node."""
        return [claim_key(volume) or volume.name for volume in self.at_stake(node) if replication.of_volume(volume)]

    def describe(self, node: str, now: datetime, *, paths: bool = False) -> list[str]:
        """Return an indented description of each volume whose current data is only on this node."""
        return sorted(
            f"  {describe_volume(volume, self._claim_of(volume), now)}" + (f" in {_folder_of(volume)}" if paths else "")
            for volume in self.at_stake(node)
        )

    def describe_all(self, now: datetime) -> list[str]:
        """Return an indented line for each volume of the built-in provisioners, on any node."""
        built_in = (volume for volume in self.volumes if replication.of_volume(volume) or _node_of(volume))
        return sorted(f"  {describe_volume(volume, self._claim_of(volume), now)}" for volume in built_in)

    def moves(self, node: str) -> list[Move]:
        """Plan the moves that take all local claims off a node. Claims that share a pod move together.

        They must stay together because a pod can run only where all of its volumes are.
        """
        local = (self._claim_of(volume) for volume in self.at_stake(node) if not replication.of_volume(volume))
        groups = [{(claim.namespace, claim.name)} for claim in local if claim is not None and not claim.deleting]
        pods = [pod for pod in self.pods if not pod.finished]
        for used in map(_claims_of, pods):
            if joined := [group for group in groups if group & used]:
                groups = [*(group for group in groups if group not in joined), set().union(*joined)]
        load, moves = Counter(map(_node_of, self.volumes)), []
        for group in sorted(groups, key=min):
            users = [pod for pod in pods if group & _claims_of(pod)]
            suitable = (other.name for other in self.nodes if other.name != node and _suits(other, users))
            targets = sorted(suitable, key=lambda name: (load[name], name))[:_MAX_TARGETS]
            load.update(targets[:1] * len(group))
            moves.append(Move(min(group)[0], sorted(name for _, name in group), targets))
        return moves

    def _claim_of(self, volume: StorageObject) -> StorageObject | None:
        """Return the claim that a volume is bound to, or None."""
        return next((claim for claim in self.claims if is_reserved_for(volume, claim)), None)


def _node_of(volume: StorageObject) -> str:
    """Return the node of a volume of the built-in provisioner, or an empty string for other volumes."""
    return _NODE_OF({"metadata": {"annotations": volume.metadata.annotations}, "spec": volume.spec})


def _folder_of(volume: StorageObject) -> str:
    """Return the folder that holds a local or replicated volume's data on its node."""
    record = replication.of_volume(volume)
    return record.folder if record else host_path_of(volume)


def _claims_of(pod: Pod) -> set[tuple[str, str]]:
    """Return the namespace and the name of each claim that a pod mounts."""
    claims = (volume.persistent_volume_claim for volume in pod.spec.volumes)
    return {(pod.namespace, claim.claim_name) for claim in claims if claim is not None}


def _suits(node: Node, pods: Sequence[Pod]) -> bool:
    """Return whether a node is ready and schedulable, and fits the node affinity and tolerations of all the pods."""
    if not node.ready or node.spec.unschedulable:
        return False
    return all(
        node_affinity.matches_node_affinity(pod, node) and node_affinity.tolerates(pod, node, "NoSchedule", "NoExecute")
        for pod in pods
    )


async def read_storage(master: Shell, inventory: Inventory) -> Storage:
    """Fetch the cluster's volumes, claims, nodes and pods through a master.

    Raises:
        HostError: when the master or its API does not answer.
    """
    paths = {field.encode_name: f"/api/v1/{field.encode_name}" for field in msgspec.structs.fields(Storage)}
    lists = await masters.objects(master, inventory, paths.values())
    for error in lists.errors.values():
        raise HostError(f"{master.name}: the volumes cannot be listed: {error}")
    try:
        return msgspec.convert({plural: lists.items[path] for plural, path in paths.items()}, Storage)
    except msgspec.MsgspecError as error:
        raise HostError(f"{master.name}: its list of the volumes cannot be read: {error}") from error


async def move_off(node: str, master: Shell, inventory: Inventory, report: Report) -> None:
    """Move a node's claims to other nodes. A move that fails is reported, and stops no other move.

    Raises:
        HostError: when the volumes cannot be listed.
    """
    command = ["kybern", "volume", "move", *masters.access_options(master, inventory)]
    for move in (await read_storage(master, inventory)).moves(node):
        names = ", ".join(f"{move.namespace}/{claim}" for claim in move.claims)
        if not move.targets:
            report(f"{node}: no other node can take {names}")
        for target in move.targets:
            report(f"{node}: moving {names} to {target}")
            script = shlex.join([*command, f"--namespace={move.namespace}", f"--to={target}", *move.claims])
            try:
                await master.change(script, report, verbose=True)
            except HostError:
                # `kybern volume move` has already printed the reason.
                report(f"{node}: the move to {target} has failed")
            else:
                break
