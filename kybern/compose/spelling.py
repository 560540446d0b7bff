"""Expands a service's short syntax, so that merging and reading deal with only one form.

Lists of `NAME=VALUE` become mappings; ports, mounts and references to configs and secrets become mappings with their
fields; relative paths become absolute.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

from kybern.compose.errors import ComposeError
from kybern.compose.fields import said
from kybern.compose.text import Document, Override

_PAIRS = ("environment", "labels", "annotations", "sysctls", "extra_hosts")
_PORT = re.compile(r"(?:(?P<ip>\[[0-9a-fA-F:]+\]|[^:]*):)?(?:(?P<published>[0-9-]*):)?(?P<target>[0-9]+(?:-[0-9]+)?)"
                   r"(?:/(?P<protocol>\w+))?")  # fmt: skip
_TWO = re.compile(r"(?P<published>[0-9]+(?:-[0-9]+)?):(?P<target>[0-9]+(?:-[0-9]+)?)(?:/(?P<protocol>\w+))?")
_MODES = frozenset({"ro", "rw", "z", "Z", "cached", "delegated", "consistent", "nocopy", "copy", "shared", "slave",
                    "private", "rshared", "rslave", "rprivate", "U"})  # fmt: skip
MOST_PORTS = 1000


def service(document: Any, path: str, folder: Path) -> Document:
    """A service in long form; `folder` is what its paths are relative to.

    Raises:
        ComposeError: naming a field with invalid syntax.
    """
    if not isinstance(document, dict):
        raise ComposeError(f"{path} must be a mapping, not {said(document)}")
    result = dict(document)
    for key, spell in _SPELLINGS.items():
        if result.get(key) is not None:
            value = result[key]
            if isinstance(value, Override):
                result[key] = Override(None if value.value is None else spell(value.value, f"{path}.{key}", folder))
            else:
                result[key] = spell(value, f"{path}.{key}", folder)
    return result


def pairs(value: Any, path: str, _folder: Path | None = None) -> Document:
    """`{NAME: VALUE}`, which may be written as a list of `NAME=VALUE`."""
    if isinstance(value, dict):
        return value
    if not isinstance(value, list) or any(isinstance(v, dict | list) for v in value):
        raise ComposeError(f"{path} must be a mapping or a list of NAME=VALUE, not {said(value)}")
    # A host may be written with a colon too.
    split = (re.split(r"[=:]" if path.endswith("extra_hosts") else "=", str(v), maxsplit=1) for v in value)
    return {p[0].strip() if len(p) > 1 else p[0]: p[1] if len(p) > 1 else None for p in split}


def _named(default: Document | None) -> Callable[[Any, str, Path], Document]:
    def spell(value: Any, path: str, _folder: Path) -> Document:
        """`{NAME: ...}`, which may be written as a list of names."""
        if isinstance(value, dict):
            return {k: default if v is None else v for k, v in value.items()}
        if not isinstance(value, list) or any(isinstance(v, dict | list) for v in value):
            raise ComposeError(f"{path} must be a list of names or a mapping, not {said(value)}")
        return {str(name): default for name in value}

    return spell


def _ports(value: Any, path: str, _folder: Path) -> list[Document]:
    if not isinstance(value, list):
        raise ComposeError(f"{path} must be a list, not {said(value)}")
    result: list[Document] = []
    for number, item in enumerate(value):
        result += _port(item, f"{path}[{number}]")
        if len(result) > MOST_PORTS:
            raise ComposeError(f"{path} names more than {MOST_PORTS} ports")
    return result


def _port(item: Any, path: str) -> Iterable[Document]:
    if isinstance(item, dict):
        target, published, rest = item.get("target"), item.get("published"), dict(item)
    else:
        match = _TWO.fullmatch(str(item).strip()) or _PORT.fullmatch(str(item).strip())
        if match is None:
            raise ComposeError(f"{path}: {said(item)} is not a port such as 80, 8080:80 or 127.0.0.1:8080:80/udp")
        rest = {k: v for k, v in match.groupdict().items() if v}
        target, published = rest["target"], rest.get("published")
        if ip := rest.pop("ip", ""):
            rest["host_ip"] = ip.strip("[]")
    targets = _range(target, f"{path}.target")
    outside = _range(published, f"{path}.published") if published not in (None, "") else []
    if outside and len(outside) != len(targets):
        # A choice of ports for one container: the first will do.
        if len(targets) > 1:
            raise ComposeError(f"{path}: {published} and {target} are ranges of different length")
        outside = outside[:1]
    for index, port in enumerate(targets):
        yield {**rest, "target": port, "published": outside[index] if outside else None}


def _range(value: Any, path: str) -> list[int]:
    first, _, last = str(value).partition("-")
    if not first.isdecimal() or (last and not last.isdecimal()):
        raise ComposeError(f"{path} must be a port or a range of ports, not {said(value)}")
    low, high = int(first), int(last or first)
    if not 0 < low <= high <= 65535 or high - low >= MOST_PORTS:
        raise ComposeError(f"{path}: {value} is not within 1 to 65535, or has more than {MOST_PORTS} ports")
    return list(range(low, high + 1))


def _mounts(value: Any, path: str, folder: Path) -> Document:
    """Mounts keyed by target path, so that a later file overrides an earlier one."""
    if not isinstance(value, list):
        raise ComposeError(f"{path} must be a list, not {said(value)}")
    result: Document = {}
    for number, item in enumerate(value):
        mount = dict(item) if isinstance(item, dict) else _short_mount(str(item), f"{path}[{number}]")
        if not isinstance(mount.get("target"), str):
            raise ComposeError(f"{path}[{number}].target must name a folder in the container")
        if mount.get("type") == "bind" and isinstance(mount.get("source"), str):
            mount["source"] = rooted(mount["source"], folder)
        result[mount["target"].rstrip("/") or "/"] = mount
    return result


def _short_mount(item: str, path: str) -> Document:
    """Parse `[SOURCE:]TARGET[:MODES]`; a source that looks like a path or drive is a host path."""
    drive = re.match(r"[A-Za-z]:[\\/]", item)
    head, rest = (item[:2], item[2:]) if drive else ("", item)
    parts = rest.split(":")
    parts[0] = head + parts[0]
    modes = parts.pop().split(",") if len(parts) > 1 and set(parts[-1].split(",")) <= _MODES else []
    if len(parts) > 2 or not parts[-1]:
        raise ComposeError(f"{path}: {item!r} is not of the form SOURCE:TARGET or SOURCE:TARGET:ro")
    if len(parts) == 1:
        return {"type": "volume", "target": parts[0]}
    source, target = parts
    kind = "bind" if source[:1] in (".", "/", "~", "\\") or drive else "volume"
    return {"type": kind, "source": source, "target": target, **({"read_only": True} if "ro" in modes else {})}


def _references(value: Any, path: str, _folder: Path) -> Document:
    """Configs or secrets of a service, by the name of the file that they become."""
    if not isinstance(value, list):
        raise ComposeError(f"{path} must be a list, not {said(value)}")
    found: Document = {}
    for number, item in enumerate(value):
        entry = dict(item) if isinstance(item, dict) else {"source": str(item)}
        if not isinstance(entry.get("source"), str):
            raise ComposeError(f"{path}[{number}].source must name one of the file's {path.rpartition('.')[2]}")
        found[str(entry.get("target") or entry["source"])] = entry
    return found


def _env_files(value: Any, path: str, folder: Path) -> list[Document]:
    items = value if isinstance(value, list) else [value]
    entries = [dict(i) if isinstance(i, dict) else {"path": i} for i in items]
    for number, entry in enumerate(entries):
        if not isinstance(entry.get("path"), str):
            raise ComposeError(f"{path}[{number}] must name a file")
        entry["path"] = rooted(entry["path"], folder)
    return entries


def _texts(value: Any, path: str, _folder: Path) -> list[Any]:
    return value if isinstance(value, list) else [value]


def _build(value: Any, path: str, _folder: Path) -> Document:
    return value if isinstance(value, dict) else {"context": value}


def _deploy(value: Any, path: str, _folder: Path) -> Document:
    if not isinstance(value, dict):
        raise ComposeError(f"{path} must be a mapping, not {said(value)}")
    labels: Mapping[str, Any] = {"labels": pairs(value["labels"], f"{path}.labels")} if value.get("labels") else {}
    return {**value, **labels}


def rooted(path: str, folder: Path) -> str:
    """Make a host path absolute, expanding `~`."""
    if re.match(r"[A-Za-z]:[\\/]", path):
        return path
    text = path.replace("\\", "/") if path.startswith((".\\", "..\\")) else path
    # Do not resolve symlinks: their targets may change.
    return os.path.normpath(folder / Path(text).expanduser())


_SPELLINGS: Mapping[str, Callable[[Any, str, Path], Any]] = {
    **dict.fromkeys(_PAIRS, pairs),
    "depends_on": _named({"condition": "service_started"}),
    "networks": _named(None),
    "ports": _ports,
    "volumes": _mounts,
    "configs": _references,
    "secrets": _references,
    "env_file": _env_files,
    "build": _build,
    "deploy": _deploy,
    **dict.fromkeys(("expose", "tmpfs", "dns", "dns_search", "dns_opt", "cap_add", "cap_drop", "security_opt",
                     "profiles", "links", "external_links", "group_add", "devices", "volumes_from"), _texts),
}  # fmt: skip
