"""Expands a service's short syntax, so that merging and reading deal with only one form.

Lists of `NAME=VALUE` become mappings; ports, mounts and references to configs and secrets become mappings with their
fields; relative paths become absolute.
"""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

from cli.compose.errors import ComposeError
from cli.compose.load.fields import describe_value, text_of
from cli.compose.load.yaml_tags import Override
from kybern.document import Document

_PAIRS = ("environment", "labels", "annotations", "sysctls")
_PORT = re.compile(r"(?:(?P<ip>\[[0-9a-fA-F:]+\]|[^:]*|[0-9a-fA-F]*::[0-9a-fA-F:]*?):)?(?:(?P<published>[0-9-]*):)?"
                   r"(?P<target>[0-9]+(?:-[0-9]+)?)(?:/(?P<protocol>\w+))?")  # fmt: skip
_PORT_MAPPING = re.compile(r"(?P<published>[0-9]+(?:-[0-9]+)?):(?P<target>[0-9]+(?:-[0-9]+)?)(?:/(?P<protocol>\w+))?")
_MODES = frozenset({"ro", "rw", "z", "Z", "cached", "delegated", "consistent", "nocopy", "copy", "shared", "slave",
                    "private", "rshared", "rslave", "rprivate", "U"})  # fmt: skip
_PROPAGATION = ("shared", "slave", "private", "rshared", "rslave", "rprivate")
MAX_PORTS = 1000
# An internal key of a port entry, for the range from which its published port was chosen.
PORT_CHOICE = "x-choice"
# An internal key of a mount entry, for a misspelling of `ro` such as `readonly`, which Compose ignores.
UNKNOWN_MODE = "x-mode"


def service(document: Any, path: str, folder: Path) -> Document:
    """Return a service with its short syntax expanded. Its relative paths start from `folder`.

    Raises:
        ComposeError: naming a field with invalid syntax.
    """
    if not isinstance(document, dict):
        raise ComposeError(f"{path} must be a mapping, not {describe_value(document)}")
    return _expanded(document, _EXPANDERS, path, folder)


def _expanded(
    document: Document, expanders: Mapping[str, Callable[[Any, str, Path], Any]], path: str, folder: Path
) -> Document:
    result = dict(document)
    for key, spell in expanders.items():
        if result.get(key) is not None:
            value = result[key]
            if isinstance(value, Override):
                result[key] = Override(None if value.value is None else spell(value.value, f"{path}.{key}", folder))
            else:
                result[key] = spell(value, f"{path}.{key}", folder)
    return result


def pairs(value: Any, path: str, _folder: Path | None = None) -> Document:
    """Return `{NAME: VALUE}` for a mapping, or for a list of `NAME=VALUE`."""
    if isinstance(value, dict):
        return value
    if not isinstance(value, list) or any(isinstance(v, dict | list) for v in value):
        raise ComposeError(f"{path} must be a mapping or a list of NAME=VALUE, not {describe_value(value)}")
    split = (text_of(v).partition("=") for v in value)
    return {name: text if sign else None for name, sign, text in split}


def _hosts(value: Any, path: str, _folder: Path) -> list[str]:
    """Return `extra_hosts` as one `NAME=ADDRESS` for each address. The file may also write `NAME:ADDRESS`."""
    if isinstance(value, dict):
        return [
            f"{name}={a or ''}" for name, each in value.items() for a in (each if isinstance(each, list) else [each])
        ]
    if not isinstance(value, list) or any(isinstance(v, dict | list) for v in value):
        raise ComposeError(f"{path} must be a mapping or a list of NAME=ADDRESS, not {describe_value(value)}")
    split = (str(entry).partition("=" if "=" in str(entry) else ":") for entry in value)
    return [f"{name}={address}" for name, _, addresses in split for address in addresses.split(",")]


def _named(default: Document | None) -> Callable[[Any, str, Path], Document]:
    def spell(value: Any, path: str, _folder: Path) -> Document:
        """Return `{NAME: ...}` for a mapping, or for a list of names."""
        if isinstance(value, dict):
            return {k: default if v is None else v for k, v in value.items()}
        if not isinstance(value, list) or any(isinstance(v, dict | list) for v in value):
            raise ComposeError(f"{path} must be a list of names or a mapping, not {describe_value(value)}")
        return {str(name): default for name in value}

    return spell


def _ports(value: Any, path: str, _folder: Path) -> list[Document]:
    if not isinstance(value, list):
        raise ComposeError(f"{path} must be a list, not {describe_value(value)}")
    result: list[Document] = []
    for number, item in enumerate(value):
        result += _port(item, f"{path}[{number}]")
        if len(result) > MAX_PORTS:
            raise ComposeError(f"{path} names more than {MAX_PORTS} ports")
    return result


def _port(item: Any, path: str) -> Iterable[Document]:
    if isinstance(item, dict):
        target, published, fields = item.get("target"), item.get("published"), dict(item)
    else:
        match = _PORT_MAPPING.fullmatch(str(item).strip()) or _PORT.fullmatch(str(item).strip())
        if match is None:
            raise ComposeError(
                f"{path}: {describe_value(item)} is not a port such as 80, 8080:80 or 127.0.0.1:8080:80/udp"
            )
        fields = {k: v for k, v in match.groupdict().items() if v}
        target, published = fields["target"], fields.get("published")
        if ip := fields.pop("ip", ""):
            fields["host_ip"] = ip.strip("[]")
    targets = _range(target, f"{path}.target")
    outside = _range(published, f"{path}.published") if published not in (None, "", 0, "0") else []
    if outside and len(outside) != len(targets):
        # A published range for a single container port means any port of that range. Take the first.
        if len(targets) > 1:
            raise ComposeError(f"{path}: {published} and {target} are ranges of different length")
        outside, fields[PORT_CHOICE] = outside[:1], published
    for index, port in enumerate(targets):
        yield {**fields, "target": port, "published": outside[index] if outside else None}


def _range(value: Any, path: str) -> list[int]:
    first, _, last = str(value).partition("-")
    if not first.isdecimal() or (last and not last.isdecimal()):
        raise ComposeError(f"{path} must be a port or a range of ports, not {describe_value(value)}")
    low, high = int(first), int(last or first)
    if not 0 < low <= high <= 65535 or high - low >= MAX_PORTS:
        raise ComposeError(f"{path}: {value} is not within 1 to 65535, or has more than {MAX_PORTS} ports")
    return list(range(low, high + 1))


def _mounts(value: Any, path: str, folder: Path) -> Document:
    """Return a service's mounts by target path, so that a later file's mount overrides an earlier file's."""
    if not isinstance(value, list):
        raise ComposeError(f"{path} must be a list, not {describe_value(value)}")
    result: Document = {}
    for number, item in enumerate(value):
        mount = dict(item) if isinstance(item, dict) else _short_mount(str(item), f"{path}[{number}]")
        if not isinstance(mount.get("target"), str):
            raise ComposeError(f"{path}[{number}].target must name a folder in the container")
        if mount.get("type") == "bind" and isinstance(mount.get("source"), str):
            mount["source"] = absolute_path(mount["source"], folder)
        result[posixpath.normpath(re.sub("^/+", "/", mount["target"]))] = mount
    return result


def _short_mount(item: str, path: str) -> Document:
    """Parse `[SOURCE:]TARGET[:MODES]`; a source that looks like a path or drive is a host path."""
    drive = re.match(r"[A-Za-z]:[\\/].*:/", item)
    head, rest = (item[:2], item[2:]) if drive else ("", item)
    parts = rest.split(":")
    parts[0] = head + parts[0]
    # Compose ignores modes that it does not know.
    has_modes = set(parts[-1].split(",")) <= _MODES or (len(parts) == 3 and parts[1].startswith("/"))
    modes = parts.pop().split(",") if len(parts) > 1 and has_modes and "/" not in parts[-1] else []
    unknown = [mode for mode in modes if mode not in _MODES and mode.startswith(("ro", "readonly"))]
    read_only = bool(unknown) or [mode for mode in modes if mode in ("ro", "rw")][-1:] == ["ro"]
    if len(parts) > 2 or not parts[-1]:
        raise ComposeError(f"{path}: {item!r} is not of the form SOURCE:TARGET or SOURCE:TARGET:ro")
    if len(parts) == 1:
        return {"type": "volume", "target": parts[0]}
    source, target = parts
    kind = "bind" if source[:1] in (".", "/", "~", "\\") or drive else "volume"
    mount: Document = {"type": kind, "source": source, "target": target, **({"read_only": True} if read_only else {})}
    for mode in modes:
        if mode in unknown:
            mount[UNKNOWN_MODE] = mode
        elif mode == "nocopy":
            mount["volume"] = {"nocopy": True}
        elif mode in ("z", "Z", *_PROPAGATION):
            mount.setdefault("bind", {})["propagation" if mode in _PROPAGATION else "selinux"] = mode
    return mount


def _references(value: Any, path: str, _folder: Path) -> Document:
    """Return a service's configs or secrets, by the path at which each is mounted."""
    if not isinstance(value, list):
        raise ComposeError(f"{path} must be a list, not {describe_value(value)}")
    references: Document = {}
    for number, item in enumerate(value):
        entry = dict(item) if isinstance(item, dict) else {"source": str(item)}
        if not isinstance(entry.get("source"), str):
            raise ComposeError(f"{path}[{number}].source must name one of the file's {path.rpartition('.')[2]}")
        folder = "/run/secrets" if path.endswith("secrets") else "/"
        references[posixpath.join(folder, str(entry.get("target") or entry["source"]))] = entry
    return references


def _env_files(value: Any, path: str, folder: Path) -> list[Document]:
    items = value if isinstance(value, list) else [value]
    entries = [dict(i) if isinstance(i, dict) else {"path": i} for i in items]
    for number, entry in enumerate(entries):
        if not isinstance(entry.get("path"), str):
            raise ComposeError(f"{path}[{number}] must name a file")
        entry["path"] = absolute_path(entry["path"], folder)
    return entries


def _texts(value: Any, path: str, _folder: Path) -> list[Any]:
    return value if isinstance(value, list) else [value]


def _paths(value: Any, path: str, folder: Path) -> list[str]:
    return [absolute_path(str(item), folder) for item in _texts(value, path, folder)]


def is_remote(context: str) -> bool:
    """Return whether a build context is a repository, a URL, an image or a service, rather than a local path."""
    return re.match(r"[a-z][a-z0-9+-]*://|git@|github\.com/|service:", context) is not None


def _build(value: Any, path: str, folder: Path) -> Document:
    def located(context: object) -> str:
        return str(context) if is_remote(str(context)) else absolute_path(str(context), folder)

    def contexts(value: Any, path: str, _folder: Path) -> Document:
        return {name: located(context) for name, context in pairs(value, path).items()}

    expanders: Mapping[str, Callable[[Any, str, Path], Any]] = {
        **dict.fromkeys(("args", "labels", "ssh"), pairs),
        "context": lambda context, *_: located(context),
        "additional_contexts": contexts,
        "extra_hosts": _hosts,
        "secrets": lambda *arguments: list(_references(*arguments).values()),
    }
    return _expanded(value if isinstance(value, dict) else {"context": value}, expanders, path, folder)


def _deploy(value: Any, path: str, _folder: Path) -> Document:
    if not isinstance(value, dict):
        raise ComposeError(f"{path} must be a mapping, not {describe_value(value)}")
    return _expanded(value, {"labels": pairs}, path, _folder)


def absolute_path(path: str, folder: Path) -> str:
    """Make a host path absolute, expanding `~`."""
    if re.match(r"[A-Za-z]:[\\/]", path):
        return path
    text = path.replace("\\", "/") if path.startswith((".\\", "..\\")) else path
    # Do not resolve symlinks: their targets may change.
    return os.path.normpath(folder / Path(text).expanduser())


_EXPANDERS: Mapping[str, Callable[[Any, str, Path], Any]] = {
    **dict.fromkeys(_PAIRS, pairs),
    "depends_on": _named({"condition": "service_started"}),
    "networks": _named(None),
    "ports": _ports,
    "volumes": _mounts,
    "configs": _references,
    "secrets": _references,
    "env_file": _env_files,
    "build": _build,
    "extra_hosts": _hosts,
    "label_file": _paths,
    "deploy": _deploy,
    **dict.fromkeys(("expose", "tmpfs", "dns", "dns_search", "dns_opt", "cap_add", "cap_drop", "security_opt",
                     "profiles", "links", "external_links", "group_add", "devices", "volumes_from"), _texts),
}  # fmt: skip
