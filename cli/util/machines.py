"""What the `kybern cluster` commands share: their options, the cluster file, and the connections to the machines."""

from __future__ import annotations

import asyncio
import getpass
import signal
import sys
from collections.abc import Awaitable, Callable, Collection, Sequence
from pathlib import Path
from typing import Annotated, TypeVar

import typer

from cli.cluster.fleet import session
from cli.cluster.fleet.connection.shell import BusyError, HostError
from cli.cluster.fleet.connection.ssh import Connections, Login
from cli.cluster.fleet.planning import inventory
from cli.cluster.fleet.planning.inventory import Inventory
from cli.cluster.fleet.up import Request
from cli.util.confirmation import confirm
from kybern.client.kubeconfig import default_files
from kybern.errors import UserError
from kybern.formats import utf8
from kybern.formatting import printable

T = TypeVar("T")

HOSTS = "[NAME=][USER@]HOST[:PORT]..."
FileOption = Annotated[Path, typer.Option("--file", "-f", help="The cluster file, which lists the machines.")]
MastersOption = Annotated[
    int,
    typer.Option(
        "--masters",
        min=0,
        max=7,
        show_default=False,
        help="New machines become masters until there are this many. Default: 3 if that is possible, otherwise 1.",
    ),
]
NetworkOption = Annotated[
    str, typer.Option(metavar="CIDR", help="The machines' network. Default: a private one that all reach.")
]
TargetKubeconfigOption = Annotated[
    Path | None, typer.Option("--kubeconfig", help="The file for the context. Default: $KUBECONFIG, or ~/.kube/config.")
]
HostKeysOption = Annotated[
    bool, typer.Option("--accept-host-keys", help="Trust the keys of machines that ssh does not know yet.")
]
PasswordOption = Annotated[
    Path | None, typer.Option("--sudo-password-file", help="A file with the password for sudo. Default: ask for it.")
]
DryRunOption = Annotated[bool, typer.Option("--dry-run", help="Check, and show what would be done; change nothing.")]
EndpointOption = Annotated[
    str,
    typer.Option(metavar="https://HOST:PORT", help="A DNS name of all masters, or a load balancer in front of them."),
]
RuntimeOption = Annotated[
    str,
    typer.Option(
        metavar="docker|containerd|cri",
        help="What runs the containers. "
        "Default: Docker where it is installed, and containerd elsewhere in a new cluster.",
    ),
]
IdentityOption = Annotated[str, typer.Option("--identity", "-i", metavar="FILE", help="The key for ssh.")]


def run(
    request: Request,
    login: Login,
    work: Callable[[Request, Connections], Awaitable[T]],
    *,
    action: str = "",
    skip: Collection[str] = (),
) -> T:
    """Do work with the corrected request and its machines. `action` and `skip` are those of `session.connect`."""

    async def connected() -> T:
        async with session.connect(request, login, warn, action=action, skip=skip) as (corrected, reached):
            return await work(corrected, reached)

    try:
        return asyncio.run(connected())
    except KeyboardInterrupt:
        if action:
            warn("Interrupted. A step that has begun on a machine finishes there; run the command again.")
        raise
    except UserError as error:
        hint = error.hint
        if not hint and isinstance(error, HostError) and not isinstance(error, BusyError):
            hint = "run the command again when that is fixed: it continues from there"
        # What machines print must not control the terminal.
        raise UserError("\n".join(map(printable, str(error).splitlines())), hint) from error


def say(line: str) -> None:
    """Print a line that may come from a machine."""
    typer.echo(printable(line))


def warn(line: str) -> None:
    """Print such a line on standard error."""
    typer.echo(printable(line), err=True)


def asking(answer: str, *, yes: bool) -> Callable[[Sequence[str]], None]:
    """A function that prints the lines of a warning, and raises UserError unless the user confirms with `answer`."""

    def ask(warning: Sequence[str]) -> None:
        for line in warning:
            warn(line)
        _interruptibly(lambda text: confirm(text, yes=yes), answer)

    return ask


def existing(file: Path) -> Inventory:
    """The content of a cluster file that must exist."""
    if (wanted := inventory.load(file)) is None:
        remedy = "--file names it; `kybern cluster up` with the machines writes it, also for a cluster that exists"
        raise UserError(f"there is no cluster file {file}", remedy)
    return wanted


def kubeconfigs(given: Path | None) -> list[Path]:
    """The kubeconfigs that may be written."""
    return [given] if given is not None else default_files()


def login_for(wanted: Inventory, file: Path, accept_host_keys: bool, password_file: Path | None) -> Login:
    """How to log in to the machines of a cluster file."""
    if not wanted.hosts:
        raise UserError(f"no machines are given, and {file} lists none", "kybern cluster up root@HOST ...")
    key = file.parent / Path(wanted.identity).expanduser()
    if wanted.identity and not key.is_file():
        raise UserError(f"identity: there is no key file {key}")
    text = utf8.decode(password_file.read_bytes(), f"--sudo-password-file {password_file}") if password_file else ""
    password = "".join(text.splitlines()[:1])
    ask = (lambda question: _interruptibly(getpass.getpass, question)) if sys.stdin.isatty() else None
    return Login(str(key) if wanted.identity else "", accept_host_keys, password, ask)


def _interruptibly(ask: Callable[[str], str | None], question: str) -> str:
    """Ask within an event loop, whose handler would put Ctrl-C off until there is an answer."""
    handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        return ask(question) or ""
    except EOFError:
        return ""
    finally:
        signal.signal(signal.SIGINT, handler)
