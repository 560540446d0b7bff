"""Connects to machines with the system's `ssh`, so that the user's configuration, agent and jump hosts apply.

`session.connect` calls `connect` at the start of a `kybern cluster` command.
The result has a `Shell` for each machine, which runs scripts there as root.

Each machine gets one connection, which all scripts share, so ssh and sudo prompt only once. The connection ends with
this process, because a persistent connection could outlive a reinstallation of the machine.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import re
import shlex
import tempfile
from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

from cli.cluster.fleet.connection.shell import HostError, Shell, terminate
from kybern import command
from kybern.errors import UserError

_DESTINATION = re.compile(
    r"(?:ssh://)?(?:(?P<user>\w[\w.@-]*)@)?(?P<host>\w[\w.-]*|\[[0-9a-fA-F:.]+\])(?::(?P<port>[0-9]{1,5}))?", re.ASCII
)
# These options override the user's configuration, which may be meant for interactive sessions.
_OPTIONS = (
    "RequestTTY=no", "RemoteCommand=none", "ClearAllForwardings=yes", "PermitLocalCommand=no", "LogLevel=ERROR",
    "ControlPersist=no", "ConnectTimeout=20", "ServerAliveInterval=15", "ServerAliveCountMax=4",
)  # fmt: skip
_LOGIN_TIMEOUT = 90.0
# By default, the sshd of a jump host drops connections when more than ten have not logged in yet.
_MAX_PARALLEL_LOGINS = 8
_MAX_PASSWORD_ATTEMPTS = 3
_GREETING = "kybern-connected"
# This script prints how the user can become root, and then keeps the connection open until its input ends.
_GREET = (
    'if [ "$(id -u)" = 0 ]; then r=root; elif sudo -k -n true >/dev/null 2>&1; then r=sudo; '
    "elif LC_ALL=C sudo -k -n true 2>&1 | grep -q have.a.tty; then r=tty; "
    "elif command -v sudo >/dev/null; then r=password; else r=none; fi; "
    f"echo; echo {_GREETING} $r $SSH_CONNECTION; exec cat >/dev/null"
)
_NO_ANSWER = ("timed out", "Could not resolve", "Connection refused", "No route", "unreachable")
# The errors of ssh for which an interactive retry would not help.
_FATAL_ERRORS = (*_NO_ANSWER, "HAS CHANGED")


class UnreachableError(HostError):
    """No sshd answers at a machine's address."""


@dataclass(frozen=True, slots=True)
class Destination:
    """An ssh destination: host, user and port. Empty fields are left to the user's ssh configuration."""

    host: str
    user: str = ""
    port: int = 0

    @classmethod
    def parse(cls, text: str) -> Destination:
        """Parse `[USER@]HOST[:PORT]`. The host may be an alias, or an IPv6 address, in brackets if a port follows.

        Raises:
            UserError: for anything else. ssh would hand some characters to a shell, or take them for an option.
        """
        user, at, host = text.rpartition("@")
        with contextlib.suppress(ValueError):
            text = f"{user}{at}[{ipaddress.IPv6Address(host)}]"
        match = _DESTINATION.fullmatch(text)
        if match is None or not 0 < int(match["port"] or 22) < 65536:
            raise UserError(f"{text!r} is not a machine for ssh: write [USER@]HOST[:PORT], such as root@203.0.113.7")
        return cls(match["host"].strip("[]"), match["user"] or "", int(match["port"] or 0))

    def arguments(self) -> list[str]:
        """Return the arguments that select this destination on ssh's command line."""
        user = ["-l", self.user] if self.user else []
        port = ["-p", str(self.port)] if self.port else []
        return [*user, *port, self.host]


@dataclass(frozen=True, slots=True)
class Login:
    """The options for ssh and sudo. `ask_password` is None without a terminal, and then ssh does not prompt either."""

    identity: str = ""
    accept_host_keys: bool = False
    sudo_password: str = ""
    ask_password: Callable[[str], str] | None = None
    # Whether ssh runs with -v, so that `Shell.login_keys` can be read from its log.
    notes_keys: bool = False


@dataclass(frozen=True, slots=True)
class Connections:
    """The result of connecting to machines: a shell for each machine reached, and an error for each other, by name."""

    shells: dict[str, Shell]
    failures: dict[str, HostError]


@contextlib.asynccontextmanager
async def connect(destinations: Mapping[str, Destination], login: Login) -> AsyncIterator[Connections]:
    """Open an ssh connection with root access to each machine, and close the connections after the block.

    All logins are tried concurrently. Machines at which ssh or sudo has to prompt are then handled one at a time.

    Raises:
        UserError: when there is no ssh.
    """
    async with contextlib.AsyncExitStack() as stack:
        # $TMPDIR may be too long, because the path of a socket is limited to about 100 characters.
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kybern-ssh-", dir="/tmp")))
        limit = asyncio.Semaphore(_MAX_PARALLEL_LOGINS)
        sockets = {name: folder / str(number) for number, name in enumerate(destinations)}

        async def attempt(name: str, *, interactive: bool = False) -> tuple[Shell, str] | HostError:
            """Try to log in to one machine. Return its shell and its way to become root, or the error."""
            try:
                async with limit:
                    return await _log_in(stack, name, destinations[name], login, sockets[name], interactive=interactive)
            except HostError as error:
                return error

        result, password = Connections({}, {}), login.sudo_password
        for name, batch_outcome in zip(destinations, await asyncio.gather(*map(attempt, destinations)), strict=True):
            prompt_may_help = isinstance(batch_outcome, HostError) and not any(
                text in str(batch_outcome) for text in _FATAL_ERRORS
            )
            outcome = await attempt(name, interactive=True) if prompt_may_help and login.ask_password else batch_outcome
            if isinstance(outcome, HostError):
                result.failures[name] = outcome
                continue
            shell, privilege = outcome
            try:
                password = await _become_root(shell, privilege, login, password)
                result.shells[name] = shell
            except HostError as error:
                result.failures[name] = error
        yield result


async def _log_in(
    stack: contextlib.AsyncExitStack,
    name: str,
    destination: Destination,
    login: Login,
    socket: Path,
    *,
    interactive: bool,
) -> tuple[Shell, str]:
    """Open a machine's shared connection. Return its shell, and the word of `_GREET` for how to become root."""
    options = [*_OPTIONS, f"ControlPath={socket}"]
    if login.accept_host_keys:
        options.append("StrictHostKeyChecking=accept-new")
    ssh = ["ssh", *(f"-o{option}" for option in options)]
    if login.identity:
        # An agent with many keys would use up the attempts that sshd allows.
        ssh += ["-i", login.identity, "-oIdentitiesOnly=yes"]
    batch, target = ["-oBatchMode=yes"], destination.arguments()
    login_mode = [*(() if interactive else batch), *(["-v", "-oFingerprintHash=sha256"] if login.notes_keys else ())]
    arguments = [*ssh, "-oControlMaster=yes", *login_mode, *target, shlex.join(["sh", "-c", _GREET])]
    log_file, pipe = socket.with_suffix(".log"), asyncio.subprocess.PIPE
    try:
        with log_file.open("wb") as log:
            # BatchMode does not apply to a jump host's ssh, so a new session takes away the terminal on which it could
            # prompt.
            process = await asyncio.create_subprocess_exec(
                *arguments, stdin=pipe, stdout=pipe, stderr=log, start_new_session=not interactive
            )
    except FileNotFoundError as error:
        raise UserError("there is no ssh on this computer", "install OpenSSH's client") from error
    stack.push_async_callback(_hang_up, process)
    assert process.stdout is not None  # noqa: S101 - it is a pipe
    stdout_lines = []
    try:
        async with asyncio.timeout(None if interactive else _LOGIN_TIMEOUT):
            async for line in process.stdout:
                words = line.decode(errors="replace").split()
                if words[:1] == [_GREETING]:
                    # The greeting's second word is the way to become root. The rest is $SSH_CONNECTION, whose third
                    # field is the server's address.
                    shell = Shell(name, (*ssh, "-oControlMaster=no", *batch, *target), arrives_at="".join(words[4:5]))
                    shell.hostname = await _hostname(destination)
                    shell.login_keys = login_keys(log_file.read_text(errors="replace"))
                    return shell, words[1]
                stdout_lines.append(" ".join(words))
    except TimeoutError:
        last = _last_lines([*stdout_lines, *_errors_in(log_file)])
        hint = "does the user's shell wait for input when it starts?"
        raise HostError(f"{name}: the login timed out: {last}", hint) from None
    await process.wait()
    raise _login_error(name, destination, login, [*stdout_lines, *_errors_in(log_file)])


def login_keys(log: str) -> frozenset[str] | None:
    """Return the fingerprints of the keys that servers have accepted, from the log of `ssh -v`. Pure.

    Returns None if the log does not name the key of every login.
    """
    methods = re.findall(r'^(?:debug1: Authentication succeeded \(|Authenticated to .* using ")([\w-]+)', log, re.M)
    keys = re.findall(r"^debug1: Server accepts key: .* (SHA256:\S+)", log, re.MULTILINE)
    return frozenset(keys) if methods and len(keys) >= methods.count("publickey") else None


def _errors_in(log: Path) -> list[str]:
    """Return the lines of ssh's log, without those that `-v` adds."""
    return [line for line in log.read_text(errors="replace").splitlines() if not line.startswith(("debug", "OpenSSH_"))]


async def _hang_up(process: asyncio.subprocess.Process) -> None:
    """End an ssh process, and wait for it."""
    terminate(process)
    if process.stdin is not None:
        process.stdin.close()
    await process.wait()


async def _hostname(destination: Destination) -> str:
    """Return the host name that the user's ssh configuration resolves a destination to."""
    settings = (await command.run_async(["ssh", "-G", *destination.arguments()], check=False)).stdout
    match = re.search(r"^hostname (\S+)$", settings, re.MULTILINE)
    return match[1] if match else destination.host


def _last_lines(lines: list[str]) -> str:
    """Join the last two non-empty lines of ssh's output, for an error message."""
    return "; ".join([line.strip() for line in lines if line.strip()][-2:]) or "no answer"


def _login_error(name: str, destination: Destination, login: Login, lines: list[str]) -> HostError:
    """Convert the output of a failed ssh login to a HostError with a remedy."""
    text, typed = " ".join(lines), shlex.join(destination.arguments())
    if "HAS CHANGED" in text:
        remedy = f"if you have reinstalled that machine, `ssh {typed}` shows how to remove the old key"
        # The changed key may belong to a jump host.
        whose = re.search(r"Host key for (\S+) has changed", text)
        return HostError(f"{name}: the host key {f'of {whose[1]} ' if whose else ''}HAS CHANGED", remedy)
    if "Host key verification failed" in text and login.accept_host_keys:
        # The options of ssh's command line do not apply to a jump host.
        return HostError(f"{name}: the host key of its jump host is not known", f"`ssh {typed} true` asks for it")
    if "Host key verification failed" in text:
        remedy = f"check it with `ssh {typed}`, or trust new keys with --accept-host-keys"
        return HostError(f"{name}: its host key is not known", remedy)
    remedy = "--identity names a key file, and `ssh-copy-id` installs one" if "Permission denied" in text else ""
    kind = UnreachableError if any(words in text for words in _NO_ANSWER) else HostError
    return kind(f"{name}: cannot log in: {_last_lines(lines)}", remedy or f"`ssh {typed} true` must work")


async def _become_root(shell: Shell, privilege: str, login: Login, password: str) -> str:
    """Set a shell up to use sudo if needed, prompting for the password. Return the password that was last typed."""
    shell.sudo = privilege != "root"
    if privilege == "none":
        raise HostError(f"{shell.name}: the user is not root, and there is no sudo", "log in as root, or install sudo")
    if privilege == "tty":
        remedy = "log in as root, or add `Defaults:USER !requiretty` with visudo there"
        raise HostError(f"{shell.name}: sudo works only on a terminal there (requiretty)", remedy)
    if privilege != "password":
        return password
    ask = None if login.sudo_password else login.ask_password
    refusal = "it needs a password"
    for _ in range(_MAX_PASSWORD_ATTEMPTS if ask else 1):
        # One machine's password is sent to another only if the user confirms that with Enter.
        typed = ask(f"[sudo] password on {shell.name}{' (Enter: the same)' if password else ''}: ") if ask else ""
        shell.password = typed or password
        if shell.password and not (refusal := await shell.refusal_of_sudo()):
            return shell.password
    remedy = "the user must be allowed to use sudo; without a terminal, --sudo-password-file gives the password"
    raise HostError(f"{shell.name}: sudo refuses: {refusal}", remedy)
