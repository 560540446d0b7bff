"""`kybern cluster encrypt`: rotates the encryption key on all masters, or gives one to masters that share none.

This is the encryption at rest of Secrets and other objects in the store. The command runs on the user's computer, and
reaches the masters over SSH; `kybern cluster lock-out` calls it too. `encryption_files.plan` orders the steps: the
masters restart one at a time to read with the new key, and then again to write with it. The stored objects are then
rewritten. Until that is done, the masters mark the key as pending, so that the next run continues with the same key.
"""

from __future__ import annotations

import secrets

from cli.cluster.fleet import maintenance, up
from cli.cluster.fleet.access import keys, masters
from cli.cluster.fleet.connection.shell import on_all
from cli.cluster.fleet.connection.ssh import Connections
from cli.cluster.fleet.upgrades import rolling_upgrade
from cli.cluster.keys import encryption_files, remote
from cli.cluster.keys.encryption_files import EncryptionState
from cli.shared.reporting import Report


async def encrypt(request: up.Request, connections: Connections, report: Report, *, rotate: bool) -> None:
    """Give all masters the same encryption key and re-encrypt the store with it, or finish an interrupted run.

    Raises:
        UserError: when a master cannot take part, or a step fails.
    """
    shells = remote.all_masters(
        await maintenance.gather_fleet(request.inventory, connections.shells, report), connections
    )
    rolling_upgrade.require_no_reboots(await masters.status(shells[0]))
    states = await on_all(remote.ask(shell, "read-encryption", EncryptionState) for shell in shells)
    by_name = {shell.name: state for shell, state in zip(shells, states, strict=True)}
    steps = encryption_files.plan(by_name, secrets.token_bytes(32), rotate=rotate)
    if not steps:
        report("Encryption is on already; nothing was changed. --rotate replaces its key.")
        await shells[0].change("kybern encryption status", report, verbose=True)
        await keys.save(shells[0], request.inventory, request.kubeconfigs, report)
        return
    for number, (name, state) in enumerate(steps):
        writes = state.rule.writing is not None and state.rule.writing.name == state.pending
        report(f"{name}: restarting, to {'write' if writes else 'read'} with {state.pending}")
        await remote.change(connections.shells[name], "write-encryption", state, report)
        if not number:
            await keys.save(connections.shells[name], request.inventory, request.kubeconfigs, report)
    await shells[0].change("kybern encryption rewrite", report, verbose=True)
    # A state without `pending` removes the masters' marks of an unfinished run, and causes no restart.
    final = steps[-1][1]
    await on_all(remote.change(shell, "write-encryption", EncryptionState(final.rule), report) for shell in shells)
    report(f"All masters encrypt with {final.pending}.")
