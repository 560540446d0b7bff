"""Why a claim has no volume, or its volume cannot be used."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta

from kybern import reasons
from kybern.api import k3s
from kybern.api.helpers import default_classes
from kybern.api.kinds.core.volumes import (
    ACCEPT_DATA_LOSS,
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    STORAGE_PROVISIONER,
    VOLUME_HOLD,
)
from kybern.api.kinds.storage import CSI_NODES, STORAGE_CLASSES
from kybern.api.records.backups import volume_backups, volume_transfers
from kybern.api.records.import_marks import MOVED_OUT
from kybern.api.records.nodes import volume_faults
from kybern.api.records.nodes.volume_faults import VolumeFault
from kybern.api.resources import PODS
from kybern.api.types import Pod
from kybern.explain.model import Diagnosis, State, also, broken, fine, waiting
from kybern.findings import Finding, Next, Ref, Severity
from kybern.formatting import ago, argument, command_line, kubectl, ref, sentence
from master.explain import faults_in_messages
from master.explain.cluster_state import AnyObject, ClusterState
from master.explain.kinds import backups, surviving_files
from master.explain.kinds.classes import missing_k3s_provisioner, missing_storage_class
from master.explain.kinds.finalizers import explain_terminating

_FIRST_CONSUMER = "WaitForFirstConsumer"
# For a driver that is installed together with its first claims.
_DRIVER_STARTS = timedelta(minutes=2)
# The events of this many of a claim's pods are read.
_MAX_PODS = 3


def volume_problem(world: ClusterState, pod: Pod, message: str) -> Finding | None:
    """What a node says about a volume whose data is not there or cannot be reached. `message` is the pod's."""
    if (fault := _fault_of(world, pod, message)) is None:
        return None
    claim = next((claim for claim in claims_of(world, pod) if _lacks_data(claim, fault)), None)
    return finding_of(fault) if claim is None else _missing_data(world, claim, fault)


def _lacks_data(claim: AnyObject, fault: VolumeFault) -> bool:
    return fault.reason == reasons.VOLUME_DATA_MISSING and fault.volume == claim.wanted.get("volumeName")


def _missing_data(world: ClusterState, claim: AnyObject, fault: VolumeFault) -> Finding:
    """The finding with the step that loses least: files that a node still has, a backup, or an empty directory."""
    missing = finding_of(fault)
    finding = backups.lost_on_disk(world, claim, missing) or missing
    if not (places := surviving_files.places_of(world, claim)):
        return finding
    cause = f"The data of claim {claim.name} is not in its place: {fault.found}. {surviving_files.describe(places)}"
    return Finding(finding.reason, cause, surviving_files.import_step(claim, places))


def _reported_missing(world: ClusterState, claim: AnyObject) -> Finding | None:
    """That a claim's data is missing. A node finds that out when it starts a container with the claim."""
    users = volume_backups.pods_using(claim, world.find(PODS, Pod, claim.namespace))
    for pod in [pod for pod in users if not pod.ready][:_MAX_PODS]:
        for status in (*pod.status.init_container_statuses, *pod.status.container_statuses):
            fault = _fault_of(world, pod, status.state.waiting.message) if status.state.waiting else None
            if fault is not None and _lacks_data(claim, fault):
                return _missing_data(world, claim, fault)
    return None


def _deleted_volume(world: ClusterState, claim: AnyObject) -> Iterator[Finding]:
    volume = world.get(PERSISTENT_VOLUMES, AnyObject, claim.wanted.get("volumeName") or "-")
    if volume is not None and volume.deleting:
        cause = f"The volume {volume.name} was deleted, and stays only as long as the claim {claim.name} does."
        text = "If that was a mistake, keep the claim, and make sure that its data has a backup"
        step = Next(text, kubectl("", "describe", "pv", argument(volume.name)))
        yield Finding(reasons.FINALIZER_HOLDS, cause, step, severity=Severity.WARNING)


def _fault_of(world: ClusterState, pod: Pod, message: str) -> VolumeFault | None:
    latest = next((event for event in world.events(pod) if event.reason == "FailedMount"), None)
    # The event may be about an earlier failure.
    current = latest is not None and latest.message[:200] in message
    fault = volume_faults.fault_of(latest.metadata.annotations) if latest is not None and current else None
    if fault is not None:
        return fault
    # The message quotes names and paths from the pod's spec, so a tenant can make it name any volume.
    fault = faults_in_messages.volume_fault(message)
    if fault is None or (fault.volume and fault.volume not in _bound_volumes(world, pod)):
        return None
    return fault


def _bound_volumes(world: ClusterState, pod: Pod) -> set[str]:
    """The names of a pod's PersistentVolumes. A claim that is not bound can name any volume."""
    return {c.wanted.get("volumeName", "") for c in claims_of(world, pod) if c.found.get("phase") == "Bound"}


def finding_of(fault: VolumeFault) -> Finding:
    """A volume's fault in words."""
    if fault.reason == reasons.VOLUME_DATA_MISSING:
        cause = f"The data of volume {fault.volume} is missing: {fault.found}."
        step = (
            f"Mount its disk or restore the directory. {surviving_files.LOOK_FIRST}. "
            f"Only to accept the loss and start with {fault.instead}"
        )
        line = kubectl(
            "", "annotate", "pv", argument(fault.volume), "--overwrite", f"{ACCEPT_DATA_LOSS}={fault.identity}"
        )
        return Finding(reasons.VOLUME_DATA_MISSING, cause, Next(step, line))
    if fault.reason == reasons.VOLUME_ELSEWHERE:
        cause = f"Volume {fault.volume} is not on node {fault.node}: the node does not match its node affinity."
        step = "Recreate the pod without nodeName, or on the node that the volume names"
        return Finding(
            reasons.VOLUME_ELSEWHERE, cause, Next(step, kubectl("", "describe", "pv", argument(fault.volume)))
        )
    namespace, _, claim = fault.claim.partition("/")
    if fault.reason == reasons.VOLUME_MOVED_OUT:
        cause = f"The project has moved out of the claim {claim}, which lacks whatever was written since."
        line = kubectl(namespace, "annotate", "pvc", argument(claim), f"{MOVED_OUT}-")
        return Finding(reasons.VOLUME_MOVED_OUT, cause, Next("Only to continue with this older copy", line))
    if fault.reason == reasons.CLAIM_OVERFULL:
        step = "Delete files from a bare pod, or enlarge the claim, whose class needs allowVolumeExpansion"
        line = kubectl(namespace, "edit", "pvc", argument(claim))
        return Finding(reasons.CLAIM_OVERFULL, f"The {sentence(fault.found, 500)}.", Next(step, line))
    if fault.reason == reasons.VOLUME_NOT_MOUNTED:
        cause = f"The replicated volume of {claim} is not mounted on node {fault.node}: {sentence(fault.found, 500)}."
        line = command_line("kybern", "why", f"pvc/{claim}", "-n", namespace)
        return Finding(reasons.VOLUME_NOT_MOUNTED, cause, Next("See what the volume needs", line))
    cause = f"The file system of {fault.path} does not answer on the pod's node."
    step = "Bring its server or disk back, and the pod starts by itself. On the node, see what is mounted"
    return Finding(reasons.VOLUME_HANGS, cause, Next(step, "findmnt", fault.node or "NODE"))


def nodes_with_driver(world: ClusterState, name: str) -> int | None:
    """On how many nodes a CSI driver is registered; None if the user may not know."""
    drivers = (driver for node in world.find(CSI_NODES, AnyObject) for driver in node.wanted.get("drivers") or ())
    return sum(driver.get("name") == name for driver in drivers) if world.may_find(CSI_NODES) else None


def driver_missing(name: str, place: str, namespace: str) -> Finding:
    """A CSI driver that something in `namespace` waits for."""
    cause = f"The CSI driver {name} is not registered on {place}."
    text = "Install the driver, or see why its pods do not run; what waits for it then continues by itself"
    step = Next(text, "kubectl get daemonsets --all-namespaces")
    return Finding(reasons.DRIVER_MISSING, cause, step, Ref("CSIDriver", name, namespace))


def claims_of(world: ClusterState, pod: Pod) -> Iterator[AnyObject]:
    """The claims a pod refers to; a missing one is an object without a uid."""
    for volume in pod.spec.volumes:
        source = volume.persistent_volume_claim
        name = source.claim_name if source else f"{pod.name}-{volume.name}" if volume.ephemeral else ""
        if not name:
            continue
        claim = world.get(PERSISTENT_VOLUME_CLAIMS, AnyObject, name, pod.namespace)
        if claim is not None:
            yield claim
        elif world.missing(PERSISTENT_VOLUME_CLAIMS, name, pod.namespace):
            metadata = type(pod.metadata)(name=name, namespace=pod.namespace)
            yield AnyObject(kind="PersistentVolumeClaim", metadata=metadata)


def explain_claim(world: ClusterState, claim: AnyObject) -> Diagnosis:
    """The verdict on a claim, with its backups."""
    verdict = explain_binding(world, claim)
    if verdict.state is not State.FINE:
        return verdict
    about = ref(claim, "PersistentVolumeClaim")
    if finding := backups.lost_with_node(world, [claim]):
        return broken(about, "has its volume on a lost node", finding)
    if finding := _reported_missing(world, claim):
        return broken(about, f"{verdict.says}, but its data is not there", finding)
    if finding := backups.failed_backup(world, claim):
        return broken(about, f"{verdict.says}, but its last backup failed", finding)
    if finding := backups.damaged_backup(world, claim):
        return broken(about, f"{verdict.says}, but its backups are damaged", finding)
    if finding := backups.late_backup(world, claim):
        return broken(about, f"{verdict.says}, but its backup is overdue", finding)
    if finding := backups.inconsistent_backup(world, claim):
        return broken(about, f"{verdict.says}, but its last backup is not consistent", finding)
    return also(verdict, _deleted_volume(world, claim))


def explain_binding(world: ClusterState, claim: AnyObject) -> Diagnosis:
    """Whether a claim has a volume for its pods."""
    about = ref(claim, "PersistentVolumeClaim")
    if not claim.uid:
        text = "Create it, or fix its name in the pod template. If it was deleted, `kybern volume trash` may list it"
        step = Next(text, kubectl(claim.namespace, "get", "pvc"))
        cause = f"There is no PersistentVolumeClaim {claim.name} in namespace {claim.namespace}."
        return broken(about, "does not exist", Finding(reasons.CLAIM_MISSING, cause, step))
    if claim.deleting:
        return explain_terminating(world, claim)
    if doing := backups.in_progress(claim):
        return waiting(about, doing)
    if claim.metadata.annotations.get(VOLUME_HOLD):
        return broken(about, "waits for its data", _held(claim))
    phase = claim.found.get("phase")
    if phase == "Bound":
        return fine(about, f"has the volume {claim.wanted.get('volumeName', '')}".rstrip())
    if phase == "Lost":
        cause = f"The claim's volume {claim.wanted.get('volumeName', '')} is gone, along with its data."
        line = kubectl(claim.namespace, "delete", "pvc", claim.name)
        return broken(
            about,
            "has lost its volume",
            Finding(reasons.VOLUME_LOST, cause, Next("Delete and recreate the claim", line)),
        )
    return _pending(world, claim)


def _held(claim: AnyObject) -> Finding:
    result = volume_transfers.result_of(claim.metadata.annotations)
    failed = result is not None and result.phase == "Failed"
    why = f"the last attempt failed: {sentence(result.message, 600)}" if result and failed else "no restore is running"
    release = kubectl(claim.namespace, "annotate", "pvc", claim.name, f"{VOLUME_HOLD}-")
    step = Next(
        f"Restore or import the data. To let its pods start without the data, run `{release}`",
        f"kybern backup volume restore {claim.name} -n {claim.namespace}",
    )
    return Finding(
        reasons.CLAIM_AWAITS_DATA, f"No pod gets the claim {claim.name} before its data is back, and {why}.", step
    )


def _pending(world: ClusterState, claim: AnyObject) -> Diagnosis:
    about, says = ref(claim), "has no volume"
    name = claim.wanted.get("storageClassName")
    classes = {c.name: c for c in world.find(STORAGE_CLASSES, AnyObject)}
    may_list = world.may_find(STORAGE_CLASSES)
    if name and may_list and name not in classes:
        return broken(about, says, missing_storage_class(world, claim, classes))
    events = world.events(claim)
    event = next((e for e in events if e.reason in ("ProvisioningFailed", "FailedBinding", "VolumeMismatch")), None)
    default = marked.name if (marked := default_classes.default_of(classes.values(), default_classes.STORAGE)) else ""
    if not name and default:
        cause = f"The claim {claim.name} wants no StorageClass, and no free volume fits it."
        line = kubectl(claim.namespace, "delete", "pvc", claim.name)
        step = Next(f"Recreate the claim without storageClassName: it gets the default, {default}", line)
        return broken(about, says, Finding(reasons.NO_STORAGE_CLASS, cause, step))
    if not name and may_list:
        cause = f"The claim {claim.name} names no StorageClass, none is the default, and no free volume fits it."
        patch = '{"metadata":{"annotations":{"storageclass.kubernetes.io/is-default-class":"true"}}}'
        line = kubectl("", "patch", "storageclass", next(iter(classes), "NAME"), "-p", patch)
        return broken(
            about, says, Finding(reasons.NO_STORAGE_CLASS, cause, Next("Make a class the default, or name one", line))
        )
    if event is not None:
        step = Next("See what the claim asks for", kubectl(claim.namespace, "describe", "pvc", claim.name))
        cause = f"No volume could be provided for the claim {claim.name}: {sentence(event.message)}."
        return broken(about, says, Finding(reasons.NOT_PROVISIONED, cause, step))
    driver, created = (
        claim.metadata.annotations.get(STORAGE_PROVISIONER, ""),
        claim.metadata.creation_timestamp or world.now,
    )
    # A provisioner that runs reports that it has begun. The annotation stays when the class gets another provisioner.
    is_ignored = world.now - created > _DRIVER_STARTS and all(e.reason != "Provisioning" for e in events)
    if is_ignored and name in classes and driver == classes[name].provisioner == k3s.PROVISIONER:
        return broken(about, says, missing_k3s_provisioner(claim))
    # Provisioners with a slash in their name are no CSI drivers, and register nowhere.
    if driver and "/" not in driver and world.now - created > _DRIVER_STARTS and nodes_with_driver(world, driver) == 0:
        return broken(about, says, driver_missing(driver, "any node", claim.namespace))
    if any(e.reason in (_FIRST_CONSUMER, "WaitForPodScheduled") for e in events):
        return waiting(about, "gets its volume when a pod that uses it has a node")
    return waiting(about, f"has been waiting for its volume for {ago(claim.metadata.creation_timestamp, world.now)}")
