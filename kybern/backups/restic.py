"""Runs restic on one repository. It reads and writes volumes only under confinement."""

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
from typing import IO, Protocol, TypedDict, Unpack

import msgspec

from kybern.backups import restic_program, stalls
from kybern.backups.errors import WRONG_PASSWORD, BackupError, LockedError, NoRepositoryError, from_words
from kybern.config.rules.volume_backup import is_bucket, is_sftp
from kybern.errors import UserError
from kybern.linux import memory_file
from kybern.pb.v1 import node_agent_pb2 as pb

# For calls that move no data. restic itself retries an unreachable server for much longer.
OPEN_TIMEOUT = 45.0
CREDENTIALS = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
_STOP_TIMEOUT = 5.0
_PROGRESS_INTERVAL = 1.0
# restic's exit codes. The first is for a snapshot that lacks files.
_INCOMPLETE, _NO_REPOSITORY, _LOCKED, _WRONG_PASSWORD = 3, 10, 11, 12
_MAX_ERROR_LENGTH = 500
_MAX_STDERR_BYTES = 4 << 20
_MAX_STATUS_BYTES = 64 << 10
_INHERITED = ("PATH", "HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY", "https_proxy", "http_proxy", "no_proxy")
_S3_VARIABLES = (*CREDENTIALS, "AWS_SESSION_TOKEN", "AWS_DEFAULT_REGION")
_ABSENT = ("no such file or directory", "key does not exist", "bucket does not exist", "repository does not exist")
SSH_SAYS = "subprocess ssh: "
_CONTAINS_ERRORS = "repository contains errors"
_RETRY = " returned error, retrying after "
# restic retries these for a quarter of an hour, although only a person can mend them.
_MISTAKES = (
    "access key",
    "signature",
    "bucket does not exist",
    "x509: ",
    "http response to https",
    "token has expired",
)
# A server that is starting may refuse a good key for a moment.
_MAX_MISTAKES = 3
_DAMAGED = ("ciphertext verification failed", "invalid data returned", "not found in repository", "<data/", "<index/")
# Nothing of the host's own configuration, keys or known hosts counts.
_SSH_OPTIONS = (
    "BatchMode=yes", "StrictHostKeyChecking=yes", "GlobalKnownHostsFile=/dev/null", "UpdateHostKeys=no",
    "IdentitiesOnly=yes", "IdentityAgent=none", "PreferredAuthentications=publickey", "ConnectTimeout=20",
    "ServerAliveInterval=15", "ServerAliveCountMax=8",
)  # fmt: skip

# Gets what ssh has said and the reasons for which restic has retried requests, also if restic is cancelled.
_Retried = Callable[[list[str]], None]


class Confinement(Protocol):
    """A mount namespace in which a directory's links lead nowhere (`node/volumes/fs/confinement.py`)."""

    path: Path
    # The namespace's descriptor.
    namespace: int

    @property
    def wrapper(self) -> tuple[str, ...]:
        """What goes before a command."""
        ...

    def has(self, path: Path) -> bool:
        """Whether a path names something in the directory. Blocks."""
        ...


class Snapshot(msgspec.Struct, frozen=True):
    """An entry of `restic snapshots`."""

    id: str
    time: datetime
    paths: tuple[str, ...]
    hostname: str = ""
    tags: tuple[str, ...] | None = None
    # Its first id, if `restic copy` or `restic tag` has given it another.
    original: str = ""


@dataclass(frozen=True, slots=True)
class Saved:
    """A snapshot that was written. `unreadable` says why it lacks files, other than their being deleted meanwhile."""

    id: str
    unreadable: str
    # Its regular files, each name counted, and their bytes.
    files: int = 0
    size: int = 0


@dataclass(frozen=True, slots=True)
class Progress:
    """Bytes of a backup or restore; `total` is 0 while it is unknown."""

    done: int
    total: int


class Options(TypedDict, total=False):
    """How restic is run."""

    stdin: bytes | int | IO[bytes]
    # Gets the output, which is then not returned.
    stdout: int | IO[bytes]
    # Called every second for a command with `--json` and without `--quiet`.
    progress: Callable[[Progress], None] | None
    inside: Confinement
    cwd: Path


class _MistakeError(Exception):
    """The reason for which restic retries a request that cannot succeed."""


class _Message(msgspec.Struct):
    message_type: str = ""
    message: str = ""
    snapshot_id: str = ""
    item: str = ""
    total_files_processed: int = 0
    total_bytes_processed: int = 0
    total_bytes: int = 0
    bytes_done: int = 0
    bytes_restored: int = 0


def environment(repository: pb.BackupRepository, cache: Path, inherited: Mapping[str, str]) -> dict[str, str]:
    """All of restic's variables. Pure.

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
        # Every other key that it tries costs half a second.
        "RESTIC_KEY_HINT": repository.key_id,
        "RESTIC_CACHE_DIR": str(cache),
        "TZ": "UTC",
    }


def failure(stderr: str, code: int = 1) -> BackupError:
    """The error for what restic wrote, and its exit code. Pure."""
    last = next((m.message for m in _messages(stderr) if m.message_type == "exit_error"), stderr)
    text = " ".join(last[max(last.rfind("Fatal: "), 0) :].removeprefix("Fatal: ").split())
    if code == _WRONG_PASSWORD or text.startswith(WRONG_PASSWORD):
        return from_words(WRONG_PASSWORD)
    if code == _NO_REPOSITORY or ("unable to open config file" in text and any(words in text for words in _ABSENT)):
        return NoRepositoryError("there is no repository")
    if code == _LOCKED or "invalid lock file" in text:
        return LockedError(f"restic: {text.partition(' storage ID')[0]}"[:_MAX_ERROR_LENGTH])
    ssh = [line.removeprefix(SSH_SAYS).strip() for line in stderr.splitlines() if line.startswith(SSH_SAYS)]
    if ssh and ("sftp session" in text or "ssh command exited" in text):
        return BackupError(f"ssh: {' '.join(ssh[-2:]).removeprefix('ssh: ')}"[:_MAX_ERROR_LENGTH])
    # The last line may only count the errors before it.
    counts = text.startswith(("There were", _CONTAINS_ERRORS))
    detail = stderr.strip().partition("\n")[0][: _MAX_ERROR_LENGTH // 2] + "; " if counts else ""
    text = f"restic: {detail}{text.partition(' Is there a repository')[0]}"
    return type(from_words(text))(text[:_MAX_ERROR_LENGTH])


class Restic:
    """Every method raises BackupError, and stops restic when it is cancelled."""

    def __init__(self, repository: pb.BackupRepository, cache: Path) -> None:
        self._environment = environment(repository, cache, os.environ)
        self._repository = repository

    async def run(
        self, *arguments: str, lock: bool = True, timeout: float | None = None, **options: Unpack[Options]
    ) -> str:
        """Run any command; returns its output. Without `lock`, one that only reads writes nothing at all."""
        return (await self._checked([*([] if lock else ["--no-lock"]), *arguments], timeout, options))[0]

    async def check(self) -> str:
        """Read all data back; returns what restic says is wrong with it."""
        # Without a lock, so that it works on a full disk and for a cluster that may not write.
        code, _, errors = await self._run(["--no-lock", "check", "--quiet", "--read-data"], {})
        if code != 0 and _CONTAINS_ERRORS not in errors:
            raise failure(errors or f"exit code {code}", code)
        return errors if code != 0 else ""

    async def snapshots(self, *ids: str) -> list[Snapshot]:
        """These snapshots, or all."""
        return (await self.readable_snapshots(*ids))[0]

    async def readable_snapshots(self, *ids: str) -> tuple[list[Snapshot], bool]:
        """The same, and whether there are others that cannot be read."""
        output, errors = await self._checked(["snapshots", "--json", "--no-lock", "--", *ids], OPEN_TIMEOUT, {})
        try:
            return msgspec.json.decode(output, type=list[Snapshot] | None) or [], "Ignoring" in errors
        except msgspec.DecodeError as error:
            raise BackupError(f"restic's list of snapshots cannot be read: {error}") from error

    async def save(
        self, *arguments: str, host: str, tags: Sequence[str], timeout: float | None = None, **options: Unpack[Options]
    ) -> Saved:
        """Run `restic backup` on files that nobody changes, or on `--stdin`."""
        output, errors = await self._checked([*_backup_command(host, tags, options), *arguments], timeout, options)
        return _saved(output, errors)

    async def backup(
        self,
        volume: Confinement,
        host: str,
        tags: Sequence[str],
        *,
        read_all: bool = False,
        progress: Callable[[Progress], None] | None = None,
    ) -> Saved:
        """Write a snapshot of a directory, without what is mounted in it."""
        options = Options(inside=volume, progress=progress)
        arguments = [*_backup_command(host, tags, options), *(["--force"] if read_all else []), str(volume.path)]
        code, output, errors = await self._run(arguments, options)
        if code not in (0, _INCOMPLETE):
            raise failure(errors or f"exit code {code}", code)
        saved = _saved(output, errors)
        if code == 0:
            return saved
        # restic's JSON does not say why. A file that is not there any more is no loss.
        items = [message.item for message in _messages(errors) if message.item]
        left = await asyncio.to_thread(lambda: [item for item in items if volume.has(Path(item))])
        known = items and len(errors) < _MAX_STDERR_BYTES
        unreadable = f"{left[0]!r} cannot be read" if left else "" if known else str(failure(errors))
        return replace(saved, unreadable=unreadable)

    async def restore(
        self, snapshot: str, target: Confinement, progress: Callable[[Progress], None] | None = None
    ) -> None:
        """Write a snapshot's files below `target`, at their absolute paths. restic checks each part's hash."""
        options = ("--json" if progress else "--quiet", "--sparse", f"--target={target.path}")
        try:
            # Without a lock: a drill must not write, and the lock of a lost machine must not hold a restore up.
            await self.run("restore", *options, "--", snapshot, lock=False, inside=target, progress=progress)
        except BackupError as error:
            if any(words in str(error) for words in _DAMAGED):
                raise BackupError(f"{error}; the backup may be damaged, which `kybern backup check` tells") from error
            raise

    async def _checked(self, arguments: Sequence[str], timeout: float | None, options: Options) -> tuple[str, str]:
        retries: list[str] = []
        try:
            async with asyncio.timeout(timeout):
                code, output, errors = await self._run(arguments, options, retries.extend)
        except TimeoutError:
            problem = f"does not answer within {timeout:g} s"
            if retries:
                problem = f"cannot be used: {retries[-1]}"
            raise from_words(f"{self._repository.location} {problem}") from None
        if code != 0:
            raise failure(errors or f"exit code {code}", code)
        return output, errors

    async def _run(
        self, arguments: Sequence[str], options: Options, retried: _Retried | None = None
    ) -> tuple[int, str, str]:
        try:
            result = await self._run_once(arguments, options, retried)
            if result[0] == _LOCKED:
                # It removes only the locks of processes that are gone. restic locks before it reads its input.
                await self._run_once(["unlock"], {})
                return await self._run_once(arguments, options, retried)
        except OSError as error:
            raise BackupError(f"restic cannot be run: {error}") from error
        return result

    async def _run_once(
        self, arguments: Sequence[str], options: Options, retried: _Retried | None = None
    ) -> tuple[int, str, str]:
        """Not `kybern.command`, which kills: restic removes its lock only if it is interrupted."""
        program = await asyncio.to_thread(_program)
        inside, progress, stdin = options.get("inside"), options.get("progress"), options.get("stdin")
        variables = self._environment | {"PATH": f"{program.parent}:{self._environment.get('PATH', os.defpath)}"}
        if progress is not None:
            variables["RESTIC_PROGRESS_FPS"] = f"{1 / _PROGRESS_INTERVAL:g}"
        with contextlib.ExitStack() as files:
            # In memory, because a full disk is when its messages matter.
            output, errors = files.enter_context(memory_file("output")), files.enter_context(memory_file("errors"))
            # restic passes on what ssh says only if it reads that before ssh has ended.
            ssh_log = files.enter_context(memory_file("ssh"))
            if isinstance(stdin, bytes):
                stdin = files.enter_context(_holding(stdin))
            # It ends with the daemon, and does not inherit the daemon's protection from the OOM killer.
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
                    code = await _wait(process, output, errors, progress)
            except _MistakeError as error:
                raise BackupError(f"{self._repository.location} cannot be used: {error}") from None
            except BackupError as error:
                if complaints := _complaints(ssh_log, errors):
                    raise from_words(f"{error}; restic's last complaint: {complaints[-1]}") from error
                raise
            finally:
                if retried is not None:
                    retried(_complaints(ssh_log, errors))
                await _stop(process)
            ssh_output = "".join(f"{SSH_SAYS}{line}\n" for line in _text(ssh_log, _MAX_STATUS_BYTES).splitlines())
            return code, _text(output, -1), ssh_output + _text(errors, _MAX_STDERR_BYTES) + _end_of_rest(errors)

    def _connection(self, files: contextlib.ExitStack, ssh_log: IO[bytes]) -> list[str]:
        """The options that name the CA, or the key and the known hosts. None of them reaches a disk."""

        def path(data: bytes) -> str:
            return _path_of(files.enter_context(_holding(data)))

        repository = self._repository
        if is_sftp(repository.location):
            # ssh refuses a key whose last line has no end.
            key, hosts = (path(data.strip() + b"\n") for data in (repository.ssh_key, repository.known_hosts))
            settings = (*_SSH_OPTIONS, f"IdentityFile={key}", f"UserKnownHostsFile={hosts}")
            words = ["-F", "/dev/null", "-E", _path_of(ssh_log), *(f"-o {setting}" for setting in settings)]
            return [f"--option=sftp.args={' '.join(words)}"]
        return [f"--cacert={path(repository.ca)}"] if repository.ca else []


def _path_of(file: IO[bytes]) -> str:
    # Not /proc/self: ssh closes the descriptors that it inherits.
    return f"{Path('/proc/self').resolve()}/fd/{file.fileno()}"


@contextlib.contextmanager
def _holding(data: bytes) -> Iterator[IO[bytes]]:
    with memory_file("restic") as file:
        os.fchmod(file.fileno(), 0o600)
        file.write(data)
        file.seek(0)
        yield file


def _backup_command(host: str, tags: Sequence[str], options: Options) -> list[str]:
    quiet = [] if options.get("progress") else ["--quiet"]
    return ["backup", "--json", *quiet, f"--host={host}", *(f"--tag={tag}" for tag in dict.fromkeys(tags))]


def _saved(output: str, errors: str) -> Saved:
    if (summary := next((message for message in _messages(output) if message.snapshot_id), None)) is None:
        raise failure(errors or "it has written no snapshot")
    return Saved(summary.snapshot_id, "", summary.total_files_processed, summary.total_bytes_processed)


@functools.cache
def _program() -> Path:
    """A failure is not cached, so a restic that is installed later is found."""
    try:
        return restic_program.find()
    except UserError as error:
        raise BackupError(f"{error}; {error.hint}") from error


async def _wait(
    process: asyncio.subprocess.Process,
    output: IO[bytes],
    errors: IO[bytes],
    progress: Callable[[Progress], None] | None,
) -> int:
    while process.returncode is None:
        if mistake := _mistake(_tail(errors)):
            raise _MistakeError(mistake)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_PROGRESS_INTERVAL):
                await process.wait()
        if progress and (statuses := [m for m in _messages(_tail(output)) if m.message_type == "status"]):
            progress(Progress(statuses[-1].bytes_done or statuses[-1].bytes_restored, statuses[-1].total_bytes))
    return await process.wait()


async def _stop(process: asyncio.subprocess.Process) -> None:
    for number in (signal.SIGINT, signal.SIGKILL):
        if process.returncode is None:
            # A process in a hung file system does not even die.
            with contextlib.suppress(ProcessLookupError, TimeoutError):
                process.send_signal(number)
                async with asyncio.timeout(_STOP_TIMEOUT):
                    await process.wait()


def _retry_reasons(errors: str) -> list[str]:
    retries = (line.partition(_RETRY)[2] for line in errors.splitlines() if _RETRY in line)
    return [retry.partition(": ")[2][:_MAX_ERROR_LENGTH] for retry in retries]


def _mistake(errors: str) -> str:
    """Why restic cannot open the repository, if waiting will not help. Work that has begun is never given up."""
    last = [line for line in errors.splitlines()[-_MAX_MISTAKES:] if "(<config/" in line]
    reasons = [reason for reason in _retry_reasons("\n".join(last)) if any(m in reason.lower() for m in _MISTAKES)]
    return reasons[-1] if len(reasons) == _MAX_MISTAKES else ""


def _complaints(ssh_log: IO[bytes], errors: IO[bytes]) -> list[str]:
    of_ssh = [line[:_MAX_ERROR_LENGTH] for line in _tail(ssh_log).splitlines() if line.strip()]
    return of_ssh + _retry_reasons(_tail(errors))


def _tail(file: IO[bytes]) -> str:
    # Not with seek: restic writes at the same offset.
    start = max(os.fstat(file.fileno()).st_size - _MAX_STATUS_BYTES, 0)
    return os.pread(file.fileno(), _MAX_STATUS_BYTES, start).decode(errors="replace")


def _text(file: IO[bytes], limit: int) -> str:
    file.seek(0)
    return file.read(limit).decode(errors="replace")


def _end_of_rest(file: IO[bytes]) -> str:
    """After any number of errors, restic's last lines sum them up."""
    file.seek(max(file.tell(), os.fstat(file.fileno()).st_size - _MAX_STDERR_BYTES))
    return file.read().decode(errors="replace")


def _messages(text: str) -> Iterator[_Message]:
    for line in text.splitlines():
        with contextlib.suppress(msgspec.DecodeError):
            yield msgspec.json.decode(line, type=_Message)
