"""The claims of a project: their names, classes and sizes. Pure.

`volumes.py` calls `of_volume` for each mount of a named volume that becomes a claim. `conversion.py` calls `keep_sizes`
once all claims exist, because the API refuses to shrink one.
"""

from __future__ import annotations

from collections.abc import Mapping

from cli.compose.convert.service.pod_builder import ConvertOptions, ProjectBuilder
from cli.compose.convert.storage import claim_names
from cli.compose.convert.storage.model import DockerVolume, Storage
from cli.compose.load import extension
from cli.compose.load.fields import Fields, quantity
from cli.compose.notes import DataNote
from kybern.api.helpers import volume_binding
from kybern.api.records.backups.volume_transfers import new_claim
from kybern.api.syntax import names
from kybern.document import Document


def of_volume(
    building: ProjectBuilder, storage: Storage, key: str, driver: Mapping[str, str | None], *, external: bool
) -> None:
    """Add the claim of a named volume, unless that is external.

    Raises:
        ComposeError: when its class or size is invalid.
    """
    project = building.project
    claim, name = building.claims[key], claim_names.docker_name(project, key)
    building.volumes[claim] = name
    # A volume with a `type` is a network share or a tmpfs, so Docker has no files of it to copy.
    if not driver.get("type"):
        storage.origins[claim] = DockerVolume(name)
    if external:
        if claim not in {*building.settings.mounted.claims, *building.settings.mounted.present}:
            text = f"it is external: unless Docker has it here, the namespace needs a PersistentVolumeClaim {claim}"
            building.notes.add("", f"volumes.{key}", DataNote(text))
        return
    if unknown := set(driver) - {"size", "storage_class"}:
        text = f"{', '.join(sorted(unknown))}: the storage class says how volumes are made"
        building.notes.add("", f"volumes.{key}.driver_opts", text)
    own = extension.of_volume(project, key)
    storage_class = own.text("class")
    if storage_class is not None and names.subdomain(storage_class):
        raise own.wrong("class", storage_class, "the name of a storage class")
    size = _size(own) or Fields({"size": driver.get("size")}, f"volumes.{key}.driver_opts").size("size")
    if size:
        storage.sized.add(claim)
    amount = quantity(size) if size else building.settings.volume_size
    building.add_object(new_claim(claim, amount, storage_class or driver.get("storage_class") or ""))


def _size(fields: Fields) -> int | None:
    """Return `size` in bytes. It may be written as in Compose (50g) or as in Kubernetes (50Gi)."""
    if (text := fields.text("size")) is None:
        return None
    fields.put("size", text.removesuffix("i"))
    if not (size := fields.size("size")):
        raise fields.wrong("size", text, "a size such as 50g")
    return size


def keep_sizes(building: ProjectBuilder, storage: Storage) -> None:
    """Let existing claims keep their sizes, unless the user asks for more, or sizes one that has no volume yet."""
    for name, present in building.settings.mounted.claims.items():
        if (document := building.objects.get(("PersistentVolumeClaim", name))) is None:
            continue
        if name in storage.sized and name in building.settings.mounted.unbound:
            continue
        requests = document["spec"]["resources"]["requests"]
        growth = volume_binding.size(requests) - volume_binding.size({"storage": present})
        if growth < 0 and name in storage.sized:
            building.notes.add("", "volumes", f"{name} keeps its size of {present}, because a volume cannot shrink")
        is_default = name not in storage.sized and requests["storage"] == ConvertOptions.volume_size
        if growth <= 0 or is_default:
            requests["storage"] = present


def with_room_for(claim: Document, data_bytes: int) -> Document:
    """Return the claim, enlarged to about twice `data_bytes` unless it has room for those and 10 % more."""
    if volume_binding.size(claim["spec"]["resources"]["requests"]) > 1.1 * data_bytes:
        return claim
    return {**claim, "spec": {**claim["spec"], "resources": {"requests": {"storage": f"{(data_bytes >> 29) + 1}Gi"}}}}
