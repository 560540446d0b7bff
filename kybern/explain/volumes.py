"""Why a claim has no volume."""

from __future__ import annotations

from collections.abc import Iterator

from kybern.api.kinds.core_volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.kinds.storage import IS_DEFAULT, STORAGE_CLASSES
from kybern.api.types import Pod
from kybern.explain.answer import Finding, Next, Verdict, broken, fine, waiting
from kybern.explain.deleting import leaving
from kybern.explain.words import ago, kubectl, ref, sentence, several
from kybern.explain.world import Anything, World

_FIRST_CONSUMER = "WaitForFirstConsumer"


def claims_of(world: World, pod: Pod) -> Iterator[Anything]:
    """The claims a pod refers to; a missing one is an object without a uid."""
    for volume in pod.spec.volumes:
        source = volume.persistent_volume_claim
        name = source.claim_name if source else f"{pod.name}-{volume.name}" if volume.ephemeral else ""
        if not name:
            continue
        claim = world.get(PERSISTENT_VOLUME_CLAIMS, Anything, name, pod.namespace)
        if claim is not None:
            yield claim
        elif world.missing(PERSISTENT_VOLUME_CLAIMS, name, pod.namespace):
            metadata = type(pod.metadata)(name=name, namespace=pod.namespace)
            yield Anything(kind="PersistentVolumeClaim", metadata=metadata)


def explain_claim(world: World, claim: Anything) -> Verdict:
    """The verdict on a claim."""
    about = ref(claim, "PersistentVolumeClaim")
    if not claim.uid:
        step = Next("Create it, or fix its name in the pod template", kubectl(claim.namespace, "get", "pvc"))
        cause = f"There is no PersistentVolumeClaim {claim.name} in namespace {claim.namespace}."
        return broken(about, "does not exist", Finding("ClaimMissing", cause, step))
    if claim.deleting:
        return leaving(world, claim)
    phase = claim.found.get("phase")
    if phase == "Bound":
        return fine(about, f"has the volume {claim.wanted.get('volumeName', '')}".rstrip())
    if phase == "Lost":
        cause = f"Its volume {claim.wanted.get('volumeName', '')} is gone, along with its data."
        line = kubectl(claim.namespace, "delete", "pvc", claim.name)
        return broken(about, "has lost its volume", Finding("VolumeLost", cause, Next("Delete and recreate it", line)))
    return _pending(world, claim)


def _pending(world: World, claim: Anything) -> Verdict:
    about, says = ref(claim), "has no volume"
    name = claim.wanted.get("storageClassName")
    classes = {c.name: c for c in world.find(STORAGE_CLASSES, Anything)}
    known = world.may_find(STORAGE_CLASSES)
    if name and known and name not in classes:
        there = (
            f"there {'is' if len(classes) == 1 else 'are'} {several(sorted(classes))}" if classes else "there is none"
        )
        cause = f"There is no StorageClass {name}, which the claim {claim.name} asks for; {there}."
        line = kubectl(claim.namespace, "delete", "pvc", claim.name)
        step = Next("Recreate the claim with a class that exists: a claim's class cannot be changed", line)
        return broken(about, says, Finding("StorageClassMissing", cause, step))
    events = world.events(claim)
    said = next((e for e in events if e.reason in ("ProvisioningFailed", "FailedBinding")), None)
    default = next((n for n, c in classes.items() if c.metadata.annotations.get(IS_DEFAULT) == "true"), "")
    if not name and default:
        cause = f"The claim {claim.name} wants no StorageClass, and no free volume fits it."
        line = kubectl(claim.namespace, "delete", "pvc", claim.name)
        step = Next(f"Recreate the claim without storageClassName: it gets the default, {default}", line)
        return broken(about, says, Finding("NoStorageClass", cause, step))
    if not name and known:
        cause = f"The claim {claim.name} names no StorageClass, none is the default, and no free volume fits it."
        patch = '{"metadata":{"annotations":{"storageclass.kubernetes.io/is-default-class":"true"}}}'
        line = kubectl("", "patch", "storageclass", next(iter(classes), "NAME"), "-p", patch)
        return broken(
            about, says, Finding("NoStorageClass", cause, Next("Make a class the default, or name one", line))
        )
    if said is not None:
        step = Next("See what the claim asks for", kubectl(claim.namespace, "describe", "pvc", claim.name))
        cause = f"No volume could be provided for the claim {claim.name}: {sentence(said.message)}."
        return broken(about, says, Finding("NotProvisioned", cause, step))
    if any(e.reason == _FIRST_CONSUMER for e in events):
        return waiting(about, "gets its volume when a pod that uses it has a node")
    return waiting(about, f"has been waiting for its volume for {ago(claim.metadata.creation_timestamp, world.now)}")
