"""Rules for volumes, claims and storage classes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kybern.api import quantity, wellknown
from kybern.api.field_errors import Causes, forbidden, invalid, not_supported, one_of, required
from kybern.api.helpers.volume_binding import path_in
from kybern.api.metadata import copy_json
from kybern.api.records import replication
from kybern.api.records.backups import volume_transfers
from kybern.api.syntax import names
from kybern.api.validation import selectors
from kybern.api.validation.pod.containers import validate_amounts

_MODES = frozenset({"ReadWriteOnce", "ReadOnlyMany", "ReadWriteMany", "ReadWriteOncePod"})
_VOLUME_MODES = frozenset({"Filesystem", "Block"})
_POLICIES = frozenset({"Retain", "Delete", "Recycle"})
_BINDING = frozenset({"Immediate", "WaitForFirstConsumer"})
_STABLE_LABELS = {
    wellknown.LABEL_ZONE_BETA: wellknown.LABEL_ZONE,
    wellknown.LABEL_REGION_BETA: wellknown.LABEL_REGION,
}
# The fields of a PersistentVolume other than its source.
_COMMON = frozenset({
    "accessModes", "capacity", "claimRef", "mountOptions", "nodeAffinity", "persistentVolumeReclaimPolicy",
    "storageClassName", "volumeAttributesClassName", "volumeMode",
})  # fmt: skip


def _access_modes(modes: Any, path: str, out: Causes) -> None:
    if not modes:
        out.append(required(path, "at least 1 access mode is required"))
        return
    for index, mode in enumerate(modes):
        if mode not in _MODES:
            out.append(not_supported(f"{path}[{index}]", mode, _MODES))
    if "ReadWriteOncePod" in modes and len(modes) > 1:
        out.append(forbidden(path, "may not use ReadWriteOncePod with other access modes"))


def volume(document: Mapping[str, Any], out: Causes) -> None:
    """Validate a PersistentVolume."""
    spec = document.get("spec") or {}
    _access_modes(spec.get("accessModes"), "spec.accessModes", out)
    capacity = spec.get("capacity") or {}
    if "storage" not in capacity or len(capacity) > 1:
        out.append(not_supported("spec.capacity", capacity, ["storage"]))
    validate_amounts(capacity, "spec.capacity", out)
    one_of("spec.persistentVolumeReclaimPolicy", spec.get("persistentVolumeReclaimPolicy"), _POLICIES, out)
    one_of("spec.volumeMode", spec.get("volumeMode"), _VOLUME_MODES, out)
    sources = sorted(spec.keys() - _COMMON)
    if not sources:
        out.append(required("spec", "must specify a volume type"))
    out += [forbidden(f"spec.{s}", "may not specify more than 1 volume type") for s in sources[1:]]
    if "local" in spec:
        if not (spec["local"] or {}).get("path"):
            out.append(required("spec.local.path"))
        if not (spec.get("nodeAffinity") or {}).get("required"):
            out.append(required("spec.nodeAffinity", "Local volume requires node affinity"))
    _class_name(spec, "spec", out)


def volume_update(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Reject changes to a PersistentVolume's source, mode and node affinity."""
    now, then = new.get("spec") or {}, old.get("spec") or {}
    before, after = ((document.get("metadata") or {}).get("annotations") or {} for document in (old, new))
    was, record = replication.in_force(before, then), replication.in_force(after, now)
    if was and record and record != was and record.epoch <= was.epoch:
        detail = "the record of a replicated volume cannot be edited or set back; leave it as the cluster has it now"
        out.append(forbidden(f"metadata.annotations[{replication.RECORD}]", detail))
    # A move may take the data out of the replicated file system. The record then stays until the copies are gone.
    elif was and not record and not (_completes_transfer(new, old) and replication.record_of(after) == was):
        detail = "a replicated volume must keep a valid record, which alone says where its data is"
        out.append(forbidden(f"metadata.annotations[{replication.RECORD}]", detail))
    if _completes_transfer(new, old):
        then = {**_with_directory(then, now), "nodeAffinity": now.get("nodeAffinity")}
    elif _is_provisioned(old) and path_in(now) == path_in(then) != "":
        # Stored (0.2.0): it provisioned `hostPath` volumes, which become `local` ones.
        then = _with_directory(then, now)
    if "csi" in then and (secret := now.get("csi", {}).get("controllerExpandSecretRef")):
        # A volume from before its driver could expand may be given the Secret for that.
        then = {**then, "csi": {"controllerExpandSecretRef": secret, **then["csi"]}}
    if then.get("volumeAttributesClassName") and not now.get("volumeAttributesClassName"):
        out.append(forbidden("spec.volumeAttributesClassName", "cannot be removed"))
    sources = [{k: v for k, v in s.items() if k not in _COMMON} for s in (now, then)]
    if sources[0] != sources[1]:
        detail = "spec.persistentvolumesource is immutable after creation"
        out.append(forbidden("spec.persistentvolumesource", detail))
    if now.get("volumeMode") != then.get("volumeMode"):
        out.append(invalid("spec.volumeMode", now.get("volumeMode"), "field is immutable"))
    if then.get("nodeAffinity") and not _same_nodes(now.get("nodeAffinity"), then["nodeAffinity"]):
        out.append(invalid("spec.nodeAffinity", now.get("nodeAffinity"), "field is immutable"))


def _is_provisioned(volume: Mapping[str, Any]) -> bool:
    annotations = (volume.get("metadata") or {}).get("annotations") or {}
    return annotations.get(wellknown.ANNOTATION_PROVISIONED_BY) == wellknown.LOCAL_PROVISIONER


def _with_directory(spec: Mapping[str, Any], other: Mapping[str, Any]) -> dict[str, Any]:
    """A volume's spec with the `hostPath` or `local` of another in place of its own."""
    names = ("hostPath", "local")
    return {k: v for k, v in spec.items() if k not in names} | {k: other[k] for k in names if k in other}


def _same_nodes(new: Any, old: Any) -> bool:
    """Whether a node affinity is unchanged, except for beta labels that are replaced by their successors."""
    if isinstance(new, dict) and isinstance(old, dict) and new.keys() == old.keys():
        return all(_same_nodes(new[key], old[key]) for key in old)
    if isinstance(new, list) and isinstance(old, list) and len(new) == len(old):
        return all(map(_same_nodes, new, old))
    return bool(new == (_STABLE_LABELS.get(old, old) if isinstance(old, str) else old) or new == old)


def _completes_transfer(new: Mapping[str, Any], old: Mapping[str, Any]) -> bool:
    """Whether a volume of the built-in provisioner changes to the directory that a restore or move has prepared.

    One write does it, so that a claim always has either its old data or all of the new.
    """
    before, after = ((document.get("metadata") or {}).get("annotations") or {} for document in (old, new))
    transfer = volume_transfers.transfer_of(before)
    if transfer is None or not _is_provisioned(old):
        return False
    old_path, path = (path_in(document.get("spec") or {}) for document in (old, new))
    prepared = (path, after.get(wellknown.VOLUME_IDENTITY)) == (transfer.target.path, transfer.target.identity)
    return prepared and old_path not in ("", path)


def _class_name(spec: Mapping[str, Any], path: str, out: Causes) -> None:
    name = spec.get("storageClassName")
    if name:
        out += [invalid(f"{path}.storageClassName", name, w) for w in names.subdomain(name)]


def claim(document: Mapping[str, Any], out: Causes) -> None:
    """Validate a PersistentVolumeClaim."""
    claim_spec(document.get("spec") or {}, "spec", out)


def claim_template(template: Mapping[str, Any], path: str, out: Causes) -> None:
    """Validate a template for claims."""
    claim_spec(template.get("spec") or {}, f"{path}.spec", out)


def claim_spec(spec: Mapping[str, Any], path: str, out: Causes) -> None:
    """Validate the spec of a claim or claim template."""
    _access_modes(spec.get("accessModes"), f"{path}.accessModes", out)
    selectors.validate(spec.get("selector"), f"{path}.selector", out)
    requests = (spec.get("resources") or {}).get("requests") or {}
    if "storage" not in requests:
        out.append(required(f"{path}.resources[storage]"))
    else:
        validate_amounts({"storage": requests["storage"]}, f"{path}.resources.requests", out)
    one_of(f"{path}.volumeMode", spec.get("volumeMode"), _VOLUME_MODES, out)
    _class_name(spec, path, out)


def claim_update(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Reject changes to a claim other than binding, expanding or moving it."""
    now, then = copy_json(new.get("spec") or {}), copy_json(old.get("spec") or {})
    if not then.get("volumeName"):
        then.pop("volumeName", None)
        now.pop("volumeName", None)
    moved_to = ((new.get("metadata") or {}).get("annotations") or {}).get(volume_transfers.MOVED_TO_CLASS)
    if "storageClassName" not in then:
        # A default class that came later is filled in.
        now.pop("storageClassName", None)
    elif moved_to and moved_to == now.get("storageClassName"):
        then["storageClassName"] = moved_to
    new_size, old_size = ((s.get("resources", {}).get("requests") or {}).pop("storage", "0") for s in (now, then))
    if (old.get("status") or {}).get("phase") == "Bound":
        removed = then.get("volumeAttributesClassName") and not now.get("volumeAttributesClassName")
        if removed and old["status"].get("currentVolumeAttributesClassName"):
            out.append(forbidden("spec.volumeAttributesClassName", "cannot be removed once the volume has a class"))
        for spec in (now, then):
            spec.pop("volumeAttributesClassName", None)
    if now != then:
        detail = (
            "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims"
        )
        out.append(forbidden("spec", detail))
    if quantity.of(new_size) != quantity.of(old_size):
        if (old.get("status") or {}).get("phase") != "Bound":
            out.append(forbidden("spec.resources.requests.storage", "only a bound claim can be expanded"))
        elif quantity.of(new_size) < quantity.of(old_size):
            # An expansion that has not succeeded can be made smaller.
            capacity = (old["status"].get("capacity") or {}).get("storage", old_size)
            if quantity.of(new_size) <= quantity.of(capacity):
                detail = "field can not be less than status.capacity"
                out.append(forbidden("spec.resources.requests.storage", detail))


def storage_class(document: Mapping[str, Any], out: Causes) -> None:
    """Validate a StorageClass."""
    if not document.get("provisioner"):
        out.append(required("provisioner"))
    else:
        out += [
            invalid("provisioner", document["provisioner"], w) for w in names.qualified(document["provisioner"].lower())
        ]
    one_of("reclaimPolicy", document.get("reclaimPolicy"), _POLICIES - {"Recycle"}, out)
    one_of("volumeBindingMode", document.get("volumeBindingMode"), _BINDING, out)
    if len(document.get("parameters") or {}) > 512:
        out.append(invalid("parameters", len(document["parameters"]), "must have at most 512 entries"))
    if document.get("provisioner") == replication.PROVISIONER:
        _replication_parameters(document.get("parameters") or {}, out)


def _replication_parameters(parameters: Mapping[str, str], out: Causes) -> None:
    for name, text in parameters.items():
        if name not in replication.PARAMETERS:
            out.append(not_supported("parameters", name, replication.PARAMETERS))
            continue
        try:
            replication.PARAMETERS[name](text)
        except ValueError as error:
            out.append(invalid(f"parameters[{name}]", text, str(error)))


def storage_class_update(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Reject changes to the fields that volumes were provisioned with."""
    for field in ("parameters", "provisioner", "reclaimPolicy", "volumeBindingMode"):
        if new.get(field) != old.get(field):
            out.append(forbidden(field, "updates to " + field + " are forbidden."))
