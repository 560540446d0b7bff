"""Converts what a service mounts in memory: `tmpfs`, `shm_size`, and volumes of the type tmpfs."""

from __future__ import annotations

import re

from cli.compose import naming
from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.load.fields import Fields, quantity
from kybern.api.records.compose.like_docker import MAX_ID, SHARED_MEMORY_BYTES, TmpfsOptions

SHARED_MEMORY = "/dev/shm"  # noqa: S108 - a path in the container
_MAX_MODE = 0o7777
_VALUES = ("size", "mode", "uid", "gid")
_FLAGS = ("", "defaults", "ro", "rw", "exec", "noexec", "nosuid", "nodev", "relatime")


def read(pod: PodBuilder) -> None:
    """Read `tmpfs` and `shm_size`."""
    for entry in pod.fields.texts("tmpfs"):
        path, _, text = entry.partition(":")
        words = text.split(",")
        values = Fields(dict(word.split("=", 1) for word in words if "=" in word), f"{pod.fields.path}.tmpfs")
        if others := [word for word in words if word not in _FLAGS and word.partition("=")[0] not in _VALUES]:
            pod.note("tmpfs", f"{path} is mounted without {', '.join(others)}")
        options = TmpfsOptions(_mode(values), _id(values, "uid"), _id(values, "gid"), _flag(words, "exec", "noexec"))
        _mount(pod, path.rstrip("/") or "/", values.size("size"), options, read_only=bool(_flag(words, "ro", "rw")))
    if size := pod.fields.size("shm_size"):
        _mount(pod, SHARED_MEMORY, size, TmpfsOptions(), read_only=False)


def mount(pod: PodBuilder, target: str, fields: Fields, *, read_only: bool) -> None:
    """Mount a volume of the type tmpfs; `fields` is its section `tmpfs`."""
    _mount(pod, target, fields.size("size"), TmpfsOptions(mode=_mode(fields)), read_only=read_only)


def keep_shared_memory_apart(pod: PodBuilder) -> None:
    """Give a container its own /dev/shm, of Docker's size, unless it mounts one. Otherwise it would get its pod's."""
    if all(each["mountPath"] != SHARED_MEMORY for each in pod.container.get("volumeMounts", ())):
        _mount(pod, SHARED_MEMORY, SHARED_MEMORY_BYTES, TmpfsOptions(), read_only=False)


def _mount(pod: PodBuilder, path: str, size: int | None, options: TmpfsOptions, *, read_only: bool) -> None:
    name = pod.unused_volume_name(f"tmp-{naming.label(path, 40)}")
    volume = {"emptyDir": {"medium": "Memory", **({"sizeLimit": quantity(size)} if size else {})}}
    pod.mount(name, volume, path, **({"readOnly": True} if read_only else {}))
    pod.tmpfs[name] = options


def _flag(words: list[str], flag: str, opposite: str) -> bool | None:
    """Return whether a flag or its opposite comes last, as mount(8) decides, or None if neither is given."""
    return next((word == flag for word in reversed(words) if word in (flag, opposite)), None)


def _mode(fields: Fields) -> int:
    value = fields.take("mode")
    if value is None:
        return TmpfsOptions().mode
    mode = value if type(value) is int else int(value, 8) if re.fullmatch(r"(0o)?[0-7]{1,5}", str(value)) else -1
    if not 0 <= mode <= _MAX_MODE:
        raise fields.wrong("mode", value, "a mode such as 0700")
    return mode


def _id(fields: Fields, key: str) -> int:
    number = fields.whole(key) or 0
    if number > MAX_ID:
        raise fields.wrong(key, number, f"at most {MAX_ID}")
    return number
