"""What is asked of a master over SSH: the cluster's state, tokens, settings and the administrator's credentials."""

from __future__ import annotations

import asyncio
import contextlib
import json
import shlex
import sys
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec
import yaml

from kybern.admin.fleet import record
from kybern.admin.fleet.inventory import Inventory
from kybern.admin.fleet.kubeconfig import Credentials
from kybern.admin.fleet.shell import PYTHON, HostError, Report, Shell, on_all
from kybern.admin.host.status_report import ClusterStatus
from kybern.bootstrap.cluster_file import parse_settings
from kybern.config import paths
from kybern.errors import UserError
from kybern.host.dns_library import install_command

SERVING_TIMEOUT = 180.0
_POLL_INTERVAL = 2.0
KUBECONFIG = "/etc/kybern/admin.kubeconfig"


@dataclass(frozen=True, slots=True)
class Invitation:
    """What a machine needs to join."""

    master: str
    ca: str
    token: str = field(repr=False)


async def status(master: Shell) -> ClusterStatus:
    """`kybern status`.

    Raises:
        HostError: when the master does not tell.
    """
    # Its exit code is 1 for a cluster with a problem, too.
    output = await master.ask("kybern status --output json >status || test -s status; cat status")
    try:
        return msgspec.json.decode(output, type=ClusterStatus)
    except msgspec.MsgspecError as error:
        raise HostError(f"{master.name}: unexpected output of `kybern status`: {error}") from error


def not_serving(state: ClusterStatus, daemons: Mapping[str, tuple[str, ...]]) -> list[str]:
    """Why those of the daemons that do not serve do not. `daemons` has the kinds of each machine. Pure."""
    rows = {(row.name, row.kind): row for row in state.daemons}
    return [
        f"{kind} {name}: {row.detail or row.state if row else 'the cluster does not know it'}"
        for name, kinds in daemons.items()
        for kind in kinds
        if (row := rows.get((name, kind))) is None or row.state != "Serving"
    ]


async def until_serving(master: Shell, daemons: Mapping[str, tuple[str, ...]]) -> ClusterStatus:
    """Wait until these daemons serve.

    Raises:
        HostError: when they do not within `SERVING_TIMEOUT` seconds.
    """
    deadline = asyncio.get_running_loop().time() + SERVING_TIMEOUT
    while problems := not_serving(state := await status(master), daemons):
        if asyncio.get_running_loop().time() > deadline:
            text = f"not serving after {SERVING_TIMEOUT:.0f} s: {'; '.join(problems)}"
            hint = "`kybern cluster status` says why"
            if unknown := sorted(daemons.keys() - {row.name for row in state.daemons}):
                hint += f". If {unknown[0]} was removed with --gone, it is revoked: remove it again, and then add it"
            raise HostError(text, hint)
        await asyncio.sleep(_POLL_INTERVAL)
    return state


async def until_not_ready(master: Shell, nodes: Sequence[str]) -> None:
    """Wait until the cluster has noticed that these nodes have stopped, or for `SERVING_TIMEOUT` seconds."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(SERVING_TIMEOUT):
            while any(row.ready and row.name in nodes for row in (await status(master)).daemons):  # noqa: ASYNC110
                await asyncio.sleep(_POLL_INTERVAL)


@contextlib.asynccontextmanager
async def invitation(master: Shell, *, for_master: bool) -> AsyncIterator[Invitation]:
    """A token that is deleted afterwards. If this process is killed, it expires after half an hour.

    Raises:
        HostError: when the master cannot make one.
    """
    words = (await master.ask(f"kybern token create --ttl 30m{' --master' * for_master}")).split()
    address, ca, token = (words[words.index(option) + 1] for option in ("--master", "--ca", "--token"))
    try:
        yield Invitation(address, ca, token)
    finally:
        # After Ctrl-C the machines go on joining, and need it.
        if not isinstance(sys.exception(), asyncio.CancelledError):
            with contextlib.suppress(HostError):
                await master.ask(shlex.join(["kybern", "token", "delete", token.partition(".")[0]]))


async def write_record(masters: Sequence[Shell], content: record.Record) -> None:
    """Give masters the record.

    Raises:
        HostError: when one cannot write it.
    """
    path = f"/etc/kybern/{record.FILE}"
    script = f"cp content {path}.new; sync {path}.new; mv {path}.new {path}; sync /etc/kybern"
    await on_all(shell.ask(script, {"content": msgspec.json.encode(content)}) for shell in masters)


def own_context(master: Shell, inventory: Inventory) -> str:
    """The context of `KUBECONFIG` for the master itself. The default may lead to an endpoint that it cannot reach."""
    return f"kubernetes-admin@{inventory.name}-{master.name}"


def access_options(master: Shell, inventory: Inventory) -> list[str]:
    """The options with which a command on a master reaches the API as the administrator."""
    return [f"--kubeconfig={KUBECONFIG}", f"--context={own_context(master, inventory)}"]


def _config(master: Shell, inventory: Inventory, verb: str, *arguments: str) -> str:
    return shlex.join(["kybern", "config", verb, *access_options(master, inventory), *arguments])


async def settings(master: Shell, inventory: Inventory) -> dict[str, Any]:
    """The settings in force. A machine's own files have those of the day on which it joined.

    Raises:
        HostError: when the master does not tell.
    """
    current: dict[str, Any] = json.loads(await master.ask(_config(master, inventory, "get", "--output=json")))
    return current


async def check_settings(master: Shell, inventory: Inventory) -> None:
    """Ask whether the cluster would take the file's settings.

    Raises:
        UserError: when it would not.
    """
    try:
        await master.ask(_config(master, inventory, "set", "--dry-run", *inventory.assignments()))
    except HostError as error:
        raise UserError(f"nothing was changed, because the cluster does not take the settings. {error}") from error


async def apply_settings(master: Shell, masters: Sequence[Shell], inventory: Inventory, report: Report) -> bool:
    """Store the file's settings, and give all masters the library that those need; returns whether that was news.

    Raises:
        HostError: when the cluster refuses one.
    """
    current = await settings(master, inventory)
    differing = list(filter(_differs_from(current), inventory.assignments()))
    provider = parse_settings(inventory.assignments()).acme.dns.provider
    provider = provider or current.get("acme", {}).get("dns", {}).get("provider", "")
    # First, so that no master has to report the lack.
    installed = await on_all(_provide_dns_library(shell, provider, report) for shell in masters if provider)
    if differing:
        await master.change(_config(master, inventory, "set", *differing), report, verbose=True)
    return bool(differing) or any(installed)


async def _provide_dns_library(master: Shell, provider: str, report: Report) -> bool:
    """Returns whether it was installed now. A failure is only reported, since all but DNS-01 works without it."""
    check = "import sys; from kybern.host.dns_library import missing; print(*missing(sys.argv[1]))"
    try:
        if not (lacking := await master.ask(f"{PYTHON} -P -c {shlex.join([check, provider])}")):
            return False
        report(f"{master.name}: installing {lacking}, for DNS-01")
        await master.change(shlex.join(["kybern", "install", "--dns-provider", provider]), report)
    except HostError as error:
        for line in (*str(error).splitlines(), f"DNS-01 does not work until, there: {install_command(provider)}"):
            report(line)
        return False
    return True


def _differs_from(current: Mapping[str, Any]) -> Callable[[str], bool]:
    def contains(whole: object, part: object) -> bool:
        if isinstance(whole, dict) and isinstance(part, dict):
            return all(contains(whole.get(key), value) for key, value in part.items())
        # Some settings are left out while they are empty.
        return whole == part or (whole is None and not part)

    def differs(assignment: str) -> bool:
        name, _, text = assignment.partition("=")
        path, kind = paths.resolve(name)
        return not contains(current, paths.with_value({}, path, paths.parse_value(kind, text)))

    return differs


async def credentials(master: Shell) -> tuple[Credentials, str]:
    """The administrator's credentials, and the server that the master's own kubeconfig uses by default.

    Raises:
        HostError: when it has none.
    """
    try:
        document = yaml.safe_load(await master.ask(f"cat {KUBECONFIG}"))
        cluster = document["clusters"][0]["cluster"]
        user = next(entry["user"] for entry in document["users"] if entry["name"] == "kubernetes-admin")
        found = cluster["certificate-authority-data"], user["client-certificate-data"], user["client-key-data"]
        return Credentials(*found), cluster["server"]
    except (yaml.YAMLError, LookupError, TypeError, StopIteration):
        # Without the cause, which may quote the key.
        raise HostError(f"{master.name}: {KUBECONFIG} is damaged", "`kybern certs renew` there writes it") from None
