"""A Compose project moves in from Docker, gets rows, moves out, and runs under Docker Compose with all of them."""

import os
import subprocess

import pytest

from tests.lab.cluster.commands import shell

pytestmark = [pytest.mark.lab, pytest.mark.timeout(600)]

PROJECT = """
name: diary
services:
  db:
    image: kybern/busybox:1
    command: [sleep, "100000"]
    stop_grace_period: 0s
    network_mode: none
    volumes: ["./folder:/folder", "named:/named", "/anonymous"]
volumes: {named: }
"""
PLACES = "/folder /named /anonymous"


def test_a_project_moves_in_and_out_with_all_its_rows(cluster, tmp_path):
    (tmp_path / "compose.yaml").write_text(PROJECT)
    engine = f"unix://{cluster.lab.run_folder / 'n1' / 'docker.sock'}"

    def kybern(line, **options):
        return shell(cluster, f"cd {tmp_path} && DOCKER_HOST={engine} kybern compose {line}", **options)

    def compose(line):
        variables = os.environ | {"DOCKER_HOST": engine}
        done = subprocess.run(
            ["sh", "-c", f"docker-compose {line}"], cwd=tmp_path, env=variables, capture_output=True, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout.decode()

    def add(row):
        return (
            f"exec -T db sh -c 'for d in {PLACES}; do echo {row} >>$d/rows; chown 70:71 $d $d/rows; chmod 700 $d; done'"
        )

    try:
        compose("up -d")
        compose(add("docker"))
        compose("stop")
        kybern("up --wait")
        kybern(add("kybern"))
        assert "docker compose down" in kybern("move-out", check=False).stderr
        compose("down")
        assert "--set-aside" in kybern("move-out", check=False).stderr
        kybern("move-out --set-aside")
        compose("up -d")
        read = f"exec -T db sh -c 'for d in {PLACES}; do cat $d/rows; stat -c %u:%g:%a $d; stat -c %u $d/rows; done'"
        assert compose(read) == "docker\nkybern\n70:71:700\n70\n" * 3
        assert [path.read_text() for path in tmp_path.glob("folder.before-*/rows")] == ["docker\n"]
    finally:
        compose("down --volumes")
        kybern("down --volumes --all-data")
