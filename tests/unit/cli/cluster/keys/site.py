"""A cluster of folders on which the steps really run. It has no daemons, and each change can be interrupted."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable, Coroutine, Sequence
from pathlib import Path
from typing import Any

import msgspec
import pytest

from cli.cluster.fleet import maintenance, up
from cli.cluster.fleet.access import keys, masters
from cli.cluster.fleet.connection.shell import HostError, Shell
from cli.cluster.fleet.connection.ssh import Connections
from cli.cluster.fleet.maintenance import Fleet
from cli.cluster.fleet.planning.facts import Facts, Membership
from cli.cluster.fleet.planning.inventory import Host, Inventory
from cli.cluster.fleet.planning.plan import Machine
from cli.cluster.host.status_report import ClusterStatus, DaemonRow
from cli.cluster.keys import encrypt_command, lock_out_record, on_master, remote, replace_ca_command
from cli.cluster.keys.lock_out_record import LockOut
from kybern import pki
from kybern.bootstrap import bundles, membership
from kybern.bootstrap.cluster_file import ClusterFile, Layout, NodeOptions
from kybern.config.encryption import Key, keys_in
from kybern.version import version

MASTERS = {"m1": "192.0.2.1", "m2": "192.0.2.2"}
ADDRESSES = {**MASTERS, "n1": "192.0.2.3"}


class KilledError(Exception):
    """The command was interrupted."""


class Site:
    def __init__(self, root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(os, "fsync", lambda _: None)
        self.root = root
        self.unreachable: set[str] = set()
        self.ready = {"n1": True}
        self.versions = dict.fromkeys(ADDRESSES, version())
        self.said: list[str] = []
        self.login_keys: frozenset[str] | None = frozenset({"SHA256:own"})
        self.accounts: list[str] = []
        self.saved_keys: set[Key] = set()
        # The masters' records of a lock-out.
        self.lock_outs: dict[str, LockOut | None] = {}
        # Called with a description of each change, once that has been made.
        self.after_change: Callable[[str], None] = lambda _: None
        now, bundle = pki.utc_now(), root / "bundle"
        membership.init(ClusterFile("https://192.0.2.1:6443", MASTERS), "m1", self.layout("m1"), now)
        bundle.write_bytes(membership.master_bundle(root / "m1", "m2", now, with_ca_keys=True))
        membership.join_master(bundle, self.layout("m2"))
        membership.add_local_node(self.layout("m2"), NodeOptions(), now)
        bundle.write_bytes(membership.node_bundle(root / "m1", "n1", ADDRESSES["n1"], now))
        membership.join_node(bundle, self.layout("n1"), NodeOptions())
        for owner, name, fake in (
            (maintenance, "gather_fleet", self._look),
            (masters, "status", self._status),
            (masters, "until_serving", self._status),
            (up, "update_kubeconfig", _nothing),
            (Shell, "change", _nothing),
            (keys, "save", self._save_keys),
            (lock_out_record, "read", self._read_lock_out),
            (remote, "check_node", _nothing),
            (remote, "ask", self._ask),
            (remote, "change", self._change),
            (remote, "write_node", self._write_node),
            (on_master, "restart_daemons", self._restart),
        ):
            monkeypatch.setattr(owner, name, fake)

    def layout(self, host: str) -> Layout:
        return Layout(self.root / host, self.root / host / "data")

    def file(self, host: str, name: str) -> bytes:
        return (self.root / host / "pki" / name).read_bytes()

    def replace_cas(self, *, leave_behind: bool = False) -> None:
        request, options = (
            up.Request(Inventory(), self.root, [self.root / "kubeconfig"]),
            replace_ca_command.Options(self.said.extend, 0, leave_behind),
        )
        until_done(lambda: replace_ca_command.replace_cas(request, self.connections(), options, self.said.append))

    def encrypt(self, *, rotate: bool = False) -> None:
        request = up.Request(Inventory(), self.root, [self.root / "kubeconfig"])
        until_done(lambda: encrypt_command.encrypt(request, self.connections(), self.said.append, rotate=rotate))

    def connections(self) -> Connections:
        failures = {name: HostError(f"{name}: cannot log in") for name in self.unreachable}
        return Connections(
            {name: Shell(name, login_keys=self.login_keys) for name in ADDRESSES if name not in self.unreachable},
            failures,
        )

    async def _look(self, *_: object) -> Fleet:
        machines = []
        for name in self.connections().shells:
            cas = frozenset({self.file(name, "ca.crt").decode()})
            role = "master" if name in MASTERS else "node"
            member = Membership(
                "kybern",
                cas,
                name,
                role,
                ADDRESSES[name],
                MASTERS,
                ca_id=min(pki.cluster_ids(self.file(name, "ca.crt"))),
            )
            machines.append(Machine(name, Host(name), Facts(name, (), version=self.versions[name], membership=member)))
        return Fleet(machines, machines[0].member)

    async def _save_keys(self, master: Shell, *_: object) -> None:
        self.saved_keys.update(keys_in(self.root / master.name / "pki/encryption.key"))

    async def _read_lock_out(self, *_: object) -> LockOut | None:
        return max(filter(None, self.lock_outs.values()), key=lambda record: record.revision, default=None)

    async def _status(self, *_: object) -> ClusterStatus:
        rows = [DaemonRow(kind, name, "", "Serving") for name in MASTERS for kind in ("store", "master")]
        rows += [DaemonRow("node", name, "", "Serving", ready=ready) for name, ready in self.ready.items()]
        return ClusterStatus("kybern", rows)

    async def _ask(self, master: Shell, step: on_master.Step, kind: Any, argument: object = None) -> Any:
        if step in ("delete-ways-in", "renew-token-secrets", "api-clients"):
            return []
        if step == "outside-accounts":
            return self.accounts
        result = await on_master.perform(self.root / master.name, step, msgspec.json.encode(argument))
        return msgspec.json.decode(msgspec.json.encode(result), type=kind)

    async def _change(self, master: Shell, step: on_master.Step, argument: object, _: object) -> None:
        await self._ask(master, step, None, argument)
        self.after_change(f"{step} {master.name}")

    async def _write_node(self, node: Shell, files: dict[str, bytes], _: object) -> None:
        bundles.write(self.root / node.name, files, force=True)
        self.after_change(f"write {node.name}")

    async def _restart(self, folder: Path, daemons: Sequence[str]) -> None:
        if daemons:
            self.after_change(f"before-restart {folder.name}")
            self.after_change(f"restart {folder.name}")


async def _nothing(*_: object, **__: object) -> None:
    pass


def until_done(command: Callable[[], Coroutine[Any, Any, None]]) -> None:
    while True:
        with contextlib.suppress(KilledError):
            return asyncio.run(command())
