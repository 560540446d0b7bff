"""The keys of the Compose specification's schema that are not generated both present and absent, and why."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from kybern.document import Document
from kybern.errors import UserError

# The keys that are not generated, with everything below them. A leading dot stands for `services.*.`.
NOT_GENERATED = {
    "Only for Windows.": ".cpu_count .cpu_percent .credential_spec .isolation",
    "Only Swarm acts on it.": """
        .deploy.resources.reservations.generic_resources configs.*.template_driver configs.*.external
        secrets.*.template_driver secrets.*.driver secrets.*.driver_opts secrets.*.external""",
    "It needs hardware, a kernel feature or a plugin that a lab may lack.": """.gpus .blkio_config .storage_opt .runtime
        .deploy.resources.reservations.devices .cpu_rt_period .cpu_rt_runtime .mem_swappiness .oom_kill_disable
        .volumes.bind.selinux .models models .provider volumes.*.driver_opts""",
    "It reaches out of the lab, into the machine.": ".cgroup_parent .device_cgroup_rules .use_api_socket .pid .uts",
    "It names an outside thing.": ".external_links networks.*.external volumes.*.external .pull_refresh_after",
    "It needs a newer engine than Debian 12 has.": """.healthcheck.start_interval .volumes.image .volumes.volume.subpath
        .volumes.volume.labels .volumes.bind.recursive .networks.*.gw_priority .networks.*.interface_name
        .networks.*.mac_address .networks.*.driver_opts networks.*.enable_ipv4""",
    "Kybern does not carry it out, and the apply says so.": """networks.*.ipam .networks.*.ipv4_address
        .networks.*.ipv6_address .networks.*.link_local_ips .pre_start .develop""",
    "Both sides pass it to the same builder, and most of these need BuildKit.": """.build.additional_contexts
        .build.cache_from .build.cache_to .build.dockerfile_inline .build.entitlements
        .build.isolation .build.no_cache_filter .build.platforms .build.privileged .build.provenance
        .build.sbom .build.secrets .build.shm_size .build.ssh .build.ulimits""",
}
# The optional keys that are present wherever their parent is.
NEVER_ABSENT = {
    "The comparison tells projects, services and probes apart by it.": "name services .environment",
    "Without it, a service would inherit the ports and names of another probe.": ".extends.file",
    "Its parent says nothing without it.": """.deploy.placement.preferences.spread .deploy.restart_policy.condition
        include.path""",
}
_MAX_SCHEMA_BYTES = 1_000_000


def schema_of(program: Path) -> Document:
    """The schema with which this Docker Compose validates files. The program has it as plain text."""
    data = program.read_bytes()
    title = data.find(b'"title": "Compose Specification"')
    if title < 0:
        raise UserError(f"{program} has no schema in it: it must be Docker Compose 2 or later")
    start = data.rfind(b"{", 0, title)
    return dict(json.JSONDecoder().raw_decode(data[start : start + _MAX_SCHEMA_BYTES].decode(errors="replace"))[0])


def uncovered(schema: Document, files: Iterable[Document]) -> list[str]:
    """A sentence for each key that the files never have, or never lack where they may, and that no table here lists."""
    excused = tuple(f"{key}." for key in _keys(NOT_GENERATED))
    documents, gaps = list(files), set()
    for path, is_required in _paths(schema, schema, ()):
        key = ".".join(path)
        if f"{key}.".startswith(excused):
            continue
        if True not in _presence(documents, path):
            gaps.add(f"{key} is never present")
        elif not is_required and key not in _keys(NEVER_ABSENT) and False not in _presence(documents, path):
            gaps.add(f"{key} is never absent")
    return sorted(gaps)


def _keys(table: dict[str, str]) -> list[str]:
    return [f"services.*{key}" if key.startswith(".") else key for keys in table.values() for key in keys.split()]


def _paths(schema: Document, node: Document, path: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], bool]]:
    """The path of each key, and whether its parent requires the key."""
    if "$ref" in node:
        _, section, name = node["$ref"].split("/")
        yield from _paths(schema, schema[section][name], path)
    for inner in (*node.get("oneOf", ()), *node.get("anyOf", ()), *filter(None, [node.get("items")])):
        yield from _paths(schema, inner, path)
    for inner in node.get("patternProperties", {}).values():
        yield from _paths(schema, inner, (*path, "*"))
    for key, inner in node.get("properties", {}).items():
        yield (*path, key), key in node.get("required", ())
        yield from _paths(schema, inner, (*path, key))


def _presence(value: Any, path: tuple[str, ...]) -> Iterator[bool]:
    """For each occurrence of a key's parent, whether it has the key. A parent in the short syntax has no keys."""
    if isinstance(value, list):
        for item in value:
            yield from _presence(item, path)
    elif len(path) == 1:
        yield isinstance(value, dict) and path[0] in value
    elif isinstance(value, dict):
        yield from _presence([item for key, item in value.items() if path[0] in (key, "*")], path[1:])
