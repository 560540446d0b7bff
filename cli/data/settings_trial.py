"""Has the cluster test a backup destination or alert receivers that were just set.

`kybern config` and `kybern init` call `try_changes` after they have stored the cluster's settings, and print the
problems that it returns.

A failed test does not undo the settings, because a script may set them before the targets can be reached.
"""

from __future__ import annotations

import asyncio

import msgspec

from cli.data.backups import backup_requests
from cli.shared.requests import watched_record
from cli.shared.waiting import until
from kybern.api.errors import StatusError
from kybern.api.records.backups import backup_state
from kybern.api.records.routes.alerts import ALERTS_TEST_PATH, Probe
from kybern.client.objects import ObjectsClient
from kybern.config.models import Alerts, VolumeBackup
from kybern.document import Document
from kybern.formatting import printable

# Seconds. This is longer than the timeout that restic gets to open a repository.
_DESTINATION_TIMEOUT = 60.0


async def try_changes(api: ObjectsClient, before: Document, after: Document) -> list[str]:
    """Test the backup destination and the alert receivers if they have changed. Return a sentence for each problem."""
    trials = []
    destination, secret = _backup_access(after)
    if destination and (destination, secret) != _backup_access(before):
        trials.append(_try_destination(api, destination, secret))
    if _alert_secret(after) not in ("", _alert_secret(before)):
        trials.append(_try_receivers(api))
    return [printable(problem) for problems in await asyncio.gather(*trials) for problem in problems]


def _backup_access(settings: Document) -> tuple[str, str]:
    section = settings.get("volume_backup") or {}
    return section.get("destination", ""), section.get("credentials_secret", VolumeBackup().credentials_secret)


def _alert_secret(settings: Document) -> str:
    return str((settings.get("alerts") or {}).get("secret", Alerts().secret))


async def _try_destination(api: ObjectsClient, destination: str, secret: str) -> list[str]:
    """Wait for the leading master's own test of a new backup destination, and return its problem, if any."""

    async def verdict() -> backup_state.Status | None:
        status = backup_state.status_of(await backup_requests.state(api))
        is_new = status and status.destination == destination and status.credentials_secret in ("", secret)
        return status if is_new else None

    try:
        async with asyncio.timeout(_DESTINATION_TIMEOUT):
            status = await until(verdict, watched_record(api, backup_state.NAME))
    except TimeoutError:
        return ["the cluster is still trying the backups' destination; `kybern status` will show a failure"]
    except StatusError as error:
        return [f"it is not known whether the backups' destination works: {error.message}"]
    return [f"backups do not work yet: {status.message}"] if status and status.problem else []


async def _try_receivers(api: ObjectsClient) -> list[str]:
    try:
        probe = msgspec.json.decode(await api.ask("POST", ALERTS_TEST_PATH, {}), type=Probe)
    except StatusError as error:
        return [f"the test of the alerts has failed: {error.message}"]
    problems = [f"the test message to {name} has failed: {why}" for name, why in probe.problems.items() if why]
    return [*problems, probe.warning] if probe.warning else problems
