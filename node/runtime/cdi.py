"""The Container Device Interface, for runtimes that do not know it.

Reads the vendors' files in `SPEC_DIRECTORIES`, and turns a device's edits into variables, mounts, device nodes and
groups. What only the runtime itself could do, such as running hooks, is refused.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import yaml

from kybern.struct import Frozen
from node.runtime.interface import ContainerConfig, ContainerRuntimeError, Device, Mount

# A device in a later directory hides one of the same name in an earlier one.
SPEC_DIRECTORIES = (Path("/etc/cdi"), Path("/var/run/cdi"))
# Plugins that predate the CRI's field list their devices in annotations.
_ANNOTATION_PREFIX = "cdi.k8s.io/"
_PROPAGATION = {"rslave": "rslave", "slave": "rslave", "rshared": "rshared", "shared": "rshared"}


class _DeviceNode(Frozen, rename="camel"):
    path: str
    host_path: str = ""
    permissions: str = ""


class _Mount(Frozen, rename="camel"):
    host_path: str
    container_path: str
    type: str = ""
    options: tuple[str, ...] = ()


class _Edits(Frozen, rename="camel", forbid_unknown_fields=True):
    env: tuple[str, ...] = ()
    device_nodes: tuple[_DeviceNode, ...] = ()
    mounts: tuple[_Mount, ...] = ()
    additional_gids: tuple[int, ...] = ()
    hooks: Any = None
    intel_rdt: Any = None
    net_devices: Any = None


class _Device(Frozen, rename="camel"):
    # YAML files have GPU 0 with and without quotes.
    name: str | int
    container_edits: _Edits = _Edits()


class _Spec(Frozen, rename="camel"):
    kind: str
    devices: tuple[_Device, ...]
    container_edits: _Edits = _Edits()


def requested(config: ContainerConfig) -> list[str]:
    """The names of a container's CDI devices."""
    lists = (value for key, value in sorted(config.annotations.items()) if key.startswith(_ANNOTATION_PREFIX))
    return list(dict.fromkeys((*config.cdi_devices, *(name for text in lists for name in text.split(",") if name))))


def inject(config: ContainerConfig) -> ContainerConfig:
    """The configuration with the edits of its CDI devices in place of their names. Blocks.

    Raises:
        ContainerRuntimeError: when a device is unknown, or needs a runtime that knows CDI.
    """
    names = requested(config)
    devices, problems = _read(SPEC_DIRECTORIES)
    if unknown := [name for name in names if name not in devices]:
        places = " or ".join(map(str, SPEC_DIRECTORIES))
        text = f"unresolvable CDI devices {', '.join(unknown)}: no file in {places} defines them"
        raise ContainerRuntimeError("; ".join((text, *problems)), reason="CreateContainerError")
    for name in names:
        for edits in devices[name]:
            if feature := _unsupported(edits):
                text = f"the CDI device {name} needs {feature}, which takes a runtime with CDI enabled"
                raise ContainerRuntimeError(f"{text} (Docker 28.2, containerd 2, CRI-O)", reason="CreateContainerError")
            config = _apply(config, edits)
    annotations = {key: value for key, value in config.annotations.items() if not key.startswith(_ANNOTATION_PREFIX)}
    return replace(config, cdi_devices=(), annotations=annotations)


def _read(directories: Sequence[Path]) -> tuple[dict[str, tuple[_Edits, _Edits]], list[str]]:
    """By qualified name, the edits of a device's file and its own; and what is wrong with the other files."""
    devices: dict[str, tuple[_Edits, _Edits]] = {}
    problems: list[str] = []
    for directory in directories:
        sources: dict[str, Path] = {}
        for path, spec in _specs(directory, problems):
            for device in spec.devices:
                name = f"{spec.kind}={device.name}"
                if name in sources:
                    problems.append(f"both {sources[name]} and {path} define {name}")
                    devices.pop(name, None)
                else:
                    sources[name], devices[name] = path, (spec.container_edits, device.container_edits)
    return devices, problems


def _specs(directory: Path, problems: list[str]) -> Iterator[tuple[Path, _Spec]]:
    for path in sorted((*directory.glob("*.json"), *directory.glob("*.yaml"))):
        try:
            load = json.loads if path.suffix == ".json" else yaml.safe_load
            spec = msgspec.convert(load(path.read_bytes()), _Spec)
        except (OSError, ValueError, yaml.YAMLError, msgspec.ValidationError) as error:
            problems.append(f"{path} is not valid: {error}")
        else:
            yield path, spec


def _unsupported(edits: _Edits) -> str:
    features = {"hooks": edits.hooks, "intelRdt": edits.intel_rdt, "netDevices": edits.net_devices}
    for mount in edits.mounts:
        if mount.type not in ("", "bind", "none") and not {"bind", "rbind"} & set(mount.options):
            return f"a mount of the type {mount.type}"
    return next((name for name, value in features.items() if value), "")


def _apply(config: ContainerConfig, edits: _Edits) -> ContainerConfig:
    mounts = (
        Mount(
            Path(mount.host_path),
            mount.container_path,
            "ro" in mount.options,
            next((_PROPAGATION[option] for option in mount.options if option in _PROPAGATION), "private"),
        )
        for mount in edits.mounts
    )
    # Runtimes take no device without permissions; `m` alone neither reads nor writes it.
    nodes = (
        Device(Path(node.host_path or node.path), node.path, permissions=node.permissions.replace("none", "m"))
        for node in edits.device_nodes
    )
    env = dict(config.env) | {name: value for name, _, value in (entry.partition("=") for entry in edits.env)}
    groups = dict.fromkeys((*config.security.supplemental_groups, *filter(None, edits.additional_gids)))
    security = replace(config.security, supplemental_groups=tuple(groups))
    return replace(config.with_paths(mounts, nodes), env=list(env.items()), security=security)
