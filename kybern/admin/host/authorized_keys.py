"""Lists a machine's authorized SSH keys, takes keys out, and ends their sessions.

Legacy (0.3.0): its machines are sent this file, which therefore uses only the standard library.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import os
import pwd
import re
import signal
import stat
import subprocess
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

_DEFAULT_FILES = (".ssh/authorized_keys", ".ssh/authorized_keys2")
_MAX_FILE_SIZE = 16 << 20
# Options may come first, and their quoted values may look like a key.
_KEY = re.compile(
    rb'[ \t]*(?:(?P<options>(?:[^\s"]|"(?:\\"|[^"])*+")++)[ \t]+)??'
    rb"(?:ssh|ecdsa|sk)-\S+[ \t]+(?P<blob>AAAA[A-Za-z0-9+/]{48,}=*)(?:[ \t]+(?P<comment>.*?))?\s*"
)
# This replaces a key's line, and is shorter than any key.
_REMOVED = b"# locked out: "
_SESSION = re.compile(r"sshd(?:-session)?: (\S+?)(?:@\S*| \[priv\])")


class Entry(NamedTuple):
    """A key's line in a file. A key that was taken out keeps its entry, without a comment."""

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
    """The keys in the content of an `authorized_keys` or a public key's file. Pure.

    A certificate authority is left out, because it admits everybody who has a certificate.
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
    """Each account's name with each file from which sshd may read its keys, under any `Match` block. Pure."""
    lines = re.findall(r"(?im)^\s*AuthorizedKeysFile[\s=]+(.*)$", configuration)
    patterns = dict.fromkeys([*_DEFAULT_FILES, *(word.strip('"') for line in lines for word in line.split())])
    for account in accounts:
        tokens = {"%h": account.pw_dir, "%u": account.pw_name, "%U": str(account.pw_uid), "%%": "%"}
        for pattern in patterns:
            parts = re.split("(%.)", re.sub("^~/", "", pattern))
            yield account.pw_name, Path(account.pw_dir, "".join(tokens.get(part, part) for part in parts))


def edit(path: Path, fingerprints: Collection[str] = ()) -> list[Entry]:
    """Take these keys out of a file, and return its entries as they were.

    A key's line is overwritten with a comment of the same length. So a crash or a full disk cannot cost another key,
    and the file keeps its owner and mode.
    """
    try:
        # A user may have put a FIFO there.
        with os.fdopen(os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY), "rb") as file:
            opened = os.fstat(file.fileno())
            found = list(entries(file.read(_MAX_FILE_SIZE))) if stat.S_ISREG(opened.st_mode) else []
            if doomed := [entry for entry in found if entry.fingerprint in fingerprints and not entry.removed]:
                # The path may lead to another file by now.
                with Path(f"/proc/self/fd/{file.fileno()}").open("r+b", buffering=0) as same:
                    for entry in doomed:
                        comment = (_REMOVED + entry.fingerprint.encode()).ljust(entry.length)
                        os.pwrite(same.fileno(), comment, entry.offset)
                    os.fsync(same.fileno())
    except (FileNotFoundError, NotADirectoryError, IsADirectoryError):
        return []
    return found


def sessions_to_end(
    processes: Mapping[int, Process], own: int, accounts: Collection[str], had_other_key: Callable[[int], bool]
) -> dict[int, set[int]]:
    """The connections of these accounts that may have used a stolen key, each with all of its processes. Pure.

    The connection of the process `own` stays, and so does each one that is known to have logged in otherwise.
    """

    def lineage(pid: int) -> Iterator[int]:
        for _ in processes:
            if pid not in processes:
                return
            yield pid
            pid = processes[pid].parent

    sessions: dict[int, set[int]] = {}
    for pid in processes:
        # The outermost process of a connection is the one that logs the login.
        if serving := [each for each in lineage(pid) if processes[each].account]:
            sessions.setdefault(serving[-1], set()).add(pid)
    return {
        first: pids
        for first, pids in sessions.items()
        if own not in pids and processes[first].account in accounts and not had_other_key(first)
    }


def _processes() -> dict[int, Process]:
    processes, namespace = {}, Path("/proc/self/ns/pid").readlink()
    for folder in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            parent = int((folder / "stat").read_bytes().rpartition(b")")[2].split()[1])
            title = _SESSION.fullmatch((folder / "cmdline").read_bytes().decode(errors="replace").strip("\0 "))
            # A pod may run an sshd too.
            is_session = title and (folder / "ns/pid").readlink() == namespace
            processes[int(folder.name)] = Process(parent, title[1] if title and is_session else "")
    return processes


def _output(*command: str, errors: list[str] | None = None) -> str:
    """What a program prints. If it is installed and fails, `errors` gets the reason."""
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
    # `sshd -T` follows every `Include`, but leaves the `Match` blocks out.
    paths = filter(Path.is_file, (Path("/etc/ssh/sshd_config"), *Path("/etc/ssh/sshd_config.d").glob("*.conf")))
    return "\n".join([_output("sshd", "-T", errors=errors), *(path.read_text(errors="replace") for path in paths)])


def _end_sessions(accounts: Collection[str], fingerprints: Collection[str]) -> int:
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
    """Take these keys out, and return all keys as they were, the number of ended sessions and the files' errors."""
    errors: list[str] = []
    keys, accounts = [], set()
    for account, path in files_of(pwd.getpwall(), _sshd_configuration(errors)):
        try:
            found = edit(path, fingerprints)
        except OSError as error:
            errors.append(f"{path}: {error.strerror}")
            continue
        keys += [{**entry._asdict(), "account": account} for entry in found]
        accounts |= {account for entry in found if entry.fingerprint in fingerprints}
    ended = _end_sessions(accounts, fingerprints) if accounts else 0
    return {"keys": keys, "ended": ended, "errors": errors}
