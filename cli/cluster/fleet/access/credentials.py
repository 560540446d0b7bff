"""Runs `kybern user` on a master over SSH, to get this computer's token and to revoke users and removed machines.

`kybern cluster up` calls `laptop_token` when it writes the kubeconfig, so that each computer acts as a user of its own,
which can be revoked alone. The fallback is the shared key: the certificate of `kubernetes-admin` from a master's
kubeconfig. `kybern cluster remove` calls `revoke_machine`, and `kybern cluster lock-out` lists and removes users.
"""

from __future__ import annotations

import getpass
import os
import re
import secrets
import shlex
import socket
from collections.abc import Sequence
from datetime import timedelta
from pathlib import Path

import msgspec
import yaml

from cli.cluster.fleet.access.masters import access_options
from cli.cluster.fleet.connection.shell import HostError, Shell
from cli.cluster.fleet.planning.inventory import Inventory
from cli.cluster.users.tokens import claims_of
from cli.shared.reporting import Report
from kybern.api.records.users.accounts import VALID, User
from kybern.pki import utc_now

# The token is renewed when less than this is left: a third of its lifetime, as for the machines' certificates.
_MIN_TIME_LEFT = timedelta(days=122)
_MAX_NAME_PREFIX_LENGTH = 40
# Most CI systems set the first. Jenkins, Azure Pipelines and TeamCity set the others.
_CI_VARIABLES = ("CI", "JENKINS_URL", "TF_BUILD", "TEAMCITY_VERSION")


def is_job(kubeconfig: Path) -> bool:
    """Return whether this run seems to be a CI job or a script, which may throw its kubeconfig away afterwards."""
    if any(os.environ.get(name, "").lower() not in ("", "0", "false") for name in _CI_VARIABLES):
        return True
    has_terminal = any(map(os.isatty, (0, 1, 2)))
    return not has_terminal and kubeconfig.resolve() != Path("~/.kube/config").expanduser().resolve()


async def laptop_token(
    masters: Sequence[Shell], cluster: str, present: str, report: Report, *, job: bool = False
) -> str:
    """Return the API token for the user's computer: `present` while that is valid long enough, or a new token.

    The result is empty if the computer has to use the administrator's shared key. A `job` without a user gets no
    new one, because each run would leave another administrator behind.

    A failure is only reported. A webhook may refuse the new user, and repairing that webhook takes a kubeconfig.
    """
    failures = []
    for master in masters:
        try:
            return await _token_from(master, cluster, present, report, job=job)
        except HostError as error:
            failures.append(error)
    for line in str(failures[0]).splitlines():
        report(line)
    if present:
        report("This computer's credential was neither checked nor renewed. `kybern cluster up` tries that again.")
    else:
        report("This computer gets the shared key, because no user could be added. `kybern cluster up` tries again.")
    return present


async def _token_from(master: Shell, cluster: str, present: str, report: Report, *, job: bool) -> str:
    """Check this computer's token on one master, add or renew its user if needed, and return the token to use."""
    cluster_users = await users(master, cluster)
    claims = claims_of(present)
    user = next((user for user in cluster_users if claims is not None and user.uid == claims.uid), None)
    if claims is None or user is None:
        if job:
            report("This is a job, so its kubeconfig has the shared key, and no user was added.")
            return ""
        name = new_name(_login(), socket.gethostname())
        token = await _issue(master, cluster, "add", name, "--role=cluster-admin", "--all-namespaces")
        report(f"This computer is the user {name}.")
        return token
    if user.state == VALID and user.key_id == claims.key_id and claims.expires - utc_now() > _MIN_TIME_LEFT:
        return present
    return await _issue(master, cluster, "renew", user.name)


async def users(master: Shell, cluster: str) -> list[User]:
    """List the cluster's users, among them the shared key.

    Raises:
        HostError: when the master does not list them.
    """
    output = await master.ask(_command(master, cluster, "list", "--output=json"))
    try:
        return msgspec.json.decode(output, type=list[User])
    except msgspec.MsgspecError as error:
        raise HostError(f"{master.name}: unexpected output of `kybern user list`: {error}") from error


async def remove_user(master: Shell, cluster: str, name: str, report: Report) -> None:
    """Remove a user, or revoke the shared key.

    Raises:
        HostError: when that fails.
    """
    for line in (await master.ask(_command(master, cluster, "remove", "--yes", name))).splitlines():
        report(line)


def new_name(login: str, host: str) -> str:
    """Make up a user name such as `ada-thinkpad-3f9a`. The suffix is random, since computers may share a name."""
    prefix = f"{login}-{host.partition('.')[0]}".lower()[:_MAX_NAME_PREFIX_LENGTH]
    return "-".join([*re.findall("[a-z0-9]+", prefix), secrets.token_hex(2)])


async def revoke_machine(master: Shell, cluster: str, name: str, report: Report) -> None:
    """Revoke a removed machine's certificates. A failure is reported, and does not stop the removal."""
    command = _command(master, cluster, "remove", "--machine", "--gone", "--yes", name)
    try:
        output, problem = await master.ask(command), ""
    except HostError as error:
        output, problem = "", str(error)
    for line in (problem or output).splitlines():
        report(line)
    if problem:
        report(f"The certificates of {name} may still work. Later, run: kybern user remove --machine {name} --gone")


async def _issue(master: Shell, cluster: str, *arguments: str) -> str:
    """Run `kybern user add` or `renew` on a master, and return the new token."""
    # `Shell.change` is not used, because its output goes into the machine's journal.
    output = await master.ask(_command(master, cluster, *arguments, "--out=-"))
    try:
        return str(yaml.safe_load(output)["users"][0]["user"]["token"])
    except (yaml.YAMLError, LookupError, TypeError):
        # The cause is suppressed, because it may quote the token.
        raise HostError(f"{master.name}: `kybern user {arguments[0]}` has printed no kubeconfig") from None


def _command(master: Shell, cluster: str, *arguments: str) -> str:
    """Return a `kybern user` command line to run on a master as the administrator."""
    return shlex.join(["kybern", "user", *arguments, *access_options(master, Inventory(name=cluster))])


def _login() -> str:
    """Return the name of the local user, or an empty string if there is none."""
    try:
        return getpass.getuser()
    except (KeyError, OSError):
        # A container may run with a user id that has no name.
        return ""
