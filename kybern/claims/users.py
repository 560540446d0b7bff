"""Finds the containers that mount each claim, from the documents of workloads and pods. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any

from kybern.api.records.compose import finished_pods
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from kybern.struct import Frozen, replace

_Document = Mapping[str, Any]

WORKLOAD_KINDS = ("Deployment", "StatefulSet", "DaemonSet", "Job", "CronJob")
# The mounts per workload are limited, because a tenant can write one whose mounts, multiplied by the claims of its
# volumeClaimTemplates, are millions.
_MAX_MOUNTS = 5000


class User(Frozen):
    """One container's mount of a claim. `kind` and `name` are those of its workload, or of a pod that has none."""

    claim: str
    kind: str
    name: str
    container: str
    path: str
    image: str
    writes: bool
    # How many pods have this mount, or are going to. It is 0 for a workload that is stopped or has ended.
    pods: int
    # The Compose project of the workload, if it has one.
    project: str = ""
    # Whether this is a pod that is about to end, because it or its workload has been deleted.
    leaving: bool = False

    def __str__(self) -> str:
        return f"{self.kind.lower()}/{self.name}"

    @property
    def is_writing(self) -> bool:
        """Whether a pod may write to the claim at present."""
        return self.writes and self.pods > 0

    @property
    def program(self) -> str:
        """The result of `program_of` for the container."""
        return program_of(self.image, self.container)


def program_of(image: str, container: str) -> str:
    """Return a container's image without its tag. Built images are named after their services, so they count as one."""
    folder, _, last = image.partition("@")[0].rpartition("/")
    name = last.partition(":")[0]
    return folder if folder.startswith("localhost/") and name == container else f"{folder}/{name}"


def users_in(documents: Sequence[_Document], claims: Iterable[str]) -> list[User]:
    """Return the mounts of claims in workloads and pods. Each document needs its `kind`.

    A pod's mounts are attributed to its workload. So a pod adds an entry only if it has no workload, or is left from an
    earlier template. Of the claims from a StatefulSet's volumeClaimTemplates, those of its first pod are listed, and
    those among `claims` whose pods are to run.
    """
    ordinals: dict[str, set[int]] = {}
    for stem, _, ordinal in (claim.rpartition("-") for claim in claims):
        if ordinal.isdecimal():
            ordinals.setdefault(stem, set()).add(int(ordinal))
    workloads = {(each["kind"], each["metadata"]["name"]): each for each in documents if each["kind"] != "Pod"}
    users = {
        _identity(user): user
        for workload in workloads.values()
        for user in islice(_mounts(workload, ordinals), _MAX_MOUNTS)
    }
    for pod in (each for each in documents if each["kind"] == "Pod"):
        owner = workload_of(pod)
        for user in (user for user in _mounts(pod, {}) if user.pods):
            if owner is not None and owner in workloads:
                named = replace(user, kind=owner[0], name=owner[1])
            else:
                named = replace(user, leaving=owner is not None or "deletionTimestamp" in pod["metadata"])
            if (known := users.get(_identity(named))) is None or not known.pods:
                users[_identity(named)] = named
    return list(users.values())


def writers_of(documents: Sequence[_Document], claims: Collection[str]) -> list[_Document]:
    """Return the workloads whose pods write to any of these claims, or would if they ran."""
    names = {(user.kind, user.name) for user in users_in(documents, claims) if user.writes and user.claim in claims}
    return [each for each in documents if each["kind"] != "Pod" and (each["kind"], each["metadata"]["name"]) in names]


def pod_spec_of(document: _Document) -> dict[str, Any]:
    """Return the spec of a pod, or that in a workload's pod template."""
    spec = document.get("spec") or {}
    template = document if document["kind"] == "Pod" else spec.get("jobTemplate", {}).get("spec", spec).get("template")
    return (template or {}).get("spec") or {}


def claims_of(pod_spec: _Document) -> list[str]:
    """Return the names of the claims in a pod's volumes, whether or not a container mounts them."""
    sources = (volume.get("persistentVolumeClaim") for volume in pod_spec.get("volumes") or ())
    return [source["claimName"] for source in sources if source]


def claim_prefixes(name: str, spec: _Document) -> list[str]:
    """Return the names of the claims from a StatefulSet's volumeClaimTemplates, without the pods' ordinals."""
    return [f"{each.get('metadata', {}).get('name')}-{name}-" for each in spec.get("volumeClaimTemplates") or ()]


def template_claims(name: str, spec: _Document, claims: Iterable[str]) -> dict[str, int]:
    """Return those of `claims` that come from a StatefulSet's volumeClaimTemplates, each with its pod's ordinal."""
    prefixes = set(claim_prefixes(name, spec))
    parts = ((claim, *claim.rpartition("-")[::2]) for claim in claims)
    return {claim: int(ordinal) for claim, stem, ordinal in parts if f"{stem}-" in prefixes and ordinal.isdecimal()}


def _identity(user: User) -> tuple[str, ...]:
    return user.claim, user.kind, user.name, user.container, user.path


def is_operated(workload: _Document) -> bool:
    """Return whether a workload is controlled by an operator, that is, by an object that is no built-in workload."""
    owners = workload["metadata"].get("ownerReferences") or ()
    return any(owner.get("controller") and owner["kind"] not in WORKLOAD_KINDS for owner in owners)


def workload_of(pod: _Document) -> tuple[str, str] | None:
    """Return the kind and name of the workload that controls a pod or a Job, or None.

    A ReplicaSet counts as its Deployment.
    """
    metadata = pod["metadata"]
    for owner in (each for each in metadata.get("ownerReferences") or () if each.get("controller")):
        if owner["kind"] in WORKLOAD_KINDS:
            return owner["kind"], owner["name"]
        if owner["kind"] == "ReplicaSet" and (digest := (metadata.get("labels") or {}).get("pod-template-hash")):
            return "Deployment", owner["name"].removesuffix(f"-{digest}")
    return None


def _mounts(document: _Document, known: Mapping[str, Collection[int]]) -> Iterator[User]:
    kind, metadata, spec = document["kind"], document["metadata"], document.get("spec") or {}
    pod, pods = pod_spec_of(document), pods_of(document)
    # By the name of a volume: each claim behind it, with the number of pods that mount it, and whether it is read-only.
    claims = {
        volume["name"]: [(source["claimName"], pods, bool(source.get("readOnly")))]
        for volume in pod.get("volumes") or ()
        if (source := volume.get("persistentVolumeClaim"))
    }
    first = (spec.get("ordinals") or {}).get("start", 0)
    for name in (each.get("metadata", {}).get("name", "") for each in spec.get("volumeClaimTemplates") or ()):
        stem = f"{name}-{metadata['name']}"
        ordinals = sorted({first, *(each for each in known.get(stem, ()) if first <= each < first + pods)})
        claims[name] = [(f"{stem}-{ordinal}", min(pods, 1), False) for ordinal in ordinals]
    project = (metadata.get("labels") or {}).get(LABEL_COMPOSE_PROJECT, "")
    for container in (*(pod.get("initContainers") or ()), *(pod.get("containers") or ())):
        for mount in (*(container.get("volumeMounts") or ()), *(container.get("volumeDevices") or ())):
            path, image = mount.get("mountPath") or mount.get("devicePath", ""), container.get("image", "")
            for claim, number, is_read_only in claims.get(mount["name"], ()):
                writes = not (is_read_only or mount.get("readOnly"))
                yield User(claim, kind, metadata["name"], container["name"], path, image, writes, number, project)


def has_ended(workload: _Document) -> bool:
    """Return whether a workload is a Job that has completed or failed, or a Compose service that has done its work."""
    annotations = (workload.get("metadata") or {}).get("annotations") or {}
    if finished_pods.is_done(annotations, (workload.get("spec") or {}).get("replicas")):
        return True
    conditions = (workload.get("status") or {}).get("conditions") if workload["kind"] == "Job" else ()
    return any(each["type"] in ("Complete", "Failed") and each["status"] == "True" for each in conditions or ())


def pods_of(document: _Document) -> int:
    """Return how many pods a workload has or is going to have.

    A pod counts as one until it has ended, and so does a DaemonSet.
    """
    spec, status = document.get("spec") or {}, document.get("status") or {}
    match document["kind"]:
        case "Pod":
            return int(status.get("phase") not in ("Succeeded", "Failed"))
        case "Job" | "CronJob":
            return 0 if spec.get("suspend") or has_ended(document) else int(spec.get("parallelism", 1))
        case "DaemonSet":
            return 1
    return int(spec.get("replicas", 1))
