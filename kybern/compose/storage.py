"""What a service mounts: volumes, files and folders of the host, tmpfs, configs and secrets."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Any

from kybern.compose import naming
from kybern.compose.contents import content_object
from kybern.compose.errors import ComposeError
from kybern.compose.fields import Fields, quantity
from kybern.compose.pods import MOST_CONTENT, Building, Pod
from kybern.compose.project import meant
from kybern.compose.text import Document

_DOCKER_SOCKETS = ("/var/run/docker.sock", "/run/docker.sock")
_MOST_FILES = 100
_SECRETS = "/run/secrets"
# Mount options that have no equivalent and can be ignored.
_QUIET = ("consistency", "volume", "bind")


def read(pod: Pod) -> None:
    """Read the fields that mount something."""
    mounts = dict(pod.fields.named("volumes"))
    for other in pod.fields.texts("volumes_from"):
        mounts = {**_mounts_of(pod, other), **mounts}
    left_out: list[str] = []
    # Parents first: a volume inside a skipped folder shows the image's contents.
    for target in sorted(mounts):
        _mount(pod, mounts[target], target, left_out)
    for entry in pod.fields.texts("tmpfs"):
        path, _, options = entry.partition(":")
        said = re.search(r"(?:^|,)size=([^,]+)", options)
        _memory(pod, path, Fields({"size": said[1] if said else None}, f"{pod.fields.path}.tmpfs").size("size"))
    if (size := pod.fields.size("shm_size")) is not None:
        _memory(pod, "/dev/shm", size)  # noqa: S108 - where shared memory is
    for part, kind in (("configs", "ConfigMap"), ("secrets", "Secret")):
        for target, reference in pod.fields.named(part).items():
            _reference(pod, reference, target, part, kind)


def _mounts_of(pod: Pod, other: str) -> Mapping[str, Fields]:
    name, _, mode = other.partition(":")
    services = pod.building.project.services
    if name not in services:
        pod.note("volumes_from", f"{other}: name a service of this file; containers outside of it are not known")
        return {}
    more = {"read_only": True} if mode == "ro" else {}
    volumes = (services[name].get("volumes") or {}).items()
    return {t: Fields({**v, **more}, f"{pod.fields.path}.volumes_from.{t}") for t, v in volumes if v.get("source")}


def _mount(pod: Pod, mount: Fields, target: str, left_out: list[str]) -> None:
    kind, source = mount.text("type") or "volume", mount.text("source") or ""
    mount.take("target")
    read_only = {"readOnly": True} if mount.flag("read_only") else {}
    options = mount.section("volume") if kind == "volume" else Fields(None, mount.path)
    sub_path = {"subPath": path} if (path := options.text("subpath")) else {}
    tmpfs = mount.section("tmpfs")
    for key in _QUIET:
        mount.take(key)
    pod.building.notes.leftovers(pod.service, mount, {}, "volumes.")
    if not target.startswith("/"):
        raise ComposeError(f"{mount.path}: {target!r} must be an absolute path in the container")
    if kind == "tmpfs":
        _memory(pod, target, tmpfs.size("size"))
    elif kind == "bind":
        if not _bind(pod, source, target, read_only):
            left_out.append(target)
    elif kind != "volume":
        pod.note("volumes", f"{target}: {kind} mounts are not supported")
    elif source:
        _volume(pod, source, target, {**read_only, **sub_path})
    elif not any(target.startswith(f"{folder}/") for folder in left_out):
        pod.note("volumes", f"{target}: an anonymous volume is deleted with the pod; name it to keep the data")


def _memory(pod: Pod, path: str, size: int | None) -> None:
    volume = {"emptyDir": {"medium": "Memory", **({"sizeLimit": quantity(size)} if size else {})}}
    pod.mount(f"tmp-{naming.label(path, 40)}", volume, path)


def _volume(pod: Pod, source: str, target: str, options: Document) -> None:
    """A named volume becomes a claim, which any number of services may mount."""
    building = pod.building
    volumes = building.project.volumes
    if source not in volumes:
        raise ComposeError(
            f"{pod.fields.path}.volumes: there is no volume {source}{meant(source, volumes)}",
            f"add it to the file: `volumes: {{{source}: }}`",
        )
    definition = Fields(volumes[source], f"volumes.{source}")
    driver = definition.pairs("driver_opts")
    devices, how = driver.get("device") or "", driver.get("o") or ""
    if driver.get("type") in ("nfs", "nfs4") and (server := re.search(r"addr=([^,]+)", how)):
        share = {"server": server[1], "path": devices.lstrip(":")}
        pod.mount(naming.label(source), {"nfs": share}, target, **options)
    elif "bind" in how.split(","):
        _bind(pod, devices, target, options)
    else:
        name = _claim(building, source, definition, driver)
        pod.keeps = pod.keeps or "readOnly" not in options
        pod.mount(naming.label(source), {"persistentVolumeClaim": {"claimName": name}}, target, **options)


def _claim(building: Building, source: str, definition: Fields, driver: Mapping[str, str | None]) -> str:
    """The claim name for a volume. An external volume's claim must already exist."""
    external = definition.take("external")
    name = definition.text("name") or (external.get("name") if isinstance(external, dict) else None) or source
    label = naming.label(name)
    if external:
        text = f"it is external: the namespace must have a PersistentVolumeClaim {label}"
        building.notes.add("", f"volumes.{source}", text)
        return label
    kind = definition.text("driver") or "local"
    if kind != "local":
        building.notes.add("", f"volumes.{source}.driver", f"{kind}: the default storage class is used instead")
    storage_class = driver.get("storage_class")
    unknown = set(driver) - {"size", "storage_class"}
    if unknown:
        text = f"{', '.join(sorted(unknown))}: the storage class says how volumes are made"
        building.notes.add("", f"volumes.{source}.driver_opts", text)
    size = Fields({"size": driver.get("size")}, f"{definition.path}.driver_opts").size("size")
    building.keep(_claim_object(label, quantity(size) if size else building.settings.volume_size, storage_class))
    return label


def _claim_object(name: str, size: str, storage_class: str | None) -> Document:
    spec: Document = {
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": size}},
        **({"storageClassName": storage_class} if storage_class else {}),
    }
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec}


# --- files and folders of the host


def _bind(pod: Pod, source: str, target: str, options: Document) -> bool:
    """Convert a bind mount; returns whether that was possible."""
    path = Path(source)
    if pod.building.settings.folders_on:
        pod.mount(f"host-{naming.label(source, 40)}", {"hostPath": {"path": source}}, target, **options)
        pod.spec.setdefault("nodeSelector", {})["kubernetes.io/hostname"] = pod.building.settings.folders_on
        return True
    if source in _DOCKER_SOCKETS:
        pod.note("volumes", f"{source}: pods have no Docker socket; use the cluster's API with a ServiceAccount")
        return False
    if not path.exists() and not path.suffix and not PurePosixPath(target).suffix:
        _empty_folder(pod, source, target, options)
        return True
    try:
        files = _files_of(path, read_only="readOnly" in options)
    except _NotTaken as reason:
        pod.note("volumes", f"{source}: {reason}")
        return False
    name = f"{pod.label}-{naming.label(path.name, 30)}"
    if len({o["metadata"]["name"] for o in pod.building.objects.values()} & {name}):
        name = f"{name[:50]}-{naming.label(source, 10)[-8:]}"
    pod.building.keep(content_object("ConfigMap", name, files))
    pod.depend(files)
    options = {k: v for k, v in options.items() if k != "readOnly"}
    only = {"subPath": next(iter(files))} if path.is_file() else {}
    pod.mount(name, {"configMap": {"name": name}}, target, readOnly=True, **options, **only)
    return True


def _empty_folder(pod: Pod, source: str, target: str, options: Document) -> None:
    """Docker creates a missing host folder; use a persistent volume in its place."""
    building = pod.building
    name = naming.label(f"folder-{os.path.relpath(source, building.project.folder)}")
    building.keep(_claim_object(name, building.settings.volume_size, None))
    pod.note("volumes", f"{source}: there is no such folder here; an empty volume, {name}, takes its place")
    pod.keeps = True
    pod.mount(name, {"persistentVolumeClaim": {"claimName": name}}, target, **options)


class _NotTaken(Exception):  # noqa: N818 - not an error: it is told
    """The reason a host path cannot be converted."""


_ON_A_NODE = "put it into the image or a volume, or name the node that has it: --host-folders-on NODE"


def _files_of(path: Path, *, read_only: bool) -> dict[str, bytes]:
    """The files that a ConfigMap can hold, by key."""
    try:
        if path.is_file():
            if path.stat().st_size > MOST_CONTENT:
                raise _NotTaken(f"the file is too large for a ConfigMap; {_ON_A_NODE}")
            return {_key(path.name): path.read_bytes()}
        if not path.exists():
            raise _NotTaken(f"it does not exist; {_ON_A_NODE}")
        if not path.is_dir():
            raise _NotTaken(f"it is neither a file nor a folder; {_ON_A_NODE}")
        if not read_only:
            raise _NotTaken(f"a folder of this host; {_ON_A_NODE} (one with a few small files can be mounted `:ro`)")
        files: dict[str, bytes] = {}
        left = MOST_CONTENT
        for entry in sorted(path.iterdir()):
            left -= entry.stat().st_size if entry.is_file() else MOST_CONTENT
            if left < 0 or len(files) == _MOST_FILES or _key(entry.name) != entry.name:
                raise _NotTaken(f"the folder has more than a few small files; {_ON_A_NODE}")
            files[entry.name] = entry.read_bytes()
        return files
    except OSError as error:
        raise _NotTaken(f"it cannot be read ({error.strerror}); {_ON_A_NODE}") from error


def _key(name: str) -> str:
    """The key of a file in a ConfigMap or Secret."""
    return re.sub(r"[^-._a-zA-Z0-9]", "_", name).lstrip(".") or "file"


# --- configs and secrets


@dataclass(frozen=True)
class _Source:
    """A config or secret of the file: the object that holds it, and under which key."""

    name: str
    key: str
    contents: bytes | None


def _reference(pod: Pod, entry: Fields, target: str, part: str, kind: str) -> None:
    """Mount a config or secret as the file that it is in Compose."""
    name = entry.text("source") or target
    entry.take("target")
    mode = entry.take("mode")
    for key in ("uid", "gid"):
        entry.take(key)
    pod.building.notes.leftovers(pod.service, entry, {}, f"{part}.")
    source = _source(pod, name, part, kind)
    if source.contents is not None:
        pod.depend(source.contents)
    path = target if target.startswith("/") else f"{_SECRETS if part == 'secrets' else ''}/{target}"
    volume: Document = {"secretName" if kind == "Secret" else "name": source.name}
    if mode is not None:
        volume["defaultMode"] = _mode(mode, entry)
    field = "secret" if kind == "Secret" else "configMap"
    where = str(PurePosixPath(path))
    pod.mount(f"{part[:-1]}-{source.name}", {field: volume}, where, subPath=source.key, readOnly=True)


def _mode(value: Any, entry: Fields) -> int:
    mode = value if isinstance(value, int) else int(value, 8) if re.fullmatch(r"0?o?[0-7]{3,4}", str(value)) else -1
    if not 0 <= mode <= 0o777:
        raise entry.wrong("mode", value, "a mode such as 0440")
    return mode


def _source(pod: Pod, name: str, part: str, kind: str) -> _Source:
    building = pod.building
    known = getattr(building.project, part)
    if name not in known:
        raise ComposeError(f"{pod.fields.path}.{part}: the file has no {part[:-1]} {name}{meant(name, known)}")
    definition = Fields(known[name], f"{part}.{name}")
    label = naming.label(definition.text("name") or name)
    if definition.take("external"):
        key = _key(definition.text("name") or name)
        text = f"it is external: the namespace must have a {kind} {label} with the key {key}"
        building.notes.add("", f"{part}.{name}", text)
        return _Source(label, key, None)
    file, variable, content = definition.text("file"), definition.text("environment"), definition.text("content")
    key = _key(Path(file).name) if file else _key(name)
    contents = content.encode() if content is not None else None
    missing = f"it must say `file:`{', `content:`' if part == 'configs' else ''} or `environment:`"
    if variable is not None:
        value = building.project.variables.get(variable)
        contents, missing = value.encode() if value is not None else None, f"the variable {variable} is not set"
    elif file is not None:
        contents, missing = _small_file(Path(file))
    if contents is None:
        way = f"kubectl create {'secret generic' if kind == 'Secret' else 'configmap'} {label} --from-file={key}=FILE"
        text = f"{missing}; its services wait until it exists: {way} --namespace={building.namespace}"
        building.notes.add("", f"{part}.{name}", text)
        return _Source(label, key, None)
    building.keep(content_object(kind, label, {key: contents}))
    return _Source(label, key, contents)


def _small_file(path: Path) -> tuple[bytes | None, str]:
    """A file's contents, or why there are none."""
    try:
        if path.stat().st_size > MOST_CONTENT:
            return None, f"{path} is too large: at most {MOST_CONTENT} bytes"
        return path.read_bytes(), ""
    except OSError as error:
        return None, f"cannot read {path} ({error.strerror})"
