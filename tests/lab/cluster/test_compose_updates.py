"""A tag in Debian's registry moves to an image that migrates PostgreSQL's data and crashes. One command undoes that."""

from __future__ import annotations

import gzip
import json
import os
import re
import socket
import subprocess
import sys
import tarfile
import tempfile
import urllib.request
from collections.abc import Iterator
from io import BytesIO
from pathlib import Path

import pytest

from kybern.images.manifests import OCI_CONFIG, OCI_LAYER, OCI_MANIFEST, digest_of
from lab.environment import environment
from tests import image_archives
from tests.fault.replication.database import PROGRAMS, start_script, write_template
from tests.fault.replication.history import USER
from tests.lab.cluster.clusters import Cluster

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

FILE = """
name: ledger
services:
  db:
    image: registry.test/db:latest
    restart: always
    stop_signal: SIGINT
    healthcheck: {test: [CMD, %s/psql, -h, 127.0.0.1, -U, postgres, -c, select from commits], interval: 1s}
    volumes: ["data:/data"]
volumes: {data: }
"""
PSQL = f"{PROGRAMS}/psql -h 127.0.0.1 -U postgres -Atc"
MIGRATION = f"echo 'alter table commits rename to entries' | {PROGRAMS}/postgres --single -D /data/pg postgres; exit 1"


def base_layer(folder: Path) -> bytes:
    """This machine's PostgreSQL and busybox with their libraries, and a database to begin with."""
    write_template(folder / "database.tar")
    programs = [PROGRAMS / "postgres", PROGRAMS / "psql", Path("/bin/busybox")]
    linked = subprocess.run(["ldd", *programs], capture_output=True, text=True, check=False).stdout
    shared = Path("/usr/share/postgresql", PROGRAMS.parent.name, "timezonesets")
    out = BytesIO()
    with tarfile.open(fileobj=out, mode="w", dereference=True) as layer:
        for path in {*map(str, programs), *re.findall(r"(/\S+) \(0x", linked), str(shared)}:
            layer.add(path)
        layer.add(folder / "database.tar", "database.tar")
        layer.add(PROGRAMS.parent / "lib", recursive=False)
        data = tarfile.TarInfo("data")
        data.type, data.uid, data.mode = tarfile.DIRTYPE, USER, 0o755
        layer.addfile(data)
    return out.getvalue()


class Registry:
    """A docker-registry with the repository `db`."""

    def __init__(self, url: str, base: bytes) -> None:
        self.url = url
        self._base = base
        self._described = self._upload(OCI_LAYER + "+gzip", gzip.compress(base, 1))

    def _send(self, method: str, url: str, body: bytes, kind: str = "application/octet-stream") -> str:
        request = urllib.request.Request(url, body, {"Content-Type": kind}, method=method)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
            return str(response.headers["Location"])

    def _upload(self, kind: str, data: bytes) -> dict[str, object]:
        where = self._send("POST", f"{self.url}/v2/db/blobs/uploads/", b"")
        self._send("PUT", f"{where}&digest={digest_of(data)}", data)
        return {"mediaType": kind, "digest": digest_of(data), "size": len(data)}

    def move_tag(self, script: str) -> str:
        """Make `latest` an image that runs a script, and return its digest."""
        commands: dict[str, bytes | str] = {
            f"bin/{name}": "busybox" for name in ("sh", "tar", "rm", "mkdir", "mv", "sync")
        }
        top = image_archives.tar({**commands, "etc/passwd": b"db:x:%d:0::/:/bin/sh\n" % USER})
        config = image_archives.config(
            [self._base, top], Cmd=["/bin/sh", "-c", script], Env=["PATH=/bin"], User=str(USER)
        )
        layers = [self._described, self._upload(OCI_LAYER + "+gzip", gzip.compress(top))]
        manifest = {"schemaVersion": 2, "mediaType": OCI_MANIFEST, "config": self._upload(OCI_CONFIG, config)}
        body = json.dumps({**manifest, "layers": layers}).encode()
        self._send("PUT", f"{self.url}/v2/db/manifests/latest", body, OCI_MANIFEST)
        return digest_of(body)


@pytest.fixture
def registry(cluster: Cluster, tmp_path: Path) -> Iterator[Registry]:
    address = str(cluster.lab.subnet.machine)
    with socket.create_server((address, 0)) as free:
        port = free.getsockname()[1]
    settings = {"version": "0.1", "storage": {"filesystem": {"rootdirectory": str(tmp_path / "registry")}}}
    (tmp_path / "registry.yaml").write_text(json.dumps({**settings, "http": {"addr": f"{address}:{port}"}}))
    command = ["docker-registry", "serve", str(tmp_path / "registry.yaml")]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
        try:
            cluster.until(lambda: is_listening(address, port), "the registry listens")
            yield Registry(f"http://{address}:{port}", base_layer(tmp_path))
        finally:
            server.terminate()


def is_listening(address: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((address, port)) == 0


def test_one_command_brings_back_the_old_image_and_the_old_rows(
    cluster: Cluster, registry: Registry, tmp_path: Path
) -> None:
    (tmp_path / "compose.yaml").write_text(FILE % PROGRAMS)
    engine = f"unix://{cluster.lab.run_folder / cluster.lab.file.nodes[0] / 'docker.sock'}"
    given = {**os.environ, **environment(cluster.lab), "DOCKER_HOST": engine, "PYTHONUNBUFFERED": "1"}

    def kybern(line: str, *, killed_at: str = "", code: int = 0) -> str:
        """With `killed_at`, the command is killed as soon as it prints those words."""
        command, said = [str(Path(sys.executable).with_name("kybern")), *line.split()], ""
        with subprocess.Popen(
            command, cwd=tmp_path, env=given, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        ) as process:
            for text in process.stdout or ():
                said += text
                if killed_at and killed_at in text:
                    process.kill()
        print(f"$ kybern {line}\n{said}")
        assert process.returncode == (-9 if killed_at else code)
        return " ".join(said.split())

    def sql(statement: str) -> str:
        return cluster.kubectl("exec", "-n", "ledger", "db-0", "--", *PSQL.split(), statement).strip()

    def image() -> str:
        return str(cluster.get("pod", "db-0", "-n", "ledger")["spec"]["containers"][0]["image"])

    trusting = start_script("/database.tar").replace("exec ", "echo host all all all trust >pg/pg_hba.conf; exec ")
    old = registry.move_tag(trusting)
    # The lab's hosts share the folder for temporary files.
    with tempfile.TemporaryDirectory() as destination:
        kybern(f"config set volume_backup.destination={destination} registries.registry.test.mirrors={registry.url}")
        try:
            kybern("compose up --wait --pull always")
            sql("insert into commits values (1), (2), (3)")
            new = registry.move_tag(MIGRATION)
            assert "db unchanged" in kybern("compose up --wait")
            assert new in kybern("compose pull")
            assert image().endswith(old)

            kybern("compose up --atomic", killed_at="backed up")
            assert "--rollback --to 1 --with-data" in kybern("compose up --atomic --wait-timeout 15", code=1)
            assert image().endswith(new)
            assert "is restored to the backup" in kybern(
                "compose up --rollback --to 1 --with-data", killed_at="is restored to the backup"
            )
            for step in ("db stopped", "volume data:", "db changed"):
                kybern("compose up --rollback --to 1 --with-data --wait", killed_at=step)
            kybern("compose up --rollback --to 1 --with-data --wait")
            assert (image().endswith(old), sql("select count(*) from commits")) == (True, "3")
            assert "db unchanged" in kybern("compose up --wait")
        finally:
            kybern("compose down --volumes")
            kybern("config unset volume_backup registries")
