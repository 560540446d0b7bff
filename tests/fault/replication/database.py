"""PostgreSQL on the volume, the clients that commit to it, and what they must find there afterwards."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import shutil
import struct
import subprocess
import tempfile
import time
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

PROGRAMS = max(Path("/usr/lib/postgresql").glob("*/bin"), default=Path())
USER, PORT = 999, 5432
# O_DSYNC: a commit is then one write, which DRBD may acknowledge without a flush after it.
_SETTINGS = """listen_addresses = '*'
unix_socket_directories = ''
shared_buffers = 8MB
max_connections = 20
wal_sync_method = open_datasync
max_wal_size = 16MB
min_wal_size = 4MB
recovery_init_sync_method = syncfs
dynamic_shared_memory_type = sysv
autovacuum = off
max_logical_replication_workers = 0
jit = off
"""
_PAUSE = 0.2


def write_template(archive: Path) -> None:
    """A database with its table, as a tar file. It is made here, which is many times faster."""
    with tempfile.TemporaryDirectory() as name:
        shutil.chown(name, "nobody")
        data = Path(name) / "pg"
        as_nobody = functools.partial(subprocess.run, user="nobody", cwd=name, capture_output=True, check=True)
        options = ("--username=postgres", "--auth=trust", "--no-locale", "--wal-segsize=1", "--data-checksums", "-N")
        as_nobody([PROGRAMS / "initdb", *options, data])
        sql = b"create table commits (id bigint primary key, filler text)\n"
        as_nobody([PROGRAMS / "postgres", "--single", "-D", data, "postgres"], input=sql)
        (data / "postgresql.conf").write_text(_SETTINGS)
        (data / "pg_hba.conf").write_text("host all postgres 10.0.0.0/8 trust\n")
        templates = ("--exclude=pg/base/1", "--exclude=pg/base/4")
        subprocess.run(
            ["tar", "-cf", archive, f"--owner={USER}", f"--group={USER}", *templates, "-C", name, "pg"], check=True
        )


def start_script(archive: str) -> str:
    """Runs the server on /data, as its user. It is unpacked at the first start; a lost one shows as lost commits."""
    unpack = f"rm -rf new; mkdir new; tar -xf {archive} -C new; sync -f new; mv new/pg pg; sync -f pg"
    return f"set -e; cd /data; [ -d pg ] || {{ {unpack}; }}; exec {PROGRAMS}/postgres -D pg"


class Session:
    """As much of PostgreSQL's protocol as simple queries need. Failures are OSError."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer

    @classmethod
    @contextlib.asynccontextmanager
    async def open(cls, address: str):
        async with asyncio.timeout(3):
            reader, writer = await asyncio.open_connection(address, PORT)
        try:
            body = struct.pack("!I", 3 << 16) + b"user\0postgres\0\0"
            writer.write(struct.pack("!I", len(body) + 4) + body)
            session = cls(reader, writer)
            await session._rows()
            yield session
        finally:
            writer.transport.abort()

    async def query(self, sql: str) -> list[str]:
        """The first column of each row, once the transaction is committed."""
        self._writer.write(b"Q" + struct.pack("!I", len(sql) + 5) + sql.encode() + b"\0")
        return await self._rows()

    async def _rows(self) -> list[str]:
        rows = []
        while True:
            try:
                kind, length = struct.unpack("!cI", await self._reader.readexactly(5))
                body = await self._reader.readexactly(length - 4)
            except asyncio.IncompleteReadError:
                raise ConnectionResetError from None
            if kind == b"E":
                raise ConnectionError(body.replace(b"\0", b" ").decode(errors="replace"))
            if kind == b"D":
                rows.append(body[6:].decode())
            if kind == b"Z":
                return rows


class Commit(NamedTuple):
    id: int
    # The node, and when its server started.
    server: tuple[str, str]
    sent: float
    acknowledged: float


class History:
    """Every commit that was acknowledged."""

    def __init__(self) -> None:
        self.commits: list[Commit] = []
        self._ids = itertools.count(1)

    async def commit_on(self, node: str, address: str) -> None:
        """Commit to whatever server a node has, whether it should have one or not, until cancelled."""
        while True:
            with contextlib.suppress(OSError):
                async with Session.open(address) as session:
                    (started,) = await session.query("select pg_postmaster_start_time()")
                    while True:
                        number, sent = next(self._ids), time.monotonic()
                        await session.query(f"insert into commits values ({number}, repeat('x', 200))")
                        self.commits.append(Commit(number, (node, started), sent, time.monotonic()))
                        await asyncio.sleep(_PAUSE)
            await asyncio.sleep(1)

    async def lost(self, address: str) -> list[int]:
        """The acknowledged commits that a server lacks."""
        expected = {commit.id for commit in self.commits}
        async with Session.open(address) as session:
            (found,) = await session.query("select coalesce(string_agg(id::text, ' '), '') from commits")
        return sorted(expected - set(map(int, found.split())))


def rivals(commits: Iterable[Commit]) -> list[tuple[str, str]]:
    """Two servers of which one acknowledged a commit that was sent after the other, a later one, had acknowledged."""
    first: dict[tuple[str, str], float] = {}
    last: dict[tuple[str, str], float] = {}
    for commit in commits:
        first.setdefault(commit.server, commit.acknowledged)
        last[commit.server] = max(commit.sent, last.get(commit.server, commit.sent))
    pairs = itertools.combinations(sorted(first, key=first.__getitem__), 2)
    return next(([earlier, later] for earlier, later in pairs if last[earlier] > first[later]), [])
