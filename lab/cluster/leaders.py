"""Finds the leaders by asking the daemons, with the administrator's certificates."""

from __future__ import annotations

import asyncio

from cli.util.console import spinner
from kybern.config.models import Tls
from lab.cluster.state import Lab
from lab.errors import LabError

LEADER = "leader:"


def leaders(lab: Lab) -> dict[str, str]:
    """The leading hosts by daemon, of those that have one."""

    async def ask() -> dict[str, str]:
        async with spinner("finding the leader"):
            return await _leaders(lab)

    return asyncio.run(ask())


def find_leader(lab: Lab, daemon: str) -> str:
    """The host whose `store` or `master` leads now.

    Raises:
        LabError: when the daemon has no leader role, or no leader is known.
    """
    if daemon not in ("store", "master"):
        raise LabError(f"there is no leader of {daemon}", f"there are {LEADER}store and {LEADER}master")
    leader = leaders(lab).get(daemon)
    if leader is None:
        raise LabError(f"the {daemon} has no leader now", f"`kybern-lab status{lab.names.option}` shows what runs")
    return leader


async def _leaders(lab: Lab) -> dict[str, str]:
    from kybern.bootstrap import health_checks  # noqa: PLC0415 - gRPC loads slowly, and few commands need it

    files = lab.admin_files()
    store_tls = Tls(files["store-cert"], files["store-key"], files["store-ca"])
    api_tls = Tls(files["cert"], files["key"], files["ca"])
    masters = lab.file.masters
    statuses, holder = await asyncio.gather(
        asyncio.gather(*(health_checks.store_status(f"{lab.subnet.host(m)}:2379", store_tls) for m in masters)),
        health_checks.lease_holder([f"{lab.subnet.host(m)}:6444" for m in masters], api_tls),
    )
    by_daemon = {
        "store": health_checks.store_leader(dict(zip(masters, statuses, strict=True))),
        "master": health_checks.holder_name(holder, masters),
    }
    return {daemon: host for daemon, host in by_daemon.items() if host is not None}
