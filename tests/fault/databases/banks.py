"""Debian's PostgreSQL, MariaDB and SQLite, each with accounts whose balances add up to zero after every transaction.

The pods run this machine's programs, so no image is needed. A database is created and audited outside the cluster.
"""

from __future__ import annotations

import contextlib
import shutil
import subprocess
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

from tests.fault.replication.database import PROGRAMS

USER = 65534
# A row takes about so many bytes on the disk.
ROW_BYTES = 2048
_TIMEOUT = 600
# Five times a second it prints some transfers between random accounts, and once a second a checkpoint.
_LOAD = """
load() {{
  while :; do
    for batch in 1 2 3 4 5; do
      [ -e /tmp/idle ] || for transfer in 1 2 3 4; do
        echo "begin; update accounts set balance = balance - 7 where id = $(((RANDOM * 32768 + RANDOM) % {rows} + 1));"
        echo "update accounts set balance = balance + 7 where id = $(((RANDOM * 32768 + RANDOM) % {rows} + 1)); commit;"
      done
      usleep 200000
    done
    [ -e /tmp/idle ] || echo "{checkpoint}"
  done
}}
until [ -e /data/ready ]; do sleep 1; done
while usleep 100000; do read uptime rest </proc/uptime; echo "awake $uptime"; done &
"""
_AUDIT = "select count(*), sum(balance), sum(abs(balance)) from accounts;"


class DamagedError(Exception):
    """A database does not start, or cannot be read."""


def _run(*command: str | Path, stdin: str = "") -> str:
    done = subprocess.run(
        command, input=stdin, user=USER, group=USER, extra_groups=(), cwd="/", env={"PATH": "/usr/sbin:/usr/bin:/bin"},
        capture_output=True, text=True, errors="replace", check=False, timeout=_TIMEOUT,
    )  # fmt: skip
    if done.returncode != 0:
        raise DamagedError(f"{Path(command[0]).name}: {' '.join(done.stderr.split())[-300:]}")
    return done.stdout


class Bank:
    """A kind of database. `folders` has a folder for each of its volumes, which its user owns."""

    name: str
    volumes: tuple[str, ...] = ("data",)
    _checkpoint: str
    _serve: str

    def script(self, rows: int) -> str:
        """What the pod runs. It ends if the server or a statement fails."""
        return _LOAD.format(rows=rows, checkpoint=self._checkpoint) + self._serve

    def create(self, folders: Mapping[str, Path], rows: int) -> None:
        raise NotImplementedError

    def audit(self, folders: Mapping[str, Path]) -> tuple[int, int, int]:
        """Recover the database. Returns the number of accounts, their sum, and the money that has moved."""
        raise NotImplementedError


class PostgreSQL(Bank):
    """Its log is on a claim of its own."""

    name = "postgresql"
    volumes = ("data", "log")
    _checkpoint = "checkpoint;"
    _serve = f"""
{PROGRAMS}/postgres -D /data/pg &
until {PROGRAMS}/pg_isready -q -h /tmp -U postgres; do sleep 1; done
load | {PROGRAMS}/psql -Xq -v ON_ERROR_STOP=1 -h /tmp -U postgres
"""
    _SETTINGS = """listen_addresses = ''
unix_socket_directories = '/tmp'
shared_buffers = 32MB
max_wal_size = 32MB
min_wal_size = 32MB
wal_level = minimal
max_wal_senders = 0
log_checkpoints = off
autovacuum = off
jit = off
"""

    def create(self, folders: Mapping[str, Path], rows: int) -> None:
        data = folders["data"] / "pg"
        options = ("--username=postgres", "--auth=trust", "--no-locale", "--data-checksums", "--no-sync")
        _run(PROGRAMS / "initdb", *options, f"--waldir={folders['log']}/wal", data)
        (data / "postgresql.conf").write_text(self._SETTINGS)
        self._alone(
            data,
            "create table accounts as select id, 0::bigint as balance, rpad(md5(id::text), 1900) as filler "
            f"from generate_series(1, {rows}) id; alter table accounts add primary key (id);",
        )
        self._link_log(data, Path("/log"))

    def audit(self, folders: Mapping[str, Path]) -> tuple[int, int, int]:
        data = folders["data"] / "pg"
        self._link_log(data, folders["log"])
        (data / "postmaster.pid").unlink(missing_ok=True)
        values = [line.split('"')[1] for line in self._alone(data, _AUDIT).splitlines() if ' = "' in line]
        count, total, moved = map(int, values)
        return count, total, moved

    def _alone(self, data: Path, sql: str) -> str:
        return _run(
            PROGRAMS / "postgres", "--single", "-F", "-c", "exit_on_error=on", "-D", data, "postgres", stdin=sql
        )

    def _link_log(self, data: Path, volume: Path) -> None:
        (data / "pg_wal").unlink()
        (data / "pg_wal").symlink_to(volume / "wal")


class MariaDB(Bank):
    name = "mariadb"
    # InnoDB has no statement for a checkpoint. This one writes the table's pages out, and a checkpoint follows.
    _checkpoint = "flush tables accounts for export; unlock tables;"
    _OPTIONS = (
        "--no-defaults", "--skip-networking", "--skip-grant-tables", "--innodb-log-file-size=16M",
        "--innodb-buffer-pool-size=64M", "--innodb-max-dirty-pages-pct=0", "--innodb-buffer-pool-load-at-startup=0",
    )  # fmt: skip
    _serve = f"""
/usr/sbin/mariadbd {" ".join(_OPTIONS)} --datadir=/data/maria --socket=/tmp/socket --pid-file=/tmp/pid &
until /usr/bin/mariadb --no-defaults -S /tmp/socket -e 'select 1'; do sleep 1; done
load | /usr/bin/mariadb --no-defaults -S /tmp/socket bank
"""

    def create(self, folders: Mapping[str, Path], rows: int) -> None:
        (data := folders["data"] / "maria").mkdir()
        shutil.chown(data, USER, USER)
        with self._server(data, "--innodb-max-dirty-pages-pct=90", "--innodb-doublewrite=0") as socket:
            self._ask(
                socket,
                "create database bank; use bank; set unique_checks = 0, foreign_key_checks = 0;"
                "create table accounts (id int primary key, balance bigint, filler varbinary(1900));"
                f"insert into accounts select seq, 0, rpad(md5(seq), 1800) from seq_1_to_{rows}; shutdown;",
            )

    def audit(self, folders: Mapping[str, Path]) -> tuple[int, int, int]:
        with self._server(folders["data"] / "maria") as socket:
            count, total, moved = map(int, self._ask(socket, f"use bank; {_AUDIT} shutdown;").split())
        return count, total, moved

    def _ask(self, socket: Path, sql: str) -> str:
        return _run("mariadb", "--no-defaults", "--skip-column-names", f"--socket={socket}", stdin=sql)

    @contextlib.contextmanager
    def _server(self, data: Path, *options: str) -> Iterator[Path]:
        """Yield the socket of a server, which the block must shut down."""
        socket, log = data.parent / "socket", data.parent / "errors.log"
        places = (f"--datadir={data}", f"--socket={socket}", f"--log-error={log}", f"--tmpdir={data.parent}")
        command = ("/usr/sbin/mariadbd", *self._OPTIONS, *places, *options)
        with subprocess.Popen(command, user=USER, group=USER, cwd="/", stderr=subprocess.DEVNULL) as server:
            try:
                deadline = time.monotonic() + _TIMEOUT
                while not log.exists() or "ready for connections" not in log.read_text(errors="replace"):
                    if server.poll() is not None or time.monotonic() > deadline:
                        errors = [line for line in log.read_text(errors="replace").splitlines() if "[ERROR]" in line]
                        raise DamagedError(f"mariadbd does not start: {' '.join(errors[:2])[:300]}")
                    time.sleep(0.2)
                yield socket
                server.wait(_TIMEOUT)
            finally:
                server.kill()
        log.unlink()


class SQLite(Bank):
    """In WAL mode, where it also writes through a mapping."""

    name = "sqlite"
    _checkpoint = "pragma wal_checkpoint(truncate);"
    _serve = "load | /usr/bin/sqlite3 -bail /data/bank.db >/dev/null"

    def create(self, folders: Mapping[str, Path], rows: int) -> None:
        sql = (
            "pragma journal_mode = off; pragma synchronous = off;"
            "create table accounts (id integer primary key, balance, filler);"
            "insert into accounts select value, 0, printf('%-1900s', hex(randomblob(16))) "
            f"from generate_series(1, {rows}); pragma journal_mode = wal;"
        )
        _run("sqlite3", "-bail", folders["data"] / "bank.db", stdin=sql)

    def audit(self, folders: Mapping[str, Path]) -> tuple[int, int, int]:
        count, total, moved = map(int, _run("sqlite3", "-bail", folders["data"] / "bank.db", stdin=_AUDIT).split("|"))
        return count, total, moved


BANKS = (PostgreSQL(), MariaDB(), SQLite())
