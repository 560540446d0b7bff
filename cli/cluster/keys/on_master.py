"""The steps that run on a master while keys are replaced, each as `kybern call STEP`.

`kybern cluster replace-ca`, `kybern cluster encrypt` and `kybern cluster lock-out` run on the user's computer, and
start these steps over SSH through `cli.cluster.keys.remote`. On the master, `cli.cluster.call_handler` passes each
step's name and JSON argument to `perform`. A stage is one part of a CA replacement, which all machines complete before
the next begins; `kybern.bootstrap.ca_replacement` lists the stages.

Unlike the other calls of `kybern call`, these steps require the caller to have the same version as the master.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Literal

import msgspec

from cli.cluster.host.cluster_status import gather_status
from cli.cluster.host.join_tokens import AdminClient, api_client
from cli.cluster.host.systemd import Systemd
from cli.cluster.keys import ca_files, encryption_files, held_backups, stored_credentials
from cli.cluster.keys.encryption_files import EncryptionState
from cli.shared.waiting import until
from kybern.bootstrap import ca_replacement
from kybern.bootstrap.ca_replacement import Replacement, Stage
from kybern.bootstrap.membership import local_master_name
from kybern.errors import UserError
from kybern.pki import utc_now
from kybern.struct import replace

Step = Literal[
    "read-replacement",
    "new-replacement",
    "enter-stage",
    "node-files",
    "delete-ways-in",
    "renew-token-secrets",
    "api-clients",
    "outside-accounts",
    "hold-backups",
    "narrow-hold",
    "read-encryption",
    "write-encryption",
]

_SERVING_TIMEOUT = 180.0
_POLL_INTERVAL = 1.0
# The daemons to restart in each stage. A restart publishes the CA file to pods, and ends the open connections and TLS
# sessions of old credentials.
_RESTARTS = {
    Stage.TRUST_BOTH: ("kybern-master",),
    Stage.REFUSE_OLD_CAS: ("kybern-store", "kybern-master"),
    Stage.REFUSE_OLD_TOKENS: ("kybern-master",),
}


async def perform(folder: Path, step: Step, argument: bytes) -> object:
    """Run a step on this master, whose configuration is in `folder`, and return the result.

    Raises:
        UserError: when the step fails.
    """
    result: object = None
    match step:
        case "read-replacement":
            ca_files.check_master(folder)
            result = ca_replacement.read(folder / "pki")
        case "new-replacement":
            result = ca_files.new_replacement(folder, utc_now())
        case "enter-stage":
            await _enter_stage(folder, msgspec.json.decode(argument, type=Replacement))
        case "node-files":
            result = ca_files.files_of_nodes(folder, msgspec.json.decode(argument, type=dict[str, str]), utc_now())
        case "read-encryption":
            result = encryption_files.read_state(folder)
        case "write-encryption":
            state = msgspec.json.decode(argument, type=EncryptionState)
            encryption_files.write_state(folder, state)
            await restart_daemons(folder, ["kybern-master"] if state.pending else [])
        case _:
            async with api_client(folder) as client:
                result = await through_api(client, step, argument)
    return result


async def through_api(client: AdminClient, step: Step, argument: bytes) -> object:
    """Run one of the steps that need only the API, and return its result."""
    result: object = None
    match step:
        case "delete-ways-in":
            await stored_credentials.delete_join_tokens_and_csrs(client)
        case "renew-token-secrets":
            result = await stored_credentials.renew_token_secrets(client)
        case "api-clients":
            result = await stored_credentials.api_clients(client)
        case "outside-accounts":
            result = await stored_credentials.outside_accounts(client)
        case "hold-backups":
            result = await held_backups.hold(client)
        case "narrow-hold":
            await held_backups.narrow(client, msgspec.json.decode(argument, type=list[str]))
        case _:
            raise UserError(f"there is no step {step}")
    return result


async def _enter_stage(folder: Path, replacement: Replacement) -> None:
    """Write a stage's files, restart the daemons that need it, and only then record the stage as applied."""
    ca_files.write_master(folder, replacement, utc_now())
    await restart_daemons(folder, _RESTARTS.get(replacement.stage, ()))
    ca_replacement.write(folder / "pki", replace(replacement, applied=True))


async def restart_daemons(folder: Path, daemons: Sequence[str]) -> None:
    """Wait until the other masters serve, restart this master's daemons, and wait until all masters serve."""
    if daemons:
        await _until_masters_serve(folder, excused=[local_master_name(folder)])
        await asyncio.to_thread(Systemd().restart, daemons)
        await _until_masters_serve(folder)


async def _until_masters_serve(folder: Path, excused: Collection[str] = ()) -> None:
    """Wait until the store and the API serve on all masters but the `excused`. Raise UserError on a timeout."""
    problems: list[str] = []

    async def all_serve() -> bool:
        nonlocal problems
        problems = [
            row.description
            for row in (await gather_status(folder)).daemons
            if row.kind in ("store", "master") and row.name not in excused and row.state != "Serving"
        ]
        return not problems

    if not await until(all_serve, timeout=_SERVING_TIMEOUT, every=_POLL_INTERVAL):
        raise UserError(f"not serving after {_SERVING_TIMEOUT:.0f} s: {'; '.join(problems)}")
