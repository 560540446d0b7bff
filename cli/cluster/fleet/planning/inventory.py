"""The cluster file on the user's computer: which machines a cluster should have, and how ssh reaches them.

The `kybern cluster` commands load the file, `kybern-cluster.yaml`, as an `Inventory`, add the machines of their command
line with `with_hosts`, and save the result. The file's stamp is a comment with the cluster's id and a revision, by
which `record.py` tells an outdated copy of the file from an edited one.

The file holds the desired state and no secrets. Users edit the file, so saving preserves its comments and encoding.
"""

from __future__ import annotations

import contextlib
import json
import re
import stat
from collections.abc import Sequence
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Any, Literal, TypeVar

import msgspec
import yaml

from cli.cluster.fleet.connection.ssh import Destination
from cli.cluster.fleet.planning import node_fields
from kybern import atomic_file
from kybern.api.records.nodes import descriptions
from kybern.api.records.nodes.descriptions import Description, Fields
from kybern.bootstrap.cluster_file import check_name, parse_settings
from kybern.config import yaml_edit, yaml_file
from kybern.config.models import IngressProxy
from kybern.config.validation import MAX_NODE_NAME_LENGTH
from kybern.errors import UserError
from kybern.host.installer import RUNTIMES
from kybern.struct import Frozen, replace

DEFAULT_FILE = Path("kybern-cluster.yaml")
MASTER = "master"
NODE = "node"
DAEMON_FIELDS = ("authentication", "audit_policy", "proxy_ports")
_HEADING = "# `kybern cluster up` makes the machines match this file. It holds no secrets.\n"
# `id` and `revision` are not for people to edit, so they are kept in a comment.
_STAMP = "# kybern-record: id={id} revision={revision}"
_STAMP_LINE = re.compile(r"^# kybern-record:(.*?)(?:\r\n|\n|\Z)", re.MULTILINE)


class Host(Frozen, forbid_unknown_fields=True, omit_defaults=True):
    """A machine's entry in the cluster file. Empty fields are chosen automatically when the machine joins."""

    ssh: str
    # A master runs pods too.
    role: Literal["master", "node", ""] = ""
    # The address at which the other machines reach this machine. It must be on one of the machine's interfaces.
    address: str = ""
    # The node's own `Fields`.
    labels: dict[str, str] = {}
    taints: list[str] = []
    max_pods: int | None = None
    allowed_unsafe_sysctls: list[str] = []


class Inventory(Frozen, forbid_unknown_fields=True, omit_defaults=True):
    """The content of the cluster file: the desired machines and settings of one cluster."""

    name: str = "kybern"
    # The machines by name. A machine from the command line has a `Provisional` key until its facts are gathered.
    hosts: dict[str, Host] = {}
    # The key file for ssh.
    identity: str = ""
    # The network from which new machines take their address.
    network: str = ""
    # `https://HOST:PORT`, at which the API is reached from outside: a DNS name of all masters, or a load balancer.
    endpoint: str = ""
    # The container runtime for new machines. If it is empty, `plan` chooses one for each.
    runtime: str = ""
    # The cluster settings, with the names and values that `kybern config set` takes.
    settings: dict[str, Any] = {}
    # The next three fields are written to the machines' own files. False switches a feature off, and None leaves the
    # files unchanged. `authentication` is an AuthenticationConfiguration for every master.
    authentication: dict[str, Any] | bool | None = None
    # An audit Policy, for every master.
    audit_policy: dict[str, Any] | bool | None = None
    # The section `ingress` of node.yaml, for every node.
    proxy_ports: dict[str, Any] | bool | None = None
    # The `Fields` of all nodes.
    labels: dict[str, str] = {}
    taints: list[str] = []
    max_pods: int | None = None
    allowed_unsafe_sysctls: list[str] = []
    # The cluster that the file is for, as `Membership.id`. It is empty until the cluster exists.
    id: str = ""
    # The revision of the masters' record that the file was last corrected from.
    revision: int = 0

    def destinations(self) -> dict[str, Destination]:
        """Return the parsed ssh destination of each machine, by name."""
        return {name: Destination.parse(host.ssh) for name, host in self.hosts.items()}

    def assignments(self) -> list[str]:
        """Return the settings as NAME=VALUE arguments for `kybern config set`."""
        return [f"{k}={v if isinstance(v, str) else json.dumps(v, default=str)}" for k, v in self.settings.items()]


_Section = TypeVar("_Section", Inventory, Host)


def description_of(inventory: Inventory) -> Description:
    """Return what an inventory says about the nodes. Pure."""
    hosts = {name: _fields_of(host) for name, host in inventory.hosts.items()}
    return Description(_fields_of(inventory), {name: own for name, own in hosts.items() if own != Fields()})


def _fields_of(section: Inventory | Host) -> Fields:
    return Fields(section.labels, section.taints, section.max_pods, section.allowed_unsafe_sysctls)


def with_fields(section: _Section, fields: Fields) -> _Section:
    """Return an inventory or a host with other fields about nodes. Pure."""
    return replace(section, **{name: getattr(fields, name) for name in node_fields.NAMES})


def completed(wanted: Inventory, loaded: Inventory | None, known: Description) -> Inventory:
    """Fill in what is `known` of the machines that the file `loaded` lacks, or of all if there is no file. Pure.

    Nobody has deleted those fields from a file, so their absence must not remove any label or taint.
    """
    listed = loaded.hosts if loaded is not None else {}
    hosts = {
        name: with_fields(host, known.hosts[name])
        for name, host in wanted.hosts.items()
        if name not in listed and name in known.hosts
    }
    return replace(wanted if loaded is not None else with_fields(wanted, known.all), hosts=wanted.hosts | hosts)


class Provisional(str):
    """The temporary key of a machine whose name is not known yet. Its text is the ssh destination, for messages."""

    __slots__ = ()


def with_hosts(inventory: Inventory, arguments: Sequence[str]) -> Inventory:
    """Add the machines of a command line, each `[NAME=]DESTINATION`, to an inventory. No machine is removed. Pure.

    Raises:
        UserError: when an argument is malformed, or a machine is given twice.
    """
    hosts, seen = dict(inventory.hosts), set[object]()
    for argument in arguments:
        name, named, ssh = argument.rpartition("=")
        destination = Destination.parse(ssh)
        if named:
            check_name(argument, name, MAX_NODE_NAME_LENGTH)
        if destination in seen or name in seen:
            raise UserError(f"{ssh if destination in seen else name} is given twice")
        seen |= {destination, name or destination}
        known = next((key for key, host in hosts.items() if Destination.parse(host.ssh) == destination), None)
        if known is not None:
            if named and name != known and name in hosts:
                raise UserError(f"{argument}: the cluster file has {ssh} as {known}, and another machine as {name}")
            hosts = {name if named and key == known else key: host for key, host in hosts.items()}
        elif named:
            hosts[name] = replace(hosts.get(name, Host(ssh)), ssh=ssh)
        elif ssh not in hosts:
            hosts[Provisional(ssh)] = Host(ssh)
    return replace(inventory, hosts=hosts)


def keys_of(inventory: Inventory, arguments: Sequence[str]) -> frozenset[str]:
    """Return the keys in `inventory.hosts` of the machines that were named on the command line. Pure."""
    given = {Destination.parse(argument.rpartition("=")[2]) for argument in arguments}
    return frozenset(key for key, ssh in inventory.destinations().items() if ssh in given or key in arguments)


def check(inventory: Inventory) -> None:
    """Validate an inventory beyond its types: names, addresses, endpoint, runtime, settings and nodes. Pure.

    Raises:
        UserError: naming the field and the rule.
    """
    check_name("name", inventory.name)
    for name, host in inventory.hosts.items():
        if not isinstance(name, Provisional):
            check_name("hosts", name, MAX_NODE_NAME_LENGTH)
        try:
            Destination.parse(host.ssh)
            IPv4Address(host.address or 0)
        except UserError as error:
            raise UserError(f"hosts.{name}.ssh: {error}") from error
        except ValueError as error:
            raise UserError(f"hosts.{name}.address: {host.address!r} is not an IPv4 address") from error
    try:
        IPv4Network(inventory.network or 0, strict=False)
    except ValueError as error:
        raise UserError(f"network: {inventory.network!r} is not an IPv4 network, such as 10.0.0.0/24") from error
    if inventory.endpoint and not re.fullmatch(r"https://[a-zA-Z0-9.-]+(:[0-9]{1,5})?/?", inventory.endpoint):
        raise UserError(f"endpoint: {inventory.endpoint!r} must be of the form https://HOST:PORT")
    if inventory.runtime not in ("", *RUNTIMES):
        raise UserError(f"runtime: {inventory.runtime!r} must be one of {', '.join(RUNTIMES)}")
    if "name" in inventory.settings:
        raise UserError("settings: the cluster's name is not set here", "use --name, or the file's own field `name`")
    if misplaced := [name for name in node_fields.NAMES if name in inventory.settings]:
        hint = "write it at the top level of the cluster file, or under a host"
        raise UserError(f"settings: {misplaced[0]} is not a cluster setting", hint)
    parse_settings(inventory.assignments())
    _check_daemon_fields(inventory)
    try:
        descriptions.check(description_of(inventory))
    except ValueError as error:
        raise UserError(str(error)) from error


def _check_daemon_fields(inventory: Inventory) -> None:
    """Validate `proxy_ports`, and the kinds of the documents in `authentication` and `audit_policy`.

    The masters validate the rest of the two documents, because only they have the necessary libraries.
    """
    for field, kind in (("authentication", "AuthenticationConfiguration"), ("audit_policy", "Policy")):
        document = getattr(inventory, field)
        if document is True or (isinstance(document, dict) and document.get("kind") != kind):
            raise UserError(f"{field}: must be a document with `kind: {kind}`, or false to switch it off")
    if inventory.proxy_ports:
        _converted(inventory.proxy_ports, IngressProxy, "proxy_ports")


def parse(data: bytes) -> Inventory:
    """Parse and validate the content of a cluster file. Pure.

    Raises:
        UserError: naming the line or the field, and the rule.
    """
    try:
        document = yaml_file.parse(data)
    except ValueError as error:
        raise UserError(str(error)) from error
    if isinstance(document, dict):
        # A section becomes null when the user deletes its last entry.
        document = node_fields.normalized({key: value for key, value in document.items() if value is not None}, data)
        if isinstance(hosts := document.get("hosts"), dict):
            document["hosts"] = {name: _converted(host, Host, f"hosts.{name}") for name, host in hosts.items()}
    inventory: Inventory = _converted(document or {}, Inventory, "")
    check(inventory)
    return _with_stamp(inventory, data.decode(yaml_file.encoding_of(data)))


def _with_stamp(inventory: Inventory, text: str) -> Inventory:
    """Add the id and the revision from the file's `kybern-record` comment, unless the file has an `id` field.

    Stored (0.3.0): its clients write both as fields and leave the comment unchanged, so fields are newer than it.
    """
    if inventory.id or not (stamps := _STAMP_LINE.findall(text.removeprefix("\ufeff"))):
        return inventory
    if len(stamps) > 1 or not (stamp := re.fullmatch(r" id=(\S*) revision=([0-9]{1,18})\s*", stamps[0])):
        raise UserError(f"there must be one line `{_STAMP.format(id='ID', revision='NUMBER')}`", "keep the newest")
    return replace(inventory, id=stamp[1], revision=int(stamp[2]))


def _stamped(data: bytes, inventory: Inventory) -> bytes:
    """Return a file's content with the inventory's id and revision in a comment on its last line."""
    encoding = yaml_file.encoding_of(data)
    text = data.decode(encoding)
    newline = "\r\n" if "\r\n" in text else "\n"
    text = _STAMP_LINE.sub("", text)
    if inventory.id or inventory.revision:
        text += "" if text.endswith("\n") else newline
        text += _STAMP.format(id=inventory.id, revision=inventory.revision) + newline
    return text.encode(encoding)


def _converted(value: object, kind: Any, field: str) -> Any:
    """Convert parsed YAML to a struct. Raise UserError with the valid fields if it does not fit."""
    try:
        return msgspec.convert(value, kind)
    except msgspec.ValidationError as error:
        fields = ", ".join(kind.__struct_fields__)
        roles = f"; a role is {MASTER} or {NODE}" if kind is Host else ""
        prefix = f"{field}: " if field else ""
        raise UserError(f"{prefix}{error}", f"the fields are {fields}{roles}") from error


def load(path: Path) -> Inventory | None:
    """Read and validate the cluster file. Return None if the file does not exist.

    Raises:
        UserError: when the file is not valid.
    """
    try:
        return parse(path.read_bytes())
    except FileNotFoundError:
        return None
    except UserError as error:
        raise UserError(f"{path}: {error}", error.hint) from error


def save(path: Path, inventory: Inventory) -> bool:
    """Write the cluster file if its content has changed, keeping its comments. Return whether it was written."""
    before = load(path)
    if before == inventory:
        return False
    document = {"name": inventory.name, **msgspec.to_builtins(replace(inventory, id="", revision=0))}
    data = _stamped((_HEADING + yaml.safe_dump(document, sort_keys=False, allow_unicode=True)).encode(), inventory)
    if before is not None and before.hosts:
        # The user's text is edited in place. The result is used only if it parses to the same inventory; otherwise the
        # file is written anew, without the user's comments.
        edited = yaml_edit.edit(path.read_bytes(), {"name": before.name, **msgspec.to_builtins(before)}, document)
        edited = _stamped(edited, inventory)
        with contextlib.suppress(UserError):
            data = edited if parse(edited) == inventory else data
    atomic_file.write(path.resolve(), data, mode=0o644 if before is None else stat.S_IMODE(path.stat().st_mode))
    return True
