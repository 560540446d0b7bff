"""The masters' record of what `kybern cluster` has changed, from which a stale cluster file is corrected. Pure.

Several people may have copies of the cluster file, and an old copy must not undo newer changes. So each change raises
the record's revision, and a cluster file has the revision that it last saw. An entry of the file that the cluster has
dropped since that revision is stale, and is corrected. Any other difference is an edit by the user, and is applied.

The record is a file on each master and not in the store, so that it can be read when the API is down.

`session.connect` calls `corrected` at the start of a command. `kybern cluster up` and `remove` end by writing the
result of `after_up` or `after_removal` to the masters. `loaded` is the cluster file (`kybern-cluster.yaml`) as the
command has read it, and `wanted` is that file with the command line's changes. A file without a revision is called
unnumbered.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any

import msgspec

from cli.cluster.fleet.planning.inventory import (
    DAEMON_FIELDS,
    MASTER,
    NODE,
    Host,
    Inventory,
    description_of,
    with_fields,
)
from kybern.api.records.nodes.descriptions import Description, Fields, slot_of
from kybern.config import paths
from kybern.config.paths import KeyPath
from kybern.struct import Frozen, replace

_FIELDS = ("endpoint", *DAEMON_FIELDS)
# Values by their place in a cluster file, such as ("endpoint",) or ("settings", "acme", "email").
Values = dict[KeyPath, Any]


class Replaced(Frozen):
    """A former value of a field or setting, with the revision at which the value was replaced."""

    path: KeyPath
    value: Any
    revision: int
    # Whether the value was replaced by a cluster file that has a revision, or by an option of `kybern cluster`. Only
    # then is this value stale in a file without a revision. Such files come from scripts that generate the file for
    # every run. Among them, the file that is applied last wins, also over `kybern config set`.
    by_newer_file: bool = False


class Record(Frozen):
    """The masters' history of `kybern cluster` changes: current and removed machines, current and former values."""

    id: str = ""
    revision: int = 0
    hosts: dict[str, Host] = {}
    # The revision at which each machine was last removed.
    removed: dict[str, int] = {}
    # The current value at each path that a cluster file has ever set. It is None for a setting that is unset.
    values: list[tuple[KeyPath, Any]] = []
    replaced: list[Replaced] = []
    # What the cluster file has said about the nodes, and the former values at its paths (`_node_values`). Released
    # clients would refuse these in `hosts`, and would take them for unset in `values`.
    nodes: Description = Description()
    replaced_of_nodes: list[Replaced] = []


def corrected(
    wanted: Inventory, record: Record, keep: Collection[str], given: Collection[str]
) -> tuple[Inventory, list[str]]:
    """Update the stale entries of an inventory from the record. Return the result, and a note on each correction.

    The machines in `keep` stay, and so do the settings and fields that were `given` on the command line. A file
    without a revision stays without one, unless it has a stale value.
    """
    notes, hosts = [], {}
    for name, host in wanted.hosts.items():
        if name not in keep and record.removed.get(name, 0) > wanted.revision:
            notes.append(f"{name} has left the cluster since the cluster file was written.")
        elif wanted.revision < record.revision and (host.role, record.hosts.get(name, host).role) == (NODE, MASTER):
            notes.append(f"{name} has become a master since the cluster file was written.")
            hosts[name] = replace(host, role=MASTER)
        else:
            hosts[name] = host
    current, settings = dict(record.values), dict(wanted.settings)
    fields = {name: current[name,] for name in _FIELDS if (name,) in current and getattr(wanted, name) in ("", None)}
    is_numbered = bool(wanted.revision)
    for name, path, value in _entries(wanted):
        stale = [at for at, leaf in _leaves(path, value).items() if _is_stale(at, leaf, wanted.revision, record)]
        if name in given or not stale:
            continue
        notes.append(f"{name} has changed since the cluster file was written. The cluster's value stays.")
        document, is_numbered = paths.with_value({}, path, value), True
        for at in stale:
            document = (
                paths.without(document, at) if current[at] is None else paths.with_value(document, at, current[at])
            )
        target = fields if path == (name,) else settings
        target[name] = _value_at(document, path)
        if target[name] is None:
            del target[name]
    revision = max(wanted.revision, record.revision) if is_numbered else 0
    return replace(wanted, hosts=hosts, settings=settings, revision=revision, **fields), notes


def with_corrected_nodes(wanted: Inventory, revision: int, record: Record) -> tuple[Inventory, list[str]]:
    """Update the stale labels, taints and other fields about nodes in an inventory, whose file has `revision`.

    A missing entry is stale too, if a colleague has added it since. Returns the result, and a note on each field.
    """
    values, current = _node_values(description_of(wanted)), _node_values(record.nodes)
    stale = [
        old.path
        for old in record.replaced_of_nodes
        if old.revision > revision and (revision or old.by_newer_file) and old.path[0] in ("", *wanted.hosts)
        if old.value == values.get(old.path) != current.get(old.path)
    ]
    values |= {at: current.get(at) for at in stale}
    hosts = {name: with_fields(host, _node_fields(values, name)) for name, host in wanted.hosts.items()}
    fields = dict.fromkeys(f"hosts.{host}.{field}" if host else field for host, field, _ in stale)
    notes = [f"{field} has changed since the cluster file was written. The cluster's value stays." for field in fields]
    return replace(with_fields(wanted, _node_fields(values, "")), hosts=hosts) if stale else wanted, notes


def description_for(wanted: Inventory, known: Description) -> Description:
    """Return the description to put in force: the inventory's, and what is `known` of the nodes that it does not list.

    A machine that is deleted from the file stays in the cluster, and must keep its taints.
    """
    own = description_of(wanted)
    unlisted = {name: fields for name, fields in known.hosts.items() if name not in wanted.hosts}
    return replace(own, hosts=unlisted | own.hosts)


def without_removed(known: Description, record: Record) -> Description:
    """Drop the machines that have left the cluster, so that a new machine of the same name inherits nothing."""
    left = record.removed.keys() - record.hosts
    return replace(known, hosts={name: fields for name, fields in known.hosts.items() if name not in left})


def keep_requested(wanted: Inventory, record: Record, given: Collection[str]) -> Inventory:
    """Reduce a corrected inventory's settings and endpoint to those that the user has edited or `given` as options.

    Applying the unchanged settings again would undo a later `kybern config set`. A file without a revision keeps all of
    its settings, because nothing tells which values its author has seen.
    """
    current = dict(record.values)
    names = {
        name
        for name, path, value in _entries(wanted)
        for at, leaf in _leaves(path, value).items()
        if name in given or at not in current or not _same(leaf, current[at])
    }
    settings = {name: value for name, value in wanted.settings.items() if name in names or not wanted.revision}
    return replace(wanted, settings=settings, endpoint=wanted.endpoint if "endpoint" in names else "")


def after_up(
    record: Record, loaded: Inventory, wanted: Inventory, settings: Mapping[str, Any], endpoint: str, nodes: Description
) -> Record:
    """Return the record after `kybern cluster up` has applied `wanted`, with a new revision if anything changed.

    `settings`, `endpoint` and `nodes` are the cluster's current values. `loaded` is the cluster file as the command
    found it, of which colleagues may have copies.
    """
    in_force = {"settings": settings, "endpoint": endpoint, **{name: getattr(wanted, name) for name in DAEMON_FIELDS}}
    values = {at: _value_at(in_force, at) for at in dict(record.values) | _values(wanted)}
    revision, replaced = max(record.revision, wanted.revision) + 1, list(record.replaced)
    unrecorded = [(at, value) for at, value in _values(loaded).items() if at not in dict(record.values)]
    for at, value in (*record.values, *unrecorded):
        if at in values and not _same(value, values[at]):
            replaced = [old for old in replaced if (old.path, old.value) != (at, value)]
            is_wanted, is_from_file = (at in of and _same(of[at], values[at]) for of in map(_values, (wanted, loaded)))
            is_from_unnumbered_file = is_from_file and not loaded.revision
            is_newer = is_wanted and not is_from_unnumbered_file
            replaced.append(Replaced(at, value, revision, by_newer_file=is_newer))
    # Colleagues may use different ssh destinations for one machine, which does not count as a change.
    hosts = record.hosts | {
        name: with_fields(host, Fields())
        for name, host in wanted.hosts.items()
        if name not in record.hosts
        or host.role != record.hosts[name].role
        or host.ssh != loaded.hosts.get(name, host).ssh
    }
    before, now = _node_values(record.nodes), _node_values(nodes)
    former = {(old.path, old.value): old for old in record.replaced_of_nodes} | {
        (at, before.get(at)): Replaced(at, before.get(at), revision, by_newer_file=bool(loaded.revision))
        for at in before | now
        if before.get(at) != now.get(at)
    }
    after = replace(record, hosts=hosts, values=list(values.items()), replaced=replaced)
    after = replace(after, nodes=nodes, replaced_of_nodes=list(former.values()))
    return record if after == record else replace(after, revision=revision)


def not_applied(loaded: Inventory, record: Record, given: Collection[str]) -> list[str]:
    """Return the fields and settings of a cluster file that differ from the cluster's, except those `given`."""
    current = dict(record.values)
    differing = (
        name
        for name, path, value in _entries(loaded)
        if any(not _same(leaf, current.get(at, leaf)) for at, leaf in _leaves(path, value).items())
    )
    return [name for name in differing if name not in given]


def after_removal(record: Record, wanted: Inventory, name: str) -> Record:
    """Return the next revision of the record, in which the named machine is marked as removed."""
    revision = max(record.revision, wanted.revision) + 1
    hosts = {other: host for other, host in record.hosts.items() if other != name}
    after = replace(record, revision=revision, hosts=hosts, removed=record.removed | {name: revision})
    return replace(after, nodes=without_removed(record.nodes, after))


def _is_stale(path: KeyPath, value: object, revision: int, record: Record) -> bool:
    """Return whether a value in a cluster file is one that the cluster has replaced since the file's `revision`."""
    was_dropped = any(
        old.path == path and old.revision > revision and _same(old.value, value)
        for old in record.replaced
        if revision or old.by_newer_file
    )
    return was_dropped and not _same(value, dict(record.values).get(path, value))


def _same(one: object, other: object) -> bool:
    """Return whether two values are equal. None equals an empty value, as some settings are omitted while empty."""
    return one == other or (None in (one, other) and not one and not other)


def _entries(inventory: Inventory) -> Iterator[tuple[str, KeyPath, Any]]:
    """Yield the name, key path and value of each field and setting that the cluster file sets."""
    for name in _FIELDS:
        if (value := getattr(inventory, name)) not in ("", None):
            yield name, (name,), value
    for name, assignment in zip(inventory.settings, inventory.assignments(), strict=True):
        path, kind = paths.resolve(name)
        yield name, ("settings", *path), msgspec.to_builtins(paths.parse_value(kind, assignment.partition("=")[2]))


def _values(inventory: Inventory) -> Values:
    """Return all leaf values of a cluster file's fields and settings, by their path."""
    return {at: leaf for _, path, value in _entries(inventory) for at, leaf in _leaves(path, value).items()}


def _node_values(description: Description) -> Values:
    """Return each entry of a description by its host, field and key. The host is empty for all nodes."""
    values: Values = {}
    for host, fields in {"": description.all, **description.hosts}.items():
        values |= {(host, "labels", key): value for key, value in fields.labels.items()}
        values |= {(host, "taints", slot_of(taint)): taint for taint in fields.taints}
        values |= {(host, "allowed_unsafe_sysctls", pattern): pattern for pattern in fields.allowed_unsafe_sysctls}
        values[host, "max_pods", ""] = fields.max_pods
    return values


def _node_fields(values: Values, host: str) -> Fields:
    """Undo `_node_values` for one host. An entry whose value is None is left out."""

    def entries(field: str) -> dict[str, Any]:
        return {at[2]: value for at, value in values.items() if at[:2] == (host, field) and value is not None}

    taints, patterns = list(entries("taints").values()), list(entries("allowed_unsafe_sysctls"))
    return Fields(entries("labels"), taints, values.get((host, "max_pods", "")), patterns)


def _leaves(path: KeyPath, value: object) -> Values:
    """Flatten a setting to its leaf values, because one file may write `acme.email` and another a nested mapping."""
    if path[0] != "settings" or not isinstance(value, dict):
        return {path: value}
    return {at: leaf for key, item in value.items() for at, leaf in _leaves((*path, key), item).items()}


def _value_at(document: Any, path: KeyPath) -> Any:
    """Return the value at a path of keys in a nested document, or None if it is missing."""
    for key in path:
        document = document.get(key) if isinstance(document, dict) else None
    return document
