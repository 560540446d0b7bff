"""Lists a machine's authorized SSH keys, removes keys, and ends the sessions that used them.

`kybern cluster lock-out` shuts a lost or stolen computer out. For that it runs this file as root on each
machine, with the fingerprints to remove as arguments. It uses only the standard library, so that it also works where
Kybern is damaged or gone.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import json
import os
import pwd
import re
import signal
import stat
import subprocess
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

_DEFAULT_FILES = (".ssh/authorized_keys", ".ssh/authorized_keys2")
_MAX_FILE_SIZE = 16 << 20
# Matches a key's line. Options may precede the key, and their quoted values may themselves look like a key.
_KEY = re.compile(
    rb'[ \t]*(?:(?P<options>(?:[^\s"]|"(?:\\"|[^"])*+")++)[ \t]+)??'
    rb"(?:ssh|ecdsa|sk)-\S+[ \t]+(?P<blob>AAAA[A-Za-z0-9+/]{48,}=*)(?:[ \t]+(?P<comment>.*?))?\s*"
)
# A removed key's line becomes this comment with the fingerprint, which together are shorter than any key.
_REMOVED = b"# locked out: "
_SESSION = re.compile(r"sshd(?:-session)?: (\S+?)(?:@\S*| \[priv\])")


class Entry(NamedTuple):
    """A key's line in an `authorized_keys` file. The line of a removed key is an entry too, with `removed` set."""

    fingerprint: str
    comment: str
    removed: bool
    offset: int
    length: int


class Process(NamedTuple):
    """A process of the machine. `account` is set only for the process of sshd that serves a connection."""

    parent: int
    account: str = ""


def entries(content: bytes) -> Iterator[Entry]:
    """Yield the keys in the content of an `authorized_keys` file or a public key file. Pure.

    A `cert-authority` line is left out, because removing it would lock out everybody who has a certificate from that
    CA.
    """
    offset = 0
    for line in content.split(b"\n"):
        if line.startswith(_REMOVED):
            yield Entry(line.removeprefix(_REMOVED).strip().decode(errors="replace"), "", True, offset, len(line))
        elif not line.lstrip().startswith(b"#") and (key := _KEY.fullmatch(line)):
            with contextlib.suppress(ValueError):
                digest = base64.b64encode(hashlib.sha256(base64.b64decode(key["blob"])).digest()).decode()
                comment = (key["comment"] or b"").decode(errors="replace")
                if b"cert-authority" not in (key["options"] or b"").lower().split(b","):
                    yield Entry(f"SHA256:{digest.rstrip('=')}", comment, False, offset, len(line))
        offset += len(line) + 1


def files_of(accounts: Iterable[pwd.struct_passwd], configuration: str) -> Iterator[tuple[str, Path]]:
    """Yield each account's name with each file from which sshd may read its keys, in any `Match` block. Pure."""
    lines = re.findall(r"(?im)^\s*AuthorizedKeysFile[\s=]+(.*)$", configuration)
    patterns = dict.fromkeys([*_DEFAULT_FILES, *(word.strip('"') for line in lines for word in line.split())])
    for account in accounts:
        tokens = {"%h": account.pw_dir, "%u": account.pw_name, "%U": str(account.pw_uid), "%%": "%"}
        for pattern in patterns:
            parts = re.split("(%.)", re.sub("^~/", "", pattern))
            yield account.pw_name, Path(account.pw_dir, "".join(tokens.get(part, part) for part in parts))


def edit(path: Path, fingerprints: Collection[str] = ()) -> list[Entry]:
    """Remove these keys from an `authorized_keys` file, and return the entries that the file had before.

    A key's line is overwritten in place with a comment of the same length. So a crash or a full disk cannot destroy
    another key, and the file keeps its owner and mode.
    """
    try:
        # The file is opened without blocking, because its user may have replaced it with a FIFO.
        with os.fdopen(os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY), "rb") as file:
            opened = os.fstat(file.fileno())
            old_entries = list(entries(file.read(_MAX_FILE_SIZE))) if stat.S_ISREG(opened.st_mode) else []
            if doomed := [entry for entry in old_entries if entry.fingerprint in fingerprints and not entry.removed]:
                # The open file is reopened for writing, because its user may have pointed the path to another file
                # meanwhile.
                with Path(f"/proc/self/fd/{file.fileno()}").open("r+b", buffering=0) as same:
                    for entry in doomed:
                        comment = (_REMOVED + entry.fingerprint.encode()).ljust(entry.length)
                        os.pwrite(same.fileno(), comment, entry.offset)
                    os.fsync(same.fileno())
    except (FileNotFoundError, NotADirectoryError, IsADirectoryError):
        return []
    return old_entries


def sessions_to_end(
    processes: Mapping[int, Process], own: int, accounts: Collection[str], had_other_key: Callable[[int], bool]
) -> dict[int, set[int]]:
    """Return the SSH sessions of `accounts` that may have used a stolen key, as sshd's pid with all their pids. Pure.

    The session of the process `own` is spared, and so is each for which `had_other_key` proves another login.
    """

    def lineage(pid: int) -> Iterator[int]:
        for _ in processes:
            if pid not in processes:
                return
            yield pid
            pid = processes[pid].parent

    sessions: dict[int, set[int]] = {}
    for pid in processes:
        # A session is identified by its outermost sshd process, under whose pid the journal has the login.
        if serving := [each for each in lineage(pid) if processes[each].account]:
            sessions.setdefault(serving[-1], set()).add(pid)
    return {
        first: pids
        for first, pids in sessions.items()
        if own not in pids and processes[first].account in accounts and not had_other_key(first)
    }


def _processes() -> dict[int, Process]:
    """Read the machine's processes from /proc, by pid."""
    processes, namespace = {}, Path("/proc/self/ns/pid").readlink()
    for folder in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            parent = int((folder / "stat").read_bytes().rpartition(b")")[2].split()[1])
            title = _SESSION.fullmatch((folder / "cmdline").read_bytes().decode(errors="replace").strip("\0 "))
            # An sshd in another PID namespace belongs to a pod, and is ignored.
            is_session = title and (folder / "ns/pid").readlink() == namespace
            processes[int(folder.name)] = Process(parent, title[1] if title and is_session else "")
    return processes


def _output(*command: str, errors: list[str] | None = None) -> str:
    """Run a program, and return its output, or "" if it is missing or fails. A failure is added to `errors`."""
    try:
        done = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False, timeout=60)
    except FileNotFoundError:
        return ""
    except (OSError, subprocess.TimeoutExpired) as error:
        reason = str(error)
    else:
        if done.returncode == 0:
            return done.stdout
        reason = " ".join(done.stderr.split()) or f"exit code {done.returncode}"
    if errors is not None:
        errors.append(f"{' '.join(command)}: {reason}")
    return ""


def _sshd_configuration(errors: list[str]) -> str:
    """Return sshd's effective configuration, followed by the text of its configuration files."""
    # `sshd -T` follows every `Include`, but leaves the `Match` blocks out.
    paths = filter(Path.is_file, (Path("/etc/ssh/sshd_config"), *Path("/etc/ssh/sshd_config.d").glob("*.conf")))
    return "\n".join([_output("sshd", "-T", errors=errors), *(path.read_text(errors="replace") for path in paths)])


def _end_sessions(accounts: Collection[str], fingerprints: Collection[str]) -> int:
    """Kill these accounts' SSH sessions that may have used one of the keys, and return their number."""

    def had_other_key(pid: int) -> bool:
        journal = _output("journalctl", "--boot", "--output=cat", "_UID=0", f"_PID={pid}")
        logins = [line for line in journal.splitlines() if line.startswith("Accepted ")]
        return bool(logins) and not any(fingerprint in logins[-1] for fingerprint in fingerprints)

    sessions = sessions_to_end(_processes(), os.getpid(), accounts, had_other_key)
    for pid in (pid for pids in sessions.values() for pid in pids):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    return len(sessions)


def take_out(fingerprints: Sequence[str]) -> dict[str, object]:
    """Remove these keys from all accounts, and end their sessions. Return the JSON result of the call `ssh-keys`.

    The result has all keys as they were before, the number of ended sessions, and the errors.
    """
    errors: list[str] = []
    keys, accounts = [], set()
    for account, path in files_of(pwd.getpwall(), _sshd_configuration(errors)):
        try:
            old_entries = edit(path, fingerprints)
        except OSError as error:
            errors.append(f"{path}: {error.strerror}")
            continue
        keys += [{**entry._asdict(), "account": account} for entry in old_entries]
        accounts |= {account for entry in old_entries if entry.fingerprint in fingerprints}
    ended = _end_sessions(accounts, fingerprints) if accounts else 0
    return {"keys": keys, "ended": ended, "errors": errors}


if __name__ == "__main__":
    print(json.dumps(take_out(sys.argv[1:])))
