"""Converts what a service mounts: named volumes, bind mounts, tmpfs, configs and secrets.

`conversion.py` calls `read` for each service. A named volume usually becomes a claim, a config becomes a ConfigMap, and
a secret becomes a Secret. Bind mounts are only collected here, because `binds.py` decides about each path once all
services are read. A *lender* is a service whose mounts this one gets through `volumes_from`, and a *share* is an NFS or
SMB mount. `part` is the name of a top-level section of the file, such as `configs`.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple

from cli.compose import naming
from cli.compose.convert.service import anonymous, lost_variables, tmpfs
from cli.compose.convert.service.config_objects import content_object, content_of
from cli.compose.convert.service.pod_builder import MAX_CONTENT_BYTES, PodBuilder
from cli.compose.convert.storage import attributes, claims, drivers, every_node
from cli.compose.convert.storage.copies import key_of
from cli.compose.convert.storage.local_files import mode_of
from cli.compose.convert.storage.model import Bind, Storage
from cli.compose.errors import ComposeError
from cli.compose.load import extension
from cli.compose.load.definitions import declared_name, is_external
from cli.compose.load.fields import Fields
from cli.compose.load.project import Project, did_you_mean
from cli.compose.load.short_syntax import UNKNOWN_MODE, absolute_path
from cli.compose.notes import Blocker, Inherited, Remark
from kybern.api.records.compose.docker_extras import FileAttributes
from kybern.api.records.compose.like_docker import MAX_ID
from kybern.document import Document
from kybern.struct import replace

_SECRETS = "/run/secrets"
_INLINE_MODE = 0o444
_FILE_MODE = 0o644
_PROPAGATION = {"rslave": "HostToContainer", "slave": "HostToContainer", "rshared": "Bidirectional",
                "shared": "Bidirectional"}  # fmt: skip
_UNLABELLED = Remark("the cluster's object has the project's labels only")
_MOUNT_NOTES = {"consistency": Remark("it is only for Docker Desktop")}
# An internal key in a mount from `volumes_from`, for the service that owns the mount. No Compose file can have it.
_OWNER = "\0owner"
_VOLUME_NOTES = {"labels": _UNLABELLED}
_BIND_NOTES = {
    "selinux": Remark("files are not relabelled"),
    "recursive": "what is mounted below it is included, and stays writable",
}
_PLAIN = "its contents are taken as they are"
_SOURCE_NOTES = {
    "name": "",
    "labels": _UNLABELLED,
    **dict.fromkeys(("driver", "driver_opts", "template_driver"), _PLAIN),
}


def read(pod: PodBuilder, storage: Storage) -> None:
    """Read the fields that mount something. Bind mounts are only collected in `storage`, for `binds.py`."""
    mounts = dict(pod.fields.named("volumes"))
    lenders = _lenders(pod)
    for name, read_only in lenders.items():
        mounts = {**_mounts_of(pod, name, read_only=read_only), **mounts}
    own_files = {target for part in ("configs", "secrets") for target in pod.definition.get(part) or ()}
    for target in own_files.difference(pod.definition.get("volumes") or ()):
        mounts.pop(target, None)
    for target in sorted(mounts):
        _mount(pod, mounts[target], target, storage)
    tmpfs.read(pod)
    for part, kind in (("configs", "ConfigMap"), ("secrets", "Secret")):
        lent = {target: entry for name in reversed(lenders) for target, entry in _files_of(pod, name, part).items()}
        references = {target: entry for target, entry in lent.items() if target not in (*mounts, *own_files)}
        for target, reference in (references | pod.fields.named(part)).items():
            _reference(pod, reference, target, part, kind)
    anonymous.mount_image_volumes(pod, mounts)


def external_objects(project: Project, claims_by_key: Mapping[str, str]) -> set[tuple[str, str]]:
    """Return the kind and name of each volume, config and secret that the file declares external."""
    result = set()
    for part, kind in (("volumes", "PersistentVolumeClaim"), ("configs", "ConfigMap"), ("secrets", "Secret")):
        for key, definition in getattr(project, part).items():
            if is_external(part, key, definition):
                name = claims_by_key[key] if part == "volumes" else naming.label(declared_name(key, definition))
                result.add((kind, name))
    return result


def _lenders(pod: PodBuilder) -> dict[str, bool]:
    """Return the services whose mounts `volumes_from` brings in, even indirectly, each with whether it is read-only."""
    services = pod.building.project.services
    lenders: dict[str, bool] = {}
    entries = [(entry, False) for entry in pod.fields.texts("volumes_from")]
    while entries:
        entry, read_only = entries.pop(0)
        name, _, mode = entry.partition(":")
        if name not in services:
            pod.note("volumes_from", Blocker(f"{entry}: name a service of this file; other containers are not known"))
        elif name not in lenders:
            lenders[name] = read_only or mode == "ro"
            entries += [(further, lenders[name]) for further in services[name].get("volumes_from") or ()]
    return lenders


def _files_of(pod: PodBuilder, name: str, part: str) -> Mapping[str, Fields]:
    """Return a service's configs or secrets that come from `file:`, which `volumes_from` passes on.

    Docker bind-mounts those, and copies all others into the container.
    """
    project = pod.building.project
    return {
        target: Fields(entry, f"services.{name}.{part}.{target}")
        for target, entry in (project.services[name].get(part) or {}).items()
        if "file" in Fields(getattr(project, part).get(entry["source"]), f"{part}.{entry['source']}")
    }


def _mounts_of(pod: PodBuilder, name: str, *, read_only: bool) -> Mapping[str, Fields]:
    services = pod.building.project.services
    more = {"read_only": True} if read_only else {}
    image = pod.building.settings.images.get(pod.building.labels[name])
    in_memory = {str(entry).partition(":")[0].rstrip("/") for entry in services[name].get("tmpfs") or ()}
    volumes: dict[str, Document] = {
        path: {} for path in (image.facts.volumes if image else ()) if path not in in_memory
    }
    volumes |= services[name].get("volumes") or {}
    return {
        target: Fields({**volume, **more, _OWNER: name}, f"{pod.fields.path}.volumes_from.{target}")
        for target, volume in volumes.items()
        if volume.get("type") != "tmpfs"
    }


def _mount(pod: PodBuilder, mount: Fields, target: str, storage: Storage) -> None:
    kind, source = mount.text("type") or "volume", mount.text("source") or ""
    mount.take("target")
    read_only = {"readOnly": True} if mount.flag("read_only") else {}
    options, bind = mount.section("volume"), mount.section("bind")
    sub_path = {"subPath": path} if (path := options.text("subpath")) else {}
    memory, owner = mount.section("tmpfs"), mount.text(_OWNER) or ""
    is_filled = not options.flag("nocopy") and not owner
    image = mount.section("image")
    if written := mount.text(UNKNOWN_MODE):
        pod.note("volumes", f"{source}:{target} is read-only, although Compose ignores `{written}`; write `ro`")
    must_exist = "create_host_path" in bind and not bind.flag("create_host_path")
    propagation = _propagation(pod, bind, source)
    # Begin each note with the mount's target, since several mounts may have the same option.
    for fields, texts, prefix in (
        (mount, _MOUNT_NOTES, ""),
        (options, _VOLUME_NOTES, "volume."),
        (bind, _BIND_NOTES, "bind."),
    ):
        located = {key: text and type(text)(f"{target}: {text}") for key, text in texts.items()}
        pod.building.notes.leftovers(pod.service, fields, located, f"volumes.{prefix}")
    if not target.startswith("/"):
        raise ComposeError(f"{mount.path}: {target!r} must be an absolute path in the container")
    if kind == "tmpfs":
        tmpfs.mount(pod, target, memory, read_only=bool(read_only))
    elif kind == "bind":
        storage.binds.append(Bind(pod, Path(source), target, {**read_only, **propagation}, must_exist))
    elif kind == "image":
        inner = {"subPath": path.lstrip("/")} if (path := image.text("subpath")) else {}
        pod.mount(f"image-{naming.label(source, 40)}", {"image": {"reference": source}}, target, readOnly=True, **inner)
    elif kind != "volume":
        pod.note("volumes", Blocker(f"{target}: {kind} mounts are not supported"))
    elif source:
        _volume(pod, source, target, {**read_only, **sub_path}, storage)
    else:
        anonymous.mount(pod, target, {**read_only, **sub_path}, owner)
    # Fill an empty volume from the image, as Docker does. A volume that is really a bind mount is skipped, because it
    # has no mount at this point.
    if kind == "volume" and is_filled and any(m["mountPath"] == target for m in pod.container.get("volumeMounts", ())):
        pod.fill(target)


def _propagation(pod: PodBuilder, bind: Fields, source: str) -> Document:
    written = bind.text("propagation") or "rprivate"
    if written in ("private", "rprivate"):
        return {}
    if written not in _PROPAGATION:
        raise bind.wrong("propagation", written, f"private, rprivate, {', '.join(_PROPAGATION)}")
    if _PROPAGATION[written] == "Bidirectional" and not pod.container.get("securityContext", {}).get("privileged"):
        pod.note("volumes.bind.propagation", f"{source}: its own mounts reach the host only with `privileged: true`")
        return {"mountPropagation": "HostToContainer"}
    return {"mountPropagation": _PROPAGATION[written]}


def _volume(pod: PodBuilder, source: str, target: str, options: Document, storage: Storage) -> None:
    """Mount a named volume. It becomes a claim, unless it is a network share, a bind mount or a folder on each node."""
    building = pod.building
    volumes = building.project.volumes
    if source not in volumes:
        raise ComposeError(
            f"{pod.fields.path}.volumes: there is no volume {source}{did_you_mean(source, volumes)}",
            f"add it to the file: `volumes: {{{source}: }}`",
        )
    definition, field = Fields(volumes[source], f"volumes.{source}"), f"volumes.{source}"
    driver, settings = definition.text("driver") or "local", definition.pairs("driver_opts")
    external, own = definition.external(), extension.of_volume(building.project, source).left()
    building.notes.leftovers("", definition, {"name": "", "labels": _UNLABELLED}, f"{field}.")
    mount_options, claim = drivers.options_of(settings), building.claims[source]
    is_bound, is_plain = "bind" in mount_options, external or drivers.is_plain(driver, settings)
    has_class = "class" in own or "storage_class" in settings
    # A volume that has a claim stays a claim, even if the file now gives it a driver. Otherwise the data that services
    # have written to the claim would be left behind.
    has_claim = claim in building.settings.mounted.claims or claim in building.settings.mounted.present
    is_share = drivers.is_nfs(settings) or not (is_plain or is_bound or has_class or has_claim)
    if own and (external or is_bound or is_share):
        building.notes.add("", f"{field}.x-kybern", "it has no effect on an external or bound volume, or on a share")
    if "ro" in mount_options and (is_share or is_bound):
        options = {**options, "readOnly": True}
    every_node.guard_folder(pod, target)
    if is_share:
        _share(pod, source, target, options, driver, settings)
    elif is_bound:
        path = Path(absolute_path(settings.get("device") or "", building.project.folder), options.get("subPath", ""))
        storage.binds.append(Bind(pod, path, target, {"readOnly": True} if "readOnly" in options else {}))
    elif every_node.is_global(pod.definition) and not (external or has_class or has_claim):
        every_node.mount(pod, source, target, options, storage)
    else:
        if not is_plain and not has_class:
            text = f"it is the claim {claim}, without its driver or share; under another name it is converted anew"
            building.notes.add("", field, text)
        claims.of_volume(building, storage, source, settings, external=external)
        every_node.on_one_node(pod, source, claim)
        pod.writes_to_volume = pod.writes_to_volume or "readOnly" not in options
        pod.mount(naming.label(source), {"persistentVolumeClaim": {"claimName": claim}}, target, **options)


def _share(
    pod: PodBuilder, key: str, target: str, options: Document, driver: str, settings: Mapping[str, str | None]
) -> None:
    try:
        pod.mount(naming.label(key), drivers.share(pod, key, driver, settings), target, **options)
    except drivers.UnsupportedError as error:
        way_out = "`x-kybern: {class: NAME}` makes it a claim of that storage class, such as `local`"
        pod.note("volumes", Blocker(f"{key} cannot be mounted: {error}. In the volume, {way_out}"))
    pod.writes_to_volume = pod.writes_to_volume or "readOnly" not in options


# --- configs and secrets


@dataclass(frozen=True)
class _Source:
    """A config or secret of the Compose file: the name of its ConfigMap or Secret, and its key in there."""

    name: str
    key: str
    contents: bytes | None
    # Whether the contents come from `content:` or `environment:`.
    is_inline: bool = False
    # The status of its `file:`, if this computer has that file.
    status: os.stat_result | None = None


def _reference(pod: PodBuilder, entry: Fields, target: str, part: str, kind: str) -> None:
    """Mount a config or secret as a single file, at the path that it has under Compose."""
    name = entry.text("source") or target
    entry.take("target")
    mode = entry.take("mode")
    uid, gid = _id(pod, entry, part, "uid"), _id(pod, entry, part, "gid")
    pod.building.notes.leftovers(pod.service, entry, {}, f"{part}.")
    kind = "Secret" if _is_from_variables(pod.building.project, part, name) else kind
    source = _source(pod, name, part, kind)
    if source.contents is not None:
        pod.depend(source.contents)
    path = target if target.startswith("/") else f"{_SECRETS if part == 'secrets' else ''}/{target}"
    volume: Document = {"secretName" if kind == "Secret" else "name": source.name}
    if mode is not None:
        volume["defaultMode"] = _mode(mode, entry)
    elif source.is_inline:
        volume["defaultMode"] = _INLINE_MODE
    field = "secret" if kind == "Secret" else "configMap"
    where = str(PurePosixPath(path))
    kept = _attributes(pod, part, where, source, attributes.Written(volume.get("defaultMode"), uid, gid))
    pod.mount_copy(f"{part[:-1]}-{source.name}", {field: volume}, where, source.key, {source.key: kept} if kept else {})


def _attributes(
    pod: PodBuilder, part: str, target: str, source: _Source, written: attributes.Written
) -> FileAttributes | None:
    """Return the mode and owner of a mounted config or secret, or None if the volume's default mode is enough.

    The service's `mode`, `uid` and `gid` take precedence over the file's own.
    """
    plain, of_file = FileAttributes(_FILE_MODE), None
    if source.status is not None:
        plain = FileAttributes(mode_of(source.status))
        of_file = attributes.of_entries(pod, target, {source.key: source.status}).get(source.key)
    elif source.contents is not None and not source.is_inline:
        of_file = attributes.as_applied(pod, target).get(source.key)
    result = written.over(of_file or plain)
    of_volume = FileAttributes(_FILE_MODE if written.mode is None else written.mode)
    if source.status is not None and written.uid is None and attributes.loses_readers(of_file or plain, result):
        text = f"fewer users can read {target} than under Compose, which ignores `mode` and `gid` with `file:`"
        pod.note(part, Inherited(f"{text}; if the program cannot, set `uid` to its user's number"))
        if source.status.st_mode & stat.S_IROTH and written.gid is None:
            return replace(result, owner=replace(result.owner, yields=True))
    return None if of_file is None and result == of_volume else result


def _id(pod: PodBuilder, entry: Fields, part: str, key: str) -> int | None:
    if not (text := entry.text(key)):
        return None
    if re.fullmatch(r"[0-9]{1,10}", text) and int(text) <= MAX_ID:
        return int(text)
    pod.note(part, f"{key} {text} is ignored: it must be a number from 0 to {MAX_ID}")
    return None


def _mode(value: Any, entry: Fields) -> int:
    mode = value if isinstance(value, int) else int(value, 8) if re.fullmatch(r"0?o?[0-7]{3,4}", str(value)) else -1
    if not 0 <= mode <= 0o777:
        raise entry.wrong("mode", value, "a mode such as 0440")
    return mode


def _is_from_variables(project: Project, part: str, name: str) -> bool:
    """Return whether a config holds a variable's value, which the role `view` would read in a ConfigMap."""
    definition = Fields(project.configs.get(name) if part == "configs" else None, f"configs.{name}")
    has_values = "environment" in definition or project.has_variables(part, definition.take("content"))
    return has_values and not definition.external()


def _source(pod: PodBuilder, name: str, part: str, kind: str) -> _Source:
    building = pod.building
    definitions = getattr(building.project, part)
    if name not in definitions:
        raise ComposeError(
            f"{pod.fields.path}.{part}: the file has no {part[:-1]} {name}{did_you_mean(name, definitions)}"
        )
    definition = Fields(definitions[name], f"{part}.{name}")
    label = naming.label(declared_name(name, definitions[name]))
    if definition.external():
        key = key_of(definition.text("name") or name)
        text = f"it is external: the namespace must have a {kind} {label} with the key {key}"
        building.notes.add("", f"{part}.{name}", text)
        return _Source(label, key, None)
    file = Fields(definitions[name], definition.path).text("file")
    contents, status, missing = contents_of(building.project, definition, part)
    building.notes.leftovers("", definition, _SOURCE_NOTES, f"{part}.{name}.")
    key = key_of(Path(file).name) if file else key_of(name)
    # Secrets are rarely in git, so a colleague's checkout may lack the file. Keep what the cluster has.
    stored = building.settings.applied.get((kind, label), {})
    if part == "configs" and kind == "Secret":
        # Stored (0.6.0): it kept such a config in a ConfigMap.
        legacy, label = building.settings.applied.get(("ConfigMap", label), {}), label + naming.CONFIG_SUFFIX
        stored = building.settings.applied.get((kind, label), legacy)
    last = building.settings.last_manifests.get((kind, label), {})
    if contents is not None and file is None:
        lost_variables.check_config(pod, name, contents.decode(), content_of(stored or last, key))
    if contents is None and (contents := content_of(stored, key)) is not None:
        building.notes.add("", f"{part}.{name}", f"{missing}; the {kind} keeps the contents that it has in the cluster")
    if contents is None:
        building.notes.add("", f"{part}.{name}", missing)
        return _Source(label, key, None)
    building.add_object(content_object(kind, label, {key: contents}))
    return _Source(label, key, contents, is_inline=file is None, status=status)


class Contents(NamedTuple):
    """The contents of a config or secret. If `data` is None, `problem` says why this computer lacks them."""

    data: bytes | None
    # The status of its `file:`, if that was read.
    status: os.stat_result | None = None
    problem: str = ""


def contents_of(project: Project, definition: Fields, part: str) -> Contents:
    """Read a config or secret from its `environment:`, `file:` or `content:`, in that order of precedence."""
    file, variable, content = definition.text("file"), definition.text("environment"), definition.text("content")
    if variable is not None:
        value = project.variables.get(variable)
        return (
            Contents(None, problem=f"the variable {variable} is not set") if value is None else Contents(value.encode())
        )
    if file is not None:
        return _read_small_file(Path(file))
    if content is not None:
        return Contents(content.encode())
    return Contents(None, problem=f"it must say `file:`{', `content:`' if part == 'configs' else ''} or `environment:`")


def _read_small_file(path: Path) -> Contents:
    try:
        if (status := path.stat()).st_size > MAX_CONTENT_BYTES:
            return Contents(None, problem=f"{path} is too large: at most {MAX_CONTENT_BYTES} bytes")
        return Contents(path.read_bytes(), status)
    except OSError as error:
        return Contents(None, problem=f"cannot read {path} ({error.strerror})")
