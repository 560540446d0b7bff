"""PostgreSQL on the volume as a workload."""

from __future__ import annotations

import asyncio
import functools
import shutil
import struct
import subprocess
import tempfile
from pathlib import Path

from tests.fault.replication.history import USER

PROGRAMS = max(Path("/usr/lib/postgresql").glob("*/bin"), default=Path())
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
_TEMPLATE = "database.tar"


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


class PostgreSQL:
    """A `Workload`."""

    size = "160Mi"
    clients = 2
    pause = 0.2
    start_script = start_script(f"/{_TEMPLATE}")

    def install(self, root: Path) -> None:
        write_template(root / _TEMPLATE)

    def session(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> _Session:
        return _Session(reader, writer)


class _Session:
    """As much of PostgreSQL's protocol as simple queries need. Failures are OSError."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer

    async def begin(self, client: int) -> str:
        body = struct.pack("!I", 3 << 16) + b"user\0postgres\0\0"
        self._writer.write(struct.pack("!I", len(body) + 4) + body)
        await self._rows()
        (started,) = await self.query("select pg_postmaster_start_time()")
        return started

    async def commit(self, number: int) -> None:
        await self.query(f"insert into commits values ({number}, repeat('x', 200))")

    async def committed(self) -> set[int]:
        (numbers,) = await self.query("select coalesce(string_agg(id::text, ' '), '') from commits")
        return set(map(int, numbers.split()))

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
