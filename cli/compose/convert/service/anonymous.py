"""Converts volumes without a name: the file's anonymous volumes, and the image's `VOLUME`s.

Each replica has a claim of its own. The claims are named as a StatefulSet names them, so the first replica keeps its
data when the number of replicas changes. A service that is renamed keeps the claims of its old name.
"""

from __future__ import annotations

import hashlib
import posixpath
import re
from collections.abc import Iterable, Mapping

from cli.compose import naming
from cli.compose.convert.service.pod_builder import PodBuilder, ProjectBuilder
from cli.compose.notes import DataNote
from kybern.api.records.backups.volume_transfers import new_claim
from kybern.document import Document

PREFIX = "anonymous-"


def claim_name(label: str, target: str) -> str:
    """Return the name of the claim that the first replica of the service with this DNS label has at a path."""
    return f"{_volume_name(target)}-{label}-0"


def is_claim_of(label: str, claim: str) -> bool:
    """Return whether a claim's name is one that `claim_name` gives for the service with this DNS label."""
    return re.fullmatch(rf"{PREFIX}.+-[0-9a-f]{{6}}-{re.escape(label)}-0", claim) is not None


def is_own(label: str, claim: str, names: Mapping[str, str]) -> bool:
    """Return whether a claim is an anonymous volume of any replica of a service. `names` is `Record.volumes`."""
    stem, _, ordinal = names.get(claim, claim).rpartition("-")
    return ordinal.isdecimal() and is_claim_of(label, f"{stem}-0")


def replace_with_empty(pod: Document, label: str, names: Mapping[str, str]) -> None:
    """Replace a service's anonymous volumes in a pod with emptyDirs. Those from `volumes_from` stay shared."""
    for volume in pod["spec"].get("volumes", ()):
        if is_own(label, volume.get("persistentVolumeClaim", {}).get("claimName", ""), names):
            del volume["persistentVolumeClaim"]
            volume["emptyDir"] = {}


def service_at(claim: str, target: str) -> str:
    """Return the service's DNS label from the name of an anonymous claim at this path, or "" if it is no such name."""
    match = re.fullmatch(rf"{_volume_name(target)}-(.+)-0", claim)
    return match[1] if match else ""


def _claim_of(building: ProjectBuilder, label: str, target: str) -> str:
    """Return the claim of a service's anonymous volume, taking `--rename` into account.

    A renamed service keeps its old claim. If another service has this service's usual claim for that reason, the name
    gets the suffix `-new`.
    """
    name, recorded = claim_name(label, target), building.settings.mounted.record.volumes
    services = {*building.labels.values(), *map(naming.label, building.project.inactive)}
    is_taken = service_at(recorded.get(name, ""), target) in services or name in building.claims.values()
    claim = next((claim for claim, holder in recorded.items() if holder == name), f"{name}-new" if is_taken else name)
    if claim != name or claim in recorded:
        building.volumes[claim] = name
    return claim


def mount(pod: PodBuilder, target: str, options: Document, owner: str = "") -> None:
    """Mount an anonymous volume. With `volumes_from`, `owner` is the service that has the volume."""
    claim = _claim_of(pod.building, pod.building.labels[owner or pod.service], target)
    pod.mount(_volume_name(target), {"persistentVolumeClaim": {"claimName": claim}}, target, **options)
    if owner:
        _keep_claim(pod, claim)
        pod.writes_to_volume = pod.writes_to_volume or "readOnly" not in options
    else:
        pod.anonymous.append(target)


def mount_image_volumes(pod: PodBuilder, targets: Iterable[str]) -> None:
    """Mount an anonymous volume at each `VOLUME` of the image where the file mounts nothing.

    `targets` are the paths of the file's volumes, some of which are mounted later.
    """
    mounted = {posixpath.normpath(entry["mountPath"]) for entry in pod.container.get("volumeMounts", ())}
    mounted.update(map(posixpath.normpath, targets))
    for target in pod.image.volumes if pod.image is not None else ():
        if target not in mounted:
            mount(pod, target, {})
            pod.fill(target)


def add_claims(pod: PodBuilder, replicas: int) -> list[Document]:
    """Add the claims of a service's anonymous volumes. Returns the volumeClaimTemplates that several replicas need."""
    templates = []
    for target in pod.anonymous:
        name = _volume_name(target)
        pod.writes_to_volume = True
        first = claim_name(pod.label, target) if replicas > 1 else _claim_of(pod.building, pod.label, target)
        pod.remark("volumes", f"{target} is kept in the volume {first}")
        mounted = pod.building.settings.mounted
        if first in mounted.present and first in mounted.record.last_used and pod.label not in mounted.services:
            text = f"`down` has kept the files in {target}; `kybern compose up -d -V {pod.service}` deletes them"
            pod.note("volumes", DataNote(text))
        for claim in (first, *(f"{name}-{pod.label}-{ordinal}" for ordinal in range(1, replicas))):
            _keep_claim(pod, claim)
        if replicas > 1:
            _remove_volume(pod, name)
            templates.append(
                {"metadata": {"name": name}, "spec": new_claim(name, pod.building.settings.volume_size)["spec"]}
            )
    return templates


def keep_with_pod(pod: PodBuilder) -> None:
    """Turn a pod's anonymous volumes into emptyDirs, for a DaemonSet or a parallel Job.

    Their pods have no stable names, so no claim could be tied to one.
    """
    for target in pod.anonymous:
        _remove_volume(pod, _volume_name(target))
        pod.spec.setdefault("volumes", []).append({"name": _volume_name(target), "emptyDir": {}})
        pod.note("volumes", f"{target}: this anonymous volume is deleted with its pod; name it to keep the data")


def _volume_name(target: str) -> str:
    path = posixpath.normpath(target)
    return f"{PREFIX}{naming.label(posixpath.basename(path), 20)}-{hashlib.sha256(path.encode()).hexdigest()[:6]}"


def _remove_volume(pod: PodBuilder, name: str) -> None:
    # Leave out an empty list. The API does not store one, so each `up` would see a difference.
    if others := [volume for volume in pod.spec.pop("volumes") if volume["name"] != name]:
        pod.spec["volumes"] = others


def _keep_claim(pod: PodBuilder, name: str) -> None:
    pod.building.add_object(new_claim(name, pod.building.settings.volume_size))
