"""Runs restic on one repository. restic accesses volumes only inside a mount namespace that confines their links.

Masters, nodes and commands all start restic through `Restic`. It passes the password and credentials in the environment
or in in-memory files, and converts restic's errors to kinds of BackupError. restic itself retries a dead or
misconfigured destination for a long time, so its process and its error output are watched, and it is stopped early.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import os
import signal
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from pathlib import Path
from typing import IO, NamedTuple, Protocol, TypedDict, Unpack

import msgspec

from kybern.backups import restic_program, stalls
from kybern.backups.errors import WRONG_PASSWORD, BackupError, LockedError, NoRepositoryError, from_message
from kybern.client import host_proxy
from kybern.config.rules.volume_backup import is_bucket, is_sftp
from kybern.errors import UserError
from kybern.linux import memory_file
from kybern.pb.v1 import node_agent_pb2 as pb

# How long a call that transfers no data may wait for the destination. restic itself retries for much longer.
OPEN_TIMEOUT = 45.0
# How many seconds longer than its timeout a call may take while restic computes, or waits for a processor.
MAX_BUSY_TIME = 900.0
CREDENTIALS = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
_STOP_TIMEOUT = 5.0
_PROGRESS_INTERVAL = 1.0
# restic's exit codes. The first means that a snapshot was written, but some files could not be read.
_INCOMPLETE = 3
_NO_REPOSITORY = 10
_LOCKED = 11
_WRONG_PASSWORD = 12
_BLOCK_BYTES = 4096
_MAX_ERROR_LENGTH = 500
_MAX_STDERR_BYTES = 4 << 20
_MAX_STATUS_BYTES = 64 << 10
_INHERITED = ("PATH", "HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY", "https_proxy", "http_proxy", "no_proxy")
_S3_VARIABLES = (*CREDENTIALS, "AWS_SESSION_TOKEN", "AWS_DEFAULT_REGION")
_ABSENT = ("no such file or directory", "key does not exist", "bucket does not exist", "repository does not exist")
SSH_SAYS = "subprocess ssh: "
_CONTAINS_ERRORS = "repository contains errors"
_RETRY = " returned error, retrying after "
_SET_REGION = "put the bucket's region into the credentials' Secret as AWS_DEFAULT_REGION"
# These texts indicate configuration errors. restic retries them for a quarter of an hour, although only a person can
# fix them. Each has a remedy if the text does not suggest it. The first that matches counts.
_CONFIG_ERRORS = {
    "unknown authority": "put the server's CA into the credentials' Secret as ca.crt",
    "x509: ": "",
    "http response to https": "the server has no TLS on this port, so write s3:http://",
    "http request to an https": "write s3:https://",
    "authorization header is malformed": _SET_REGION,
    "region is wrong": _SET_REGION,
    "access key": "",
    "signature": "check AWS_SECRET_ACCESS_KEY",
    "bucket does not exist": "",
    "bucket is not valid": "",
    "token has expired": "",
    "proxy authentication required": "check the login in this machine's https_proxy",
}
# restic is stopped only after this many such errors in a row, because a server that is starting may refuse a good key
# for a moment.
_MAX_CONFIG_ERRORS = 3
_DAMAGED = ("ciphertext verification failed", "invalid data returned", "not found in repository", "<data/", "<index/")
# ssh ignores the host's own configuration, keys and known hosts.
_SSH_OPTIONS = (
    "BatchMode=yes", "StrictHostKeyChecking=yes", "GlobalKnownHostsFile=/dev/null", "UpdateHostKeys=no",
    "IdentitiesOnly=yes", "IdentityAgent=none", "PreferredAuthentications=publickey", "ConnectTimeout=20",
    "ServerAliveInterval=15", "ServerAliveCountMax=8",
)  # fmt: skip


class Confinement(Protocol):
    """A mount namespace in which a directory's symbolic links are not followed (`kybern/backups/confinement.py`)."""

    path: Path
    # The file descriptor of the mount namespace.
    namespace: int

    @property
    def wrapper(self) -> tuple[str, ...]:
        """The command prefix that runs a program inside the mount namespace."""
        ...

    def has(self, path: Path) -> bool:
        """Return whether a path exists in the confined directory. Blocks."""
        ...


class Snapshot(msgspec.Struct, frozen=True):
    """An entry of `restic snapshots`."""

    id: str
    time: datetime
    paths: tuple[str, ...]
    hostname: str = ""
    tags: tuple[str, ...] | None = None
    # The snapshot's original id, if `restic copy` or `restic tag` has given it a new id.
    original: str = ""


@dataclass(frozen=True, slots=True)
class Saved:
    """The result of `restic backup`: the new snapshot's id and size.

    `unreadable` says why files are missing from the snapshot. Files that were deleted during the backup do not count.
    """

    id: str
    unreadable: str
    # The number and total bytes of the regular files. Each hard link counts separately.
    files: int = 0
    size: int = 0


@dataclass(frozen=True, slots=True)
class Progress:
    """The progress of a backup or restore, in bytes. `total` is 0 while it is unknown."""

    done: int
    total: int


class Options(TypedDict, total=False):
    """The optional arguments for a run of restic: its input and output, progress, confinement and directory."""

    stdin: bytes | int | IO[bytes]
    # A file or descriptor that receives restic's output, which is then not returned.
    stdout: int | IO[bytes]
    # Called every second for a command with `--json` and without `--quiet`.
    progress: Callable[[Progress], None] | None
    inside: Confinement
    cwd: Path


class _Exit(NamedTuple):
    """The exit code, stdout and stderr of a restic process."""

    code: int
    output: str
    errors: str


class _ConfigError(Exception):
    """restic keeps retrying a request that cannot succeed, for example because of wrong credentials."""


class _Message(msgspec.Struct):
    """One line of restic's JSON output."""

    message_type: str = ""
    message: str = ""
    snapshot_id: str = ""
    item: str = ""
    path: str = ""
    size: int = 0
    total_files_processed: int = 0
    total_bytes_processed: int = 0
    total_bytes: int = 0
    bytes_done: int = 0
    bytes_restored: int = 0


def environment(repository: pb.BackupRepository, cache: Path, inherited: Mapping[str, str]) -> dict[str, str]:
    """Return the complete set of environment variables for running restic on a repository. Pure.

    Raises:
        BackupError: for a bucket without credentials, for which restic would ask a cloud's metadata address.
    """
    variables = {name: inherited[name] for name in _INHERITED if name in inherited}
    if is_bucket(repository.location):
        if not all(repository.environment.get(name) for name in CREDENTIALS):
            raise BackupError(f"a bucket needs {' and '.join(CREDENTIALS)}")
        variables |= {name: value for name, value in repository.environment.items() if name in _S3_VARIABLES}
    return variables | {
        "RESTIC_REPOSITORY": repository.location,
        "RESTIC_PASSWORD": repository.password,
        # Without the hint, each wrong key that restic tries costs half a second.
        "RESTIC_KEY_HINT": repository.key_id,
        "RESTIC_CACHE_DIR": str(cache),
        "TZ": "UTC",
    }


def failure(stderr: str, code: int = 1) -> BackupError:
    """Convert restic's error output and exit code to the matching kind of BackupError. Pure."""
    last = next((m.message for m in _messages(stderr) if m.message_type == "exit_error"), stderr)
    text = " ".join(last[max(last.rfind("Fatal: "), 0) :].removeprefix("Fatal: ").split())
    if code == _WRONG_PASSWORD or text.startswith(WRONG_PASSWORD):
        return from_message(WRONG_PASSWORD)
    if code == _NO_REPOSITORY or ("unable to open config file" in text and any(words in text for words in _ABSENT)):
        return NoRepositoryError("there is no repository")
    if code == _LOCKED or "invalid lock file" in text:
        return LockedError(f"restic: {text.partition(' storage ID')[0]}"[:_MAX_ERROR_LENGTH])
    ssh = [line.removeprefix(SSH_SAYS).strip() for line in stderr.splitlines() if line.startswith(SSH_SAYS)]
    if ssh and ("sftp session" in text or "ssh command exited" in text):
        return BackupError(f"ssh: {' '.join(ssh[-2:]).removeprefix('ssh: ')}"[:_MAX_ERROR_LENGTH])
    # restic's last line may only count the errors before it. The first error is then added, so that the message names a
    # cause.
    counts = text.startswith(("There were", _CONTAINS_ERRORS))
    detail = stderr.strip().partition("\n")[0][: _MAX_ERROR_LENGTH // 2] + "; " if counts else ""
    text = f"restic: {detail}{text.partition(' Is there a repository')[0]}"
    return type(from_message(text))(text[:_MAX_ERROR_LENGTH])


class Restic:
    """Runs restic commands on one repository, as subprocesses.

    Every method raises BackupError on failure, and stops restic when the call is cancelled.
    """

    def __init__(self, repository: pb.BackupRepository, cache: Path) -> None:
        self._environment = environment(repository, cache, os.environ | host_proxy.variables())
        self._repository = repository

    async def run(
        self, *arguments: str, lock: bool = True, timeout: float | None = None, **options: Unpack[Options]
    ) -> str:
        """Run a restic command and return its output. With `lock=False`, a reading command writes nothing at all."""
        return (await self._checked([*([] if lock else ["--no-lock"]), *arguments], timeout, options))[0]

    async def check(self, share: str = "") -> str:
        """Run `restic check`, and return its errors, or an empty string if the repository is sound.

        It reads the structure of all snapshots, and all of their data or a `share` of it, such as `2/13`.
        """
        reading = f"--read-data-subset={share}" if share else "--read-data"
        # The check takes no lock, so that it works on a full disk and for a cluster that may not write.
        code, _, errors = await self._run(["--no-lock", "check", "--quiet", reading], {})
        if code != 0 and _CONTAINS_ERRORS not in errors:
            raise failure(errors or f"exit code {code}", code)
        return errors if code != 0 else ""

    async def snapshots(self, *ids: str) -> list[Snapshot]:
        """List the snapshots with these ids, or all snapshots if no id is given."""
        return (await self.readable_snapshots(*ids))[0]

    async def readable_snapshots(self, *ids: str) -> tuple[list[Snapshot], bool]:
        """List the snapshots with these ids, or all, and also return whether restic skipped unreadable snapshots."""
        output, errors = await self._checked(["snapshots", "--json", "--no-lock", "--", *ids], OPEN_TIMEOUT, {})
        try:
            return msgspec.json.decode(output, type=list[Snapshot] | None) or [], "Ignoring" in errors
        except msgspec.DecodeError as error:
            raise BackupError(f"restic's list of snapshots cannot be read: {error}") from error

    async def save(self, *arguments: str, host: str, tags: Sequence[str], **options: Unpack[Options]) -> Saved:
        """Run `restic backup` on files that nobody changes, or on `--stdin`."""
        output, errors = await self._checked([*_backup_command(host, tags, options), *arguments], None, options)
        return _saved(output, errors)

    async def backup(
        self,
        volume: Confinement,
        host: str,
        tags: Sequence[str],
        *,
        read_all: bool = False,
        parent: str = "",
        progress: Callable[[Progress], None] | None = None,
    ) -> Saved:
        """Write a snapshot of a directory, without what is mounted in it.

        restic skips the files whose inode, size and times are as in `parent`, or else as in the latest snapshot.
        """
        options = Options(inside=volume, progress=progress)
        skipping = ["--force"] if read_all else [f"--parent={parent}"] if parent else []
        arguments = [*_backup_command(host, tags, options), *skipping, str(volume.path)]
        code, output, errors = await self._run(arguments, options)
        if code not in (0, _INCOMPLETE):
            raise failure(errors or f"exit code {code}", code)
        saved = _saved(output, errors)
        if code == 0:
            return saved
        # restic's JSON does not say why a file was skipped. A file that has since been deleted is no loss.
        items = [message.item for message in _messages(errors) if message.item]
        left = await asyncio.to_thread(lambda: [item for item in items if volume.has(Path(item))])
        if left:
            return replace(saved, unreadable=f"{left[0]!r} cannot be read")
        are_all_named = bool(items) and len(errors) < _MAX_STDERR_BYTES
        return replace(saved, unreadable="" if are_all_named else str(failure(errors)))

    async def restore(
        self, snapshot: str, target: Confinement, progress: Callable[[Progress], None] | None = None, *, only: str = ""
    ) -> None:
        """Write a snapshot's files, or `only` one path, below `target` at their absolute paths. Hashes are checked."""
        options = ["--json" if progress else "--quiet", "--sparse", f"--target={target.path}"]
        pattern = "".join(f"\\{character}" if character in "\\*?[]" else character for character in only)
        options += [f"--include={pattern}"] if only else []
        try:
            # The restore takes no lock, because a drill must not write, and the lock of a lost machine must not delay
            # it.
            await self.run("restore", *options, "--", snapshot, lock=False, inside=target, progress=progress)
        except BackupError as error:
            if any(words in str(error) for words in _DAMAGED):
                raise BackupError(f"{error}; the backup may be damaged, which `kybern backup check` tells") from error
            raise

    async def room_for(self, snapshot: str, path: str) -> int | None:
        """Return an upper bound for the bytes that a file or folder of a snapshot takes, or None if it is not there."""
        # The listing is streamed through a pipe, because that of a large folder would not fit into memory.
        reading, writing = os.pipe()
        room = asyncio.get_running_loop().run_in_executor(None, _room_in, reading, path)
        try:
            await self.run("ls", "--json", "--recursive", "--", snapshot, path, lock=False, stdout=writing)
        finally:
            os.close(writing)
        return await room

    async def _checked(self, arguments: Sequence[str], timeout: float | None, options: Options) -> tuple[str, str]:
        """Run restic with a timeout, and return stdout and stderr. Raise BackupError unless restic succeeds."""
        code, output, errors = await self._run(arguments, options, timeout)
        if code != 0:
            raise failure(errors or f"exit code {code}", code)
        return output, errors

    async def _run(self, arguments: Sequence[str], options: Options, timeout: float | None = None) -> _Exit:
        """Run restic and return its exit code, stdout and stderr.

        If the repository is locked, unlock and retry once.
        """
        try:
            result = await self._run_once(arguments, options, timeout)
            if result.code == _LOCKED:
                # `unlock` removes only stale locks. The retry is safe, because restic locks before it reads its input.
                await self._run_once(["unlock"], {}, timeout)
                return await self._run_once(arguments, options, timeout)
        except OSError as error:
            raise BackupError(f"restic cannot be run: {error}") from error
        return result

    async def _run_once(self, arguments: Sequence[str], options: Options, timeout: float | None = None) -> _Exit:
        """Run one restic process, and return its exit code, stdout and stderr.

        `kybern.command` is not used because it kills the process, and restic removes its lock only if it is
        interrupted.
        """
        program = await asyncio.to_thread(find_program)
        inside, progress, stdin = options.get("inside"), options.get("progress"), options.get("stdin")
        variables = self._environment | {"PATH": f"{program.parent}:{self._environment.get('PATH', os.defpath)}"}
        if progress is not None:
            variables["RESTIC_PROGRESS_FPS"] = f"{1 / _PROGRESS_INTERVAL:g}"
        with contextlib.ExitStack() as files:
            # The output is kept in memory, because restic's messages matter most when the disk is full.
            output, errors = files.enter_context(memory_file("output")), files.enter_context(memory_file("errors"))
            # ssh gets its own log, because restic forwards only the messages that it reads before ssh exits.
            ssh_log = files.enter_context(memory_file("ssh"))
            if isinstance(stdin, bytes):
                stdin = files.enter_context(_memory_file_with(stdin))
            # restic ends with the daemon, and does not inherit the daemon's protection from the OOM killer.
            wrapper = ("setpriv", "--pdeathsig", "INT", "choom", "-n", "500", "--", *(inside.wrapper if inside else ()))
            process = await asyncio.create_subprocess_exec(
                *wrapper, program.name, "--cleanup-cache", *self._connection(files, ssh_log), *arguments,
                stdin=asyncio.subprocess.DEVNULL if stdin is None else stdin, stdout=options.get("stdout", output),
                stderr=errors, env=variables, cwd=options.get("cwd"), pass_fds=[inside.namespace] if inside else [],
            )  # fmt: skip
            try:
                if not progress and (inside or arguments[0] == "backup"):
                    code = await stalls.wait(process)
                else:
                    code = await _wait(process, output, errors, progress, timeout)
            except TimeoutError:
                problem = f"does not answer within {timeout:g} s"
                if complaints := _complaints(ssh_log, errors):
                    problem = f"cannot be used: {_with_remedy(complaints[-1])}"
                raise from_message(f"{self._repository.location} {problem}") from None
            except _ConfigError as error:
                raise BackupError(f"{self._repository.location} cannot be used: {error}") from None
            except BackupError as error:
                if complaints := _complaints(ssh_log, errors):
                    raise from_message(f"{error}; restic's last complaint: {complaints[-1]}") from error
                raise
            finally:
                await _stop(process)
            ssh_output = "".join(f"{SSH_SAYS}{line}\n" for line in _text(ssh_log, _MAX_STATUS_BYTES).splitlines())
            return _Exit(code, _text(output, -1), ssh_output + _text(errors, _MAX_STDERR_BYTES) + _end_of_rest(errors))

    def _connection(self, files: contextlib.ExitStack, ssh_log: IO[bytes]) -> list[str]:
        """Return restic's options for the CA, or for the SSH key and known hosts. These files exist only in memory."""

        def path(data: bytes) -> str:
            return _path_of(files.enter_context(_memory_file_with(data)))

        repository = self._repository
        if is_sftp(repository.location):
            # ssh refuses a key without a final newline.
            key, hosts = (path(data.strip() + b"\n") for data in (repository.ssh_key, repository.known_hosts))
            settings = (*_SSH_OPTIONS, f"IdentityFile={key}", f"UserKnownHostsFile={hosts}")
            words = ["-F", "/dev/null", "-E", _path_of(ssh_log), *(f"-o {setting}" for setting in settings)]
            return [f"--option=sftp.args={' '.join(words)}"]
        return [f"--cacert={path(repository.ca)}"] if repository.ca else []


def _room_in(listing: int, path: str) -> int | None:
    """Add up the sizes that `restic ls` lists at and below a path, and close the descriptor `listing`. Blocks."""
    with os.fdopen(listing, encoding="utf-8", errors="replace") as lines:
        entries = (entry for line in lines for entry in _messages(line) if f"{entry.path}/".startswith(f"{path}/"))
        return sum(entry.size + _BLOCK_BYTES for entry in entries) or None


def _path_of(file: IO[bytes]) -> str:
    """Return a path in /proc through which a child process can open one of this process's files."""
    # The path has this process's PID instead of `self`, because ssh closes the descriptors that it inherits.
    return f"{Path('/proc/self').resolve()}/fd/{file.fileno()}"


@contextlib.contextmanager
def _memory_file_with(data: bytes) -> Iterator[IO[bytes]]:
    """Yield a private in-memory file that contains `data`."""
    with memory_file("restic") as file:
        os.fchmod(file.fileno(), 0o600)
        file.write(data)
        file.seek(0)
        yield file


def _backup_command(host: str, tags: Sequence[str], options: Options) -> list[str]:
    quiet = [] if options.get("progress") else ["--quiet"]
    return ["backup", "--json", *quiet, f"--host={host}", *(f"--tag={tag}" for tag in dict.fromkeys(tags))]


def _saved(output: str, errors: str) -> Saved:
    """Parse the summary from the JSON output of `restic backup`."""
    if (summary := next((message for message in _messages(output) if message.snapshot_id), None)) is None:
        raise failure(errors or "it has written no snapshot")
    return Saved(summary.snapshot_id, "", summary.total_files_processed, summary.total_bytes_processed)


@functools.cache
def find_program() -> Path:
    """Return the path of restic. A failure is not cached, so a restic that is installed later is found."""
    try:
        return restic_program.find()
    except UserError as error:
        raise BackupError(f"{error}; {error.hint}") from error


async def _wait(
    process: asyncio.subprocess.Process,
    output: IO[bytes],
    errors: IO[bytes],
    progress: Callable[[Progress], None] | None,
    timeout: float | None,
) -> int:
    """Wait for restic's exit code while reporting progress. Give up early on a configuration error.

    Opening a repository takes about a second of CPU time, which can be minutes on a starved machine. So only the time
    in which restic sleeps counts towards `timeout`.

    Raises:
        TimeoutError: when restic has waited for `timeout` seconds.
        BackupError: when restic is still busy `MAX_BUSY_TIME` after that.
    """
    elapsed = asleep = 0.0
    while process.returncode is None:
        if timeout is not None and asleep >= timeout:
            raise TimeoutError
        if timeout is not None and elapsed >= timeout + MAX_BUSY_TIME:
            raise BackupError(f"restic has not finished within {elapsed:g} s, because this machine is overloaded")
        if mistake := find_config_error(_tail(errors)):
            raise _ConfigError(mistake)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_PROGRESS_INTERVAL):
                await process.wait()
        elapsed += _PROGRESS_INTERVAL
        if timeout is not None and not stalls.is_runnable(process.pid):
            asleep += _PROGRESS_INTERVAL
        if progress and (statuses := [m for m in _messages(_tail(output)) if m.message_type == "status"]):
            progress(Progress(statuses[-1].bytes_done or statuses[-1].bytes_restored, statuses[-1].total_bytes))
    return await process.wait()


async def _stop(process: asyncio.subprocess.Process) -> None:
    for number in (signal.SIGINT, signal.SIGKILL):
        if process.returncode is None:
            # The wait is limited, because even SIGKILL does not end a process in a hung file system.
            with contextlib.suppress(ProcessLookupError, TimeoutError):
                process.send_signal(number)
                async with asyncio.timeout(_STOP_TIMEOUT):
                    await process.wait()


def _retry_reasons(errors: str) -> list[str]:
    retries = (line.partition(_RETRY)[2] for line in errors.splitlines() if _RETRY in line)
    return [retry.partition(": ")[2][:_MAX_ERROR_LENGTH] for retry in retries]


def find_config_error(errors: str) -> str:
    """Return the configuration error that keeps restic from opening the repository, or an empty string.

    Errors after the repository has been opened are ignored, so that work in progress is never abandoned.
    """
    last = [line for line in errors.splitlines()[-_MAX_CONFIG_ERRORS:] if "(<config/" in line]
    reasons = [reason for reason in _retry_reasons("\n".join(last)) if any(m in reason.lower() for m in _CONFIG_ERRORS)]
    return _with_remedy(reasons[-1]) if len(reasons) == _MAX_CONFIG_ERRORS else ""


def _with_remedy(reason: str) -> str:
    remedy = next((remedy for words, remedy in _CONFIG_ERRORS.items() if words in reason.lower()), "")
    return f"{reason.rstrip('.')}; {remedy}" if remedy else reason


def _complaints(ssh_log: IO[bytes], errors: IO[bytes]) -> list[str]:
    """Return ssh's latest messages, followed by the reasons for restic's latest retries."""
    of_ssh = [line[:_MAX_ERROR_LENGTH] for line in _tail(ssh_log).splitlines() if line.strip()]
    return of_ssh + _retry_reasons(_tail(errors))


def _tail(file: IO[bytes]) -> str:
    # Seeking would move the file offset that restic shares and writes at.
    start = max(os.fstat(file.fileno()).st_size - _MAX_STATUS_BYTES, 0)
    return os.pread(file.fileno(), _MAX_STATUS_BYTES, start).decode(errors="replace")


def _text(file: IO[bytes], limit: int) -> str:
    file.seek(0)
    return file.read(limit).decode(errors="replace")


def _end_of_rest(file: IO[bytes]) -> str:
    """Return the end of the unread part of a file. However many errors restic prints, its last lines sum them up."""
    file.seek(max(file.tell(), os.fstat(file.fileno()).st_size - _MAX_STDERR_BYTES))
    return file.read().decode(errors="replace")


def _messages(text: str) -> Iterator[_Message]:
    for line in text.splitlines():
        with contextlib.suppress(msgspec.DecodeError):
            yield msgspec.json.decode(line, type=_Message)
