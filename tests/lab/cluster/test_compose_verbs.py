"""`kybern compose run`, `exec` and `cp` on real containers."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from lab.environment import environment
from tests.lab.cluster.clusters import Cluster
from tests.lab.engine import engine

FILE = """
name: verbs
services:
  db: {image: "kybern/busybox:1", user: "1000", command: sleep 900, stop_grace_period: 1s, volumes: ["data:/data"]}
  web: {image: "kybern/busybox:1", command: sleep 900, stop_grace_period: 1s, environment: {PASSWORD: secret}}
volumes: {data: }
"""


@pytest.fixture
def docker() -> Iterator[str]:
    """The endpoint of the Docker on the user's computer. The nodes may have none."""
    with engine() as own:
        yield own.endpoint


def test_commands_get_their_streams_users_and_volumes(cluster: Cluster, docker: str, tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(FILE)
    variables = {**os.environ, **environment(cluster.lab), "DOCKER_HOST": docker}

    def compose(*words: str, given: bytes = b"", code: int = 0) -> bytes:
        command = [str(Path(sys.executable).parent / "kybern"), "compose", *words]
        done = subprocess.run(command, input=given, cwd=tmp_path, env=variables, capture_output=True, check=False)
        assert done.returncode == code, done.stderr
        return done.stdout

    dump = bytes(range(256)) * 4096
    try:
        assert compose("run", "--rm", "db", "sh", "-c", "tee /data/f; echo >&2; exit 7", given=dump, code=7) == dump
        compose("up", "--wait")
        assert compose("exec", "-u", "7:8", "web", "sh", "-c", "id -u; id -g; echo $PASSWORD") == b"7\n8\nsecret\n"
        assert compose("exec", "-u", "root", "db", "sh", "-c", "id -u; ls /data; exit 4", code=4) == b"0\nf\n"
        cluster.kubectl("label", "namespace", "verbs", "pod-security.kubernetes.io/enforce=restricted")
        assert compose("exec", "-u", "root", "db", "id", code=1) == b""
        cluster.kubectl("label", "namespace", "verbs", "pod-security.kubernetes.io/enforce-")
        # A program without SO_REUSEADDR cannot listen on a port that has such a connection.
        assert b"TIME_WAIT" in compose("exec", "web", "sh", "-c", "httpd -p 81; wget -qO- 0:81; sleep 1; netstat -tn")
        compose("restart", "web")
        assert b":81 " not in compose("exec", "web", "netstat", "-tn")
        compose("stop", "db")
        compose("cp", "db:/data", "fetched")
        assert (tmp_path / "fetched" / "f").read_bytes() == dump
        (tmp_path / "fetched").chmod(0o777)
        mounts = ("-v", "./fetched:/backup", "-v", "./compose.yaml:/file:ro")
        compose(
            "run", "--rm", "-u", "nobody", *mounts, "db", "sh", "-c", "cat /backup/f /file >/backup/g; exit 3", code=3
        )
        assert (tmp_path / "fetched" / "g").read_bytes() == dump + FILE.encode()
    finally:
        compose("down", "--volumes")
