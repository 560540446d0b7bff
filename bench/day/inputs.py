"""The images and the data of the benchmark. They are made from Debian's packages, and kept in a folder."""

from __future__ import annotations

import fcntl
import random
import shutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from bench import require
from bench.wire import FILE_MEGABYTES
from tests.vm.debian import System, run

PYTHON = "day/python:1"
SERVERS = "day/servers:1"
POSTGRES_PROGRAMS = "/usr/lib/postgresql/15/bin"

_SUITE = "bookworm"
_PACKAGES = {PYTHON: ("python3", "wget"), SERVERS: ("postgresql", "redis-server", "nginx-light", "wget")}
# PostgreSQL's compiler of queries would double the time that each engine needs to load the image.
_TRIM = """rm -rf /var/lib/postgresql/15
cd /usr/lib; rm -rf */libLLVM* */libz3* postgresql/15/lib/bitcode postgresql/15/lib/llvmjit*"""
_ROWS_PER_MEGABYTE = 3300
# pgbench's tables are mostly blanks, which would flatter any compression. These have random keys and English text.
_FILL = """select setseed(0);
create table orders as
    with source as (select pg_read_binary_file('/usr/share/common-licenses/GPL-3') prose)
    select id, md5(id::text)::uuid token, (random() * 1e6)::int customer, (random() * 500)::numeric(8, 2) total,
        timestamp '2020-01-01' + id * interval '7.3 s' created, left(md5((-id)::text), 10) || '@example.org' email,
        (select string_agg(encode(substr(prose, (random() * 35000)::int + part - id, 20), 'escape'), ' ')
            from generate_series(id, id + 6) part) note
    from source, generate_series(1, {rows}) id;
alter table orders add primary key (id);
create index on orders (customer);
vacuum analyze;"""


@dataclass(frozen=True)
class Inputs:
    """What is missing in `folder` is made when it is asked for."""

    folder: Path

    def image(self, name: str) -> Path:
        """A tar file of an image's only layer."""

        def make(path: Path) -> None:
            require("mmdebstrap")
            system = self._system(name)
            system.bootstrap(_PACKAGES[name], then=_TRIM)
            run("tar", "--create", "--numeric-owner", "--exclude=./dev/*", "-f", path, "-C", system.root, ".")

        return self._kept(f"{self._system(name).root.name}.tar", make)

    def database(self, megabytes: int) -> Path:
        """PostgreSQL's folder with a table and indexes of about this size. An empty one has 40 MB."""
        self.image(SERVERS)

        def make(path: Path) -> None:
            system = self._system(SERVERS)
            system.write("tmp/fill.sql", _FILL.format(rows=megabytes * _ROWS_PER_MEGABYTE))
            system(f"""rm -rf /tmp/data; install -d -m 1777 /dev/shm; cd /tmp
                as() {{ setpriv --reuid=postgres --regid=postgres --clear-groups {POSTGRES_PROGRAMS}/"$@" >/tmp/log; }}
                as initdb --no-sync --auth=trust data
                as pg_ctl start -D data -o '-F -h "" -k /tmp -c wal_level=minimal -c max_wal_senders=0'
                as psql -h /tmp -v ON_ERROR_STOP=1 -f fill.sql
                as pg_ctl stop -D data""")
            (system.root / "tmp/data").rename(path)

        return self._kept(f"database-{megabytes}", make)

    def random_files(self, megabytes: int) -> Path:
        """A folder that no compression makes smaller."""

        def make(path: Path) -> None:
            path.mkdir()
            for start in range(0, megabytes, FILE_MEGABYTES):
                size = min(FILE_MEGABYTES, megabytes - start) * 1_000_000
                (path / str(start)).write_bytes(random.Random(start).randbytes(size))

        return self._kept(f"random-{megabytes}", make)

    def _system(self, image: str) -> System:
        return System(self.folder / Path(image).name.partition(":")[0], _SUITE)

    def _kept(self, name: str, make: Callable[[Path], None]) -> Path:
        path, unfinished = self.folder / name, self.folder / f"{name}.part"
        if not path.exists():
            self.folder.mkdir(parents=True, exist_ok=True)
            with (self.folder / "lock").open("w") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)
                if not path.exists():
                    shutil.rmtree(unfinished, ignore_errors=True)
                    make(unfinished)
                    unfinished.rename(path)
        return path
