"""Runs commands on a master over SSH, for the cluster's status, tokens, settings and credentials.

The `kybern cluster` commands run on the user's computer, which may reach nothing but the machines' sshd. So they read
and change the cluster through these functions, each of which takes the `Shell` of a master. An `Inventory` is the
content of the cluster file, `kybern-cluster.yaml`.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import shlex
import sys
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from typing import Any

import msgspec
import yaml

from cli.cluster.fleet.access.kubeconfig import Credentials
from cli.cluster.fleet.connection import calling
from cli.cluster.fleet.connection.shell import HostError, Shell, on_all
from cli.cluster.fleet.planning import record
from cli.cluster.fleet.planning.inventory import Inventory
from cli.cluster.host import status_report
from cli.cluster.host.calls import Invitation, Listing, Lists
from cli.cluster.host.status_report import ClusterStatus
from cli.shared.reporting import Report
from cli.shared.waiting import until
from kybern import reasons
from kybern.api.records.backups.volume_backups import KEEP_PASSWORD
from kybern.bootstrap.cluster_file import parse_settings
from kybern.bootstrap.managed import RECORD_FILE
from kybern.config import paths
from kybern.errors import UserError

SERVING_TIMEOUT = 180.0
POLL_INTERVAL = 2.0
KUBECONFIG = "/etc/kybern/admin.kubeconfig"
# Fields that `objects` leaves out. No caller reads them, they are most of an object's size, and they may hold secrets.
_OMITTED = [
    ("metadata", "managedFields"),
    *(("spec", name) for name in ("containers", "initContainers", "ephemeralContainers", "template")),
    *(("status", name) for name in ("containerStatuses", "initContainerStatuses", "images")),
]


async def status(master: Shell) -> ClusterStatus:
    """Run `kybern status` on a master, and return the parsed result.

    Raises:
        HostError: when the command gives no valid output.
    """
    # The command also exits with 1 if the cluster has a problem, so any output counts as success. With root's
    # KUBECONFIG, it would not list the daemons.
    output = await master.ask("KUBECONFIG= kybern status --output json >status || test -s status; cat status")
    try:
        return status_report.from_json(output)
    except msgspec.MsgspecError as error:
        raise HostError(f"{master.name}: unexpected output of `kybern status`: {error}") from error


def not_serving(state: ClusterStatus, daemons: Mapping[str, tuple[str, ...]]) -> list[str]:
    """Return a line with the reason for each of the given daemons that is not serving. Pure.

    `daemons` maps machine names to kinds of daemons, such as "store".
    """
    rows = {(row.name, row.kind): row for row in state.daemons}
    return [
        f"{kind} {name}: {row.detail or row.state if row else 'the cluster does not know it'}"
        for name, kinds in daemons.items()
        for kind in kinds
        if (row := rows.get((name, kind))) is None or row.state != "Serving"
    ]


def _runtime_faults(state: ClusterStatus) -> dict[str, str]:
    """Return the cause of each container runtime failure, by node. Pure."""
    faults = (f for f in state.findings if f.reason in (reasons.RUNTIME_DOWN, reasons.SANDBOXES_FAIL))
    return {fault.object.name: fault.cause for fault in faults if fault.object}


async def until_serving(
    master: Shell, daemons: Mapping[str, tuple[str, ...]], report: Report | None = None
) -> ClusterStatus:
    """Poll the cluster's status until these daemons are serving, and return the status.

    A broken container runtime is reported meanwhile, because waiting rarely mends it.

    Raises:
        HostError: when the daemons are not serving within `SERVING_TIMEOUT` seconds.
    """
    state = ClusterStatus("", [])
    unreported = set(daemons)

    async def all_serve() -> bool:
        nonlocal state
        state = await status(master)
        for name, cause in _runtime_faults(state).items():
            if report and name in unreported and not_serving(state, {name: daemons[name]}):
                unreported.remove(name)
                report(f"{name}: waiting. {cause}")
        return not not_serving(state, daemons)

    if not await until(all_serve, timeout=SERVING_TIMEOUT, every=POLL_INTERVAL):
        text = f"not serving after {SERVING_TIMEOUT:.0f} s: {'; '.join(not_serving(state, daemons))}"
        hint = "`kybern cluster status` says why"
        if unknown := sorted(daemons.keys() - {row.name for row in state.daemons}):
            hint += f". If {unknown[0]} was removed with --gone, it is revoked: remove it again, and then add it"
        raise HostError(text, hint)
    return state


async def until_not_ready(master: Shell, nodes: Sequence[str]) -> None:
    """Wait until the cluster has noticed that these nodes have stopped, or for `SERVING_TIMEOUT` seconds."""

    async def has_noticed() -> bool:
        return not any(row.ready and row.name in nodes for row in (await status(master)).daemons)

    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(SERVING_TIMEOUT):
            await until(has_noticed, every=POLL_INTERVAL)


@contextlib.asynccontextmanager
async def invitation(master: Shell, *, for_master: bool) -> AsyncIterator[Invitation]:
    """Create a join token on a master, yield it as an `Invitation`, and delete the token afterwards.

    If this process is killed, the token expires after half an hour.

    Raises:
        HostError: when the master cannot create a token.
    """
    invited = await calling.ask(master, "invite", Invitation, for_master)
    try:
        yield invited
    finally:
        # After Ctrl-C the machines continue to join, and still need the token.
        if not isinstance(sys.exception(), asyncio.CancelledError):
            with contextlib.suppress(HostError):
                await master.ask(shlex.join(["kybern", "token", "delete", invited.token.partition(".")[0]]))


async def write_record(masters: Sequence[Shell], content: record.Record) -> None:
    """Write the record of the cluster's changes to a file on each of these masters, atomically.

    Raises:
        HostError: when a master cannot write the file.
    """
    path = f"/etc/kybern/{RECORD_FILE}"
    script = f"cp content {path}.new; sync {path}.new; mv {path}.new {path}; sync /etc/kybern"
    await on_all(shell.ask(script, {"content": msgspec.json.encode(content)}) for shell in masters)


def own_context(master: Shell, inventory: Inventory) -> str:
    """Return the name of the context in a master's kubeconfig that points to the master itself.

    The default context may point to an endpoint that the master cannot reach.
    """
    return f"kubernetes-admin@{inventory.name}-{master.name}"


def access_options(master: Shell, inventory: Inventory) -> list[str]:
    """Return the options with which a command on a master reaches the API as the administrator."""
    return [f"--kubeconfig={KUBECONFIG}", f"--context={own_context(master, inventory)}"]


def _config(master: Shell, inventory: Inventory, verb: str, *arguments: str) -> str:
    """Return a `kybern config` command line to run on a master."""
    return shlex.join(["kybern", "config", verb, *access_options(master, inventory), *arguments])


async def settings(master: Shell, inventory: Inventory) -> dict[str, Any]:
    """Fetch the cluster's current settings. A machine's own files only have the settings from when it joined.

    Raises:
        HostError: when the master does not answer.
    """
    current: dict[str, Any] = json.loads(await master.ask(_config(master, inventory, "get", "--output=json")))
    return current


async def objects(master: Shell, inventory: Inventory, api_paths: Iterable[str]) -> Lists:
    """List the objects at these paths of the API, through a master, because this computer may reach only its sshd.

    Raises:
        HostError: when the master or its API does not answer.
    """
    listing = Listing(KUBECONFIG, own_context(master, inventory), list(api_paths), _OMITTED)
    return await calling.ask(master, "list-objects", Lists, listing)


async def check_settings(master: Shell, inventory: Inventory, report: Report | None = None) -> None:
    """Validate the cluster file's settings against the running cluster, with a dry run. `report` gets its warnings.

    Raises:
        UserError: when the cluster would refuse the settings.
    """
    command = _config(master, inventory, "set", "--dry-run", *inventory.assignments())
    try:
        warnings = await master.ask(f"{command} 2>&1 >/dev/null")
    except HostError as error:
        raise UserError(f"nothing was changed, because the cluster does not take the settings. {error}") from error
    for line in warnings.splitlines():
        if report is not None:
            report(line)


async def apply_settings(master: Shell, masters: Sequence[Shell], inventory: Inventory, report: Report) -> bool:
    """Apply the cluster file's settings, and return whether anything has changed.

    If the settings name a DNS provider for ACME, its library is installed on `masters`.

    Raises:
        HostError: when the cluster refuses a setting.
    """

    def unless_reminder(line: str) -> None:
        """Drop a master's advice to keep the backups' password, which `kybern cluster up` saves itself."""
        if not line.endswith(tuple(KEEP_PASSWORD.splitlines())):
            report(line)

    current = await settings(master, inventory)
    differing = list(filter(_differs_from(current), inventory.assignments()))
    provider = parse_settings(inventory.assignments()).acme.dns.provider
    provider = provider or current.get("acme", {}).get("dns", {}).get("provider", "")
    # The library is installed first, so that no master reports it as missing.
    installed = await on_all(_provide_dns_library(shell, provider, report) for shell in masters if provider)
    if differing:
        await master.change(_config(master, inventory, "set", *differing), unless_reminder, verbose=True)
    return bool(differing) or any(installed)


async def _provide_dns_library(master: Shell, provider: str, report: Report) -> bool:
    """Install a DNS provider's library on a master that lacks it, and return whether it was installed now.

    A failure is only reported, because nothing but DNS-01 needs the library.
    """
    install = ["kybern", "install", "--dns-provider", provider]
    try:
        if not (lacking := await calling.ask(master, "missing-dns-packages", list[str], provider)):
            return False
        report(f"{master.name}: installing {' '.join(lacking)}, for DNS-01")
        await master.change(shlex.join(install), report)
    except HostError as error:
        for line in (*str(error).splitlines(), "DNS-01 does not work until `kybern cluster up` has installed that."):
            report(line)
        return False
    return True


def _differs_from(current: Mapping[str, Any]) -> Callable[[str], bool]:
    """Return a predicate that tells whether a NAME=VALUE assignment would change the `current` settings."""

    def contains(whole: object, part: object) -> bool:
        """Return whether `whole` has every value of `part`, at any depth."""
        if isinstance(whole, dict) and isinstance(part, dict):
            return all(contains(whole.get(key), value) for key, value in part.items())
        # `kybern config get` omits some settings while they are empty, so a missing value equals an empty one.
        return whole == part or (whole is None and not part)

    def differs(assignment: str) -> bool:
        """Return whether an assignment NAME=VALUE would change the current settings."""
        name, _, text = assignment.partition("=")
        path, kind = paths.resolve(name)
        return not contains(current, paths.with_value({}, path, paths.parse_value(kind, text)))

    return differs


async def credentials(master: Shell) -> tuple[Credentials, str]:
    """Read the administrator's credentials and the default server URL from a master's kubeconfig.

    Raises:
        HostError: when the kubeconfig is missing or damaged.
    """
    try:
        document = yaml.safe_load(await master.ask(f"cat {KUBECONFIG}"))
        cluster = document["clusters"][0]["cluster"]
        user = next(entry["user"] for entry in document["users"] if entry["name"] == "kubernetes-admin")
        pem_fields = cluster["certificate-authority-data"], user["client-certificate-data"], user["client-key-data"]
        return Credentials(*pem_fields), cluster["server"]
    except (yaml.YAMLError, LookupError, TypeError, StopIteration):
        # The cause is suppressed, because it may quote the private key.
        remedy = f"this writes it: kybern cluster exec {master.name} -- kybern certs renew"
        raise HostError(f"{master.name}: {KUBECONFIG} is damaged", remedy) from None
