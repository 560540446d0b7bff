"""Converts `devices`. Each becomes a hostPath volume, which Pod Security checks and the node mounts as a device."""

from __future__ import annotations

import posixpath
from typing import get_args

from cli.compose import naming
from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.load.fields import Fields
from kybern.api.records.compose.like_docker import DevicePermissions
from kybern.api.wellknown import LABEL_HOSTNAME

_PERMISSIONS: dict[frozenset[str], DevicePermissions] = {frozenset(text): text for text in get_args(DevicePermissions)}


def read(pod: PodBuilder) -> None:
    """Read `devices`."""
    entries = pod.fields.take("devices") or []
    if not isinstance(entries, list):
        raise pod.fields.wrong("devices", entries, "a list")
    # Of several devices at one path, as after merging files, the last counts.
    devices = {}
    for index, entry in enumerate(entries):
        fields = Fields(_long_syntax(entry) if isinstance(entry, str) else entry, f"{pod.fields.path}.devices[{index}]")
        source = posixpath.normpath(fields.text("source") or "")
        if not f"{source}/".startswith("/dev/"):
            pod.note("devices", f"{source} is left out: name a path below /dev, or use a device plugin")
            continue
        target, letters = fields.text("target") or source, fields.text("permissions") or "rwm"
        pod.building.notes.leftovers(pod.service, fields, {}, "devices.")
        if not target.startswith("/"):
            raise fields.wrong("target", target, "an absolute path in the container")
        if frozenset(letters) not in _PERMISSIONS:
            raise fields.wrong("permissions", letters, "letters of rwm")
        devices[target] = source, _PERMISSIONS[frozenset(letters)]
    for target, (source, permissions) in devices.items():
        _mount(pod, source, target, permissions)


def _long_syntax(text: str) -> dict[str, str]:
    parts = text.split(":", 2)
    if len(parts) == 2 and frozenset(parts[1]) in _PERMISSIONS:
        parts.insert(1, "")
    return dict(zip(("source", "target", "permissions"), parts, strict=False))


def _mount(pod: PodBuilder, source: str, target: str, permissions: DevicePermissions) -> None:
    name = pod.unused_volume_name(naming.label(source, 40))
    pod.mount(name, {"hostPath": {"path": source}}, target)
    pod.devices[name] = permissions
    # Most devices serve one process at a time, so the old pod must stop before the new pod starts.
    pod.writes_to_host = True
    if node := pod.building.settings.folders_on:
        pod.spec.setdefault("nodeSelector", {})[LABEL_HOSTNAME] = node
    else:
        pod.remark("devices", "they are the devices of the service's node; `deploy.placement.constraints` chooses it")
