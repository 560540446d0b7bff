"""Writes the endpoint, authentication, audit policy, proxy ports, reserves and nodes' limits into the machines' files.

`kybern cluster up` calls `configure` after all machines have joined. The values come from `wanted`, the content of the
cluster file (`kybern-cluster.yaml`), and go into the files in /etc/kybern. The endpoint is the URL at which the API is
reached from outside. Reserves are the resources that a node keeps from pods, and come from `--reserve`.

The files are edited on this computer as plain YAML, without their typed models, so machines may run any version.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

import yaml

from cli.cluster.fleet.access import masters
from cli.cluster.fleet.connection.shell import Shell, resource
from cli.cluster.fleet.planning.inventory import Inventory, description_of
from cli.cluster.fleet.planning.plan import Machine, front_address
from cli.cluster.fleet.planning.reserves import Reserve, amounts_for
from cli.shared.reporting import Report
from kybern.api.records.nodes.descriptions import Description, Fields
from kybern.config import yaml_edit, yaml_file

AUDIT_LOG = "/var/log/kybern/audit.log"
_AUTHENTICATION = "authentication.yaml"
_AUDIT_POLICY = "audit-policy.yaml"
_ALLOW_AUDIT_LOG = (
    "mkdir -p /etc/systemd/system/kybern-master.service.d",
    r"printf '[Service]\nLogsDirectory=kybern\n' >/etc/systemd/system/kybern-master.service.d/kybern-audit.conf",
    "systemctl daemon-reload",
)


@dataclass(frozen=True, slots=True)
class Change:
    """The new content of a machine's files, and the commands and daemon restarts that put it into effect."""

    files: Mapping[str, bytes]
    commands: Sequence[str]
    restarts: tuple[str, ...]


def change_for(
    machine: Machine, wanted: Inventory, reserves: Sequence[Reserve] = (), earlier: Sequence[Description] = ()
) -> Change:
    """Compute the file edits, commands and restarts that make a member match the cluster file. Pure.

    The result has no files if the machine already matches. `earlier` is what cluster files have said about the nodes
    before, and is taken out of node.yaml if `wanted` no longer has it.
    """
    files = machine.facts.files
    names = [name for name in ("cluster.yaml", "master.yaml", "node.yaml") if name in files]
    before, after = ({name: yaml_file.parse(files[name]) for name in names} for _ in range(2))
    if wanted.endpoint and "cluster.yaml" in after:
        _set_endpoint(after, wanted.endpoint)
    if "node.yaml" in after and wanted.proxy_ports is not None:
        after["node.yaml"]["ingress"] = None if wanted.proxy_ports is False else wanted.proxy_ports
    if "node.yaml" in after:
        _set_reserved(after["node.yaml"], amounts_for(machine.name, reserves))
        fields = description_of(wanted).of(machine.name)
        _set_node_fields(after["node.yaml"], fields, [description.of(machine.name) for description in earlier])
    documents = _configure_master(after["master.yaml"], machine, wanted) if "master.yaml" in after else {}
    new = {
        name: yaml_edit.edit(files[name], before[name], after[name]) for name in names if after[name] != before[name]
    }
    new |= {name: _dump(document) for name, document in documents.items() if document != _parse(files, name)}

    def differs(field: str) -> bool:
        """Return whether the edit changes a field of master.yaml."""
        return bool(before.get("master.yaml", {}).get(field) != after.get("master.yaml", {}).get(field))

    commands = list(_ALLOW_AUDIT_LOG) if wanted.audit_policy and differs("audit") else []
    if machine.is_master and ("cluster.yaml" in new or differs("extra_rest_addresses")):
        commands.append("kybern certs renew >/dev/null")
    readers = {"master": {"master.yaml", *documents}, "node": {"node.yaml"}}
    return Change(new, commands, tuple(daemon for daemon, read in readers.items() if read & new.keys()))


def _set_reserved(config: dict[str, Any], amounts: Mapping[str, str]) -> None:
    """Write reserved amounts into the parsed node.yaml. An empty amount deletes its entry."""
    before = config.get("reserved") or {}
    if (after := {resource: amount for resource, amount in {**before, **amounts}.items() if amount != ""}) != before:
        config["reserved"] = after


def _set_node_fields(config: dict[str, Any], fields: Fields, earlier: Sequence[Fields]) -> None:
    """Write `max_pods` and the allowed sysctls into the parsed node.yaml. What was set there by hand stays."""
    if fields.max_pods:
        config["max_pods"] = fields.max_pods
    elif config.get("max_pods", 0) in (each.max_pods for each in earlier):
        del config["max_pods"]
    present, wanted = config.get("allowed_unsafe_sysctls") or [], fields.allowed_unsafe_sysctls
    dropped = {pattern for each in earlier for pattern in each.allowed_unsafe_sysctls} - set(wanted)
    if (patterns := [p for p in dict.fromkeys((*present, *wanted)) if p not in dropped]) != list(
        dict.fromkeys(present)
    ):
        config["allowed_unsafe_sysctls"] = patterns
    # The agent would set a label back to the value in node.yaml at its next start.
    if (labels := config.get("labels") or {}).keys() & fields.labels:
        config["labels"] = {key: value for key, value in labels.items() if key not in fields.labels}


def _set_endpoint(documents: Mapping[str, Any], endpoint: str) -> None:
    """Write a new API endpoint into the parsed cluster.yaml, and into node.yaml if the node uses the endpoint."""
    cluster = documents["cluster.yaml"]
    old, new = urlsplit(cluster["endpoint"]).hostname, urlsplit(endpoint).hostname
    cluster["endpoint"] = endpoint
    # A node outside the masters' network reaches them through the endpoint.
    if (node := documents.get("node.yaml")) and old not in cluster["members"].values():
        addresses = (address.rpartition(":") for address in node["masters"])
        node["masters"] = list(dict.fromkeys(f"{new if host == old else host}:{port}" for host, _, port in addresses))


def _configure_master(config: dict[str, Any], machine: Machine, wanted: Inventory) -> dict[str, Any]:
    """Edit the parsed master.yaml in place, and return the documents that it now refers to, by file name."""
    if wanted.authentication is not None:
        config["authentication"] = f"/etc/kybern/{_AUTHENTICATION}" if wanted.authentication else None
    if wanted.audit_policy is not None:
        audit = {"log": AUDIT_LOG, **(config.get("audit") or {}), "policy": f"/etc/kybern/{_AUDIT_POLICY}"}
        config["audit"] = audit if wanted.audit_policy else None
    # A master that was restored by hand serves the API only at its address in the cluster. It also gets the address at
    # which this computer reaches it.
    member, front = machine.member, front_address(machine.facts)
    if member and member.restore_id and front != member.address and not config.get("extra_rest_addresses"):
        config["extra_rest_addresses"] = [front]
    documents = {_AUTHENTICATION: wanted.authentication, _AUDIT_POLICY: wanted.audit_policy}
    return {name: document for name, document in documents.items() if document}


def restored_fields(files: Mapping[str, bytes]) -> dict[str, Any]:
    """Read the authentication and audit policy from a restored master's files, as fields of a cluster file. Pure.

    With these fields, the other masters get the same configuration.
    """
    # A file that master.yaml does not name may be left from an earlier cluster.
    config = yaml_file.parse(files["master.yaml"])
    return {
        "authentication": _parse(files, _AUTHENTICATION) if config.get("authentication") else None,
        "audit_policy": _parse(files, _AUDIT_POLICY) if (config.get("audit") or {}).get("policy") else None,
    }


def _parse(files: Mapping[str, bytes], name: str) -> Any:
    """Parse one of the files as YAML. Return None if the file is missing or invalid."""
    try:
        return yaml_file.parse(files[name])
    except (KeyError, ValueError):
        return None


def _dump(document: object) -> bytes:
    """Serialize a document as YAML."""
    return yaml.safe_dump(document, sort_keys=False, allow_unicode=True).encode()


async def apply(change: Change, machine: Machine, shell: Shell, report: Report) -> None:
    """Write a change into a machine's files, and run its commands and restarts.

    Raises:
        HostError: when one of those fails. The machine gets its old files back.
    """
    report(f"{machine.name}: changing {', '.join(change.files)}")
    commands = [*change.commands, *(f"systemctl restart kybern-{daemon}" for daemon in change.restarts)]
    files = {f"new/{name}": data for name, data in change.files.items()}
    files |= {f"old/{name}": data for name, data in machine.facts.files.items() if name in change.files}
    script = f"apply() {{ {' && '.join(commands) or 'true'}; }}\n{resource('upkeep/configure.sh').decode()}"
    await shell.change(script, report, files)


async def configure(
    machines: Sequence[Machine],
    wanted: Inventory,
    shells: Mapping[str, Shell],
    report: Report,
    reserves: Sequence[Reserve] = (),
    earlier: Sequence[Description] = (),
) -> bool:
    """Update the machines' configuration files one machine at a time, masters first. Return whether any changed.

    Raises:
        HostError: at the first machine whose daemon refuses the change. That machine gets its old files back.
    """
    ordered = sorted(machines, key=lambda machine: not machine.is_master)
    changes = [(m, change) for m in ordered if (change := change_for(m, wanted, reserves, earlier)).files]
    for machine, change in changes:
        await apply(change, machine, shells[machine.name], report)
        if change.restarts:
            await masters.until_serving(shells[ordered[0].name], {machine.name: change.restarts})
    return bool(changes)
