"""Which pods of a failed node are replaced before their default tolerations end. Reads caches and writes nothing.

Only stateless replicas are: a second copy harms nobody. The taint eviction controller marks them with a condition,
their ReplicaSet adds a replacement, and the old pod is deleted only when that is ready. So the scheduler, quotas and
webhooks decide whether a pod can run elsewhere, and a pod that cannot is still there when its node returns.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from kybern.api.helpers.pods import node_affinity
from kybern.api.helpers.pods.tolerations import DEFAULT_SECONDS, tolerates
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.batch import JOBS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.kinds.core.workloads import REPLICATION_CONTROLLERS
from kybern.api.records import replication
from kybern.api.types import Object, Pod, ReplicaSet, Taint, Toleration
from kybern.api.types.pods import Volume
from kybern.api.types.workloads import Job, StatefulSet
from kybern.client import kinds
from kybern.client.controller import Controller
from kybern.client.informer import Informer
from kybern.client.kinds import Kind
from kybern.key import Key
from master.controllers.nodes import taints
from master.controllers.util import pods
from master.controllers.util.volumes import Item

# Seconds until a stateless replica gets a replacement, by taint. A node that says that it is not ready may be so again
# soon, and its pods run on. One that is unreachable was silent for the whole grace period.
FAILOVER_SECONDS = {taints.NOT_READY: 60, taints.UNREACHABLE: 0}


Workload = ReplicaSet | StatefulSet | Job


def _stated_tolerations(manifest: Mapping[str, Any]) -> set[Toleration]:
    return set(msgspec.convert((manifest.get("spec") or {}).get("tolerations") or (), tuple[Toleration, ...]))


class FailoverPolicy:
    """Answers for one pod at a time, from the caches of the controller that it is given."""

    def __init__(self, controller: Controller) -> None:
        self._configured = controller.context.cluster.default_toleration_seconds
        self.default_seconds = DEFAULT_SECONDS if self._configured is None else self._configured
        self._nodes = controller.read(kinds.NODES)
        self._deployments = controller.read(kinds.DEPLOYMENTS)
        self._claims = controller.read(Kind(PERSISTENT_VOLUME_CLAIMS, Item))
        self._volumes = controller.read(Kind(PERSISTENT_VOLUMES, Item))
        self._workloads: list[Informer[Any]] = [
            controller.read(kinds.REPLICA_SETS),
            controller.read(Kind(REPLICATION_CONTROLLERS, ReplicaSet)),
            controller.read(Kind(STATEFUL_SETS, StatefulSet)),
            controller.read(Kind(JOBS, Job)),
        ]

    def workload(self, pod: Pod) -> Workload | None:
        """The pod's controller, if it is of a kind that we know."""
        return next(filter(None, (_owner_in(informer, pod) for informer in self._workloads)), None)

    def tolerations(self, pod: Pod) -> list[Toleration]:
        """The pod's tolerations, with the current default in place of missing ones."""
        result = list(pod.spec.tolerations)
        for key in FAILOVER_SECONDS:
            if not any(tolerates(t, Taint(key, "", taints.NO_EXECUTE)) for t in result):
                result.append(self._default(key))
        return result

    def _default(self, key: str) -> Toleration:
        return Toleration(key, "Exists", "", taints.NO_EXECUTE, self.default_seconds)

    def failover_seconds(self, pod: Pod, taint: Taint) -> float | None:
        """Seconds after which the pod may be replaced early; None when its tolerations or the configuration decide."""
        if taint.key not in FAILOVER_SECONDS or self._configured is not None:
            return None
        workload = self.workload(pod)
        declared = _stated_tolerations(workload.spec.template) if workload else set()
        matching = [t for t in self.tolerations(pod) if tolerates(t, taint)]
        if any(t != self._default(taint.key) or t in declared for t in matching):
            return None
        return FAILOVER_SECONDS[taint.key]

    def why_stateful(self, pod: Pod) -> str:
        """Why a second copy of the pod might do harm; empty for a stateless replica."""
        owner, workload = pod.controller, self.workload(pod)
        if owner is None:
            return "no controller would replace it"
        if not isinstance(workload, ReplicaSet):
            return f"it belongs to a {owner.kind}"
        if workload.controller is not None:
            deployment = _owner_in(self._deployments, workload)
            if deployment is None:
                return f"it belongs to a {workload.controller.kind}"
            if deployment.spec.strategy.type == "Recreate":
                return "its Deployment has the strategy Recreate"
        if bound := self._node_bound_volume(pod):
            return f"its volume {bound} is on that node"
        exclusive = next((v.name for v in pod.spec.volumes if not self._is_shareable(pod, v)), "")
        return f"its volume {exclusive} may have only one writer" if exclusive else ""

    def why_pinned(self, pod: Pod) -> str:
        """Why a replacement could not go to another node, however much room there is; empty if it might."""
        workload = self.workload(pod)
        if workload is not None and pods.pinned(workload.spec.template):
            return "its template names that node"
        if bound := self._node_bound_volume(pod):
            return f"its volume {bound} is on that node"
        others = (
            n for n in self._nodes.all() if n.name != pod.spec.node_name and node_affinity.matches_node_affinity(pod, n)
        )
        if not any(n.ready and node_affinity.tolerates(pod, n, taints.NO_SCHEDULE, taints.NO_EXECUTE) for n in others):
            return "no other ready node matches its node selector, affinity and tolerations"
        return ""

    def has_single_writer_volume(self, pod: Pod) -> bool:
        """Whether the pod holds a volume that its replacement could not use at the same time."""
        return not all(self._is_shareable(pod, volume) for volume in pod.spec.volumes)

    def _claim(self, pod: Pod, volume: Volume) -> Item | None:
        source = volume.persistent_volume_claim
        return self._claims.get(Key(pod.namespace, source.claim_name)) if source is not None else None

    def _node_bound_volume(self, pod: Pod) -> str:
        """The name of a volume whose data is on the pod's node; empty if there is none."""
        containers = (*pod.spec.init_containers, *pod.spec.containers)
        writable = {m.name for c in containers for m in c.volume_mounts if not m.read_only}
        for volume in pod.spec.volumes:
            # A host path that is only read, such as the time zone, is part of every node.
            if volume.host_path is not None and volume.name in writable:
                return volume.name
            claim = self._claim(pod, volume)
            bound = self._volumes.get(Key("", claim.spec.get("volumeName") or "")) if claim is not None else None
            record = replication.of_volume(bound) if bound is not None else None
            if (
                bound is not None
                and ("local" in bound.spec or "hostPath" in bound.spec)
                and not (record and record.whole)
            ):
                return volume.name
        return ""

    def _is_shareable(self, pod: Pod, volume: Volume) -> bool:
        """Whether a replacement may use the volume, or gets its own, while the pod still runs."""
        if volume.persistent_volume_claim is not None:
            claim = self._claim(pod, volume)
            modes = set(claim.spec.get("accessModes") or ()) if claim is not None else set()
            reads_only = volume.persistent_volume_claim.read_only or modes == {"ReadOnlyMany"}
            return "ReadWriteMany" in modes or ("ReadOnlyMany" in modes and reads_only)
        # Anything else, such as iscsi, is a disk that we know nothing about.
        sources = (
            volume.config_map, volume.secret, volume.downward_api, volume.projected, volume.image, volume.nfs,
            volume.csi, volume.empty_dir, volume.ephemeral, volume.host_path,
        )  # fmt: skip
        return any(source is not None for source in sources)


def _owner_in(informer: Informer[Any], dependent: Object) -> Any:
    """The dependent's controller, if this cache has it."""
    reference = dependent.controller
    owner = informer.get(Key(dependent.namespace, reference.name)) if reference is not None else None
    return owner if owner is not None and reference is not None and owner.uid == reference.uid else None
