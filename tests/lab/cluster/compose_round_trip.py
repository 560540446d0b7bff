"""A Compose project moves in from Docker, gets rows, moves out, and runs under Docker Compose with all of them."""

import os
import shutil
import subprocess

import pytest
import yaml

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
# Stands in for the `docker` command, and kills its caller while that fills a volume.
KILLER = """#!/bin/sh
case "$*" in "cp - "*:/) kill -9 $PPID; exit;; esac
exec DOCKER "$@"
"""


def kubeconfig_without_pods(cluster, path):
    """Write the kubeconfig of a user who may stop the project, but not read its files."""
    cluster.kubectl("create", "serviceaccount", "stopper")
    rule = {"apiGroups": ["*"], "resources": ["*"], "verbs": ["get", "list", "watch", "patch", "update", "delete"]}
    role = {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "stopper"}}
    cluster.kubectl("create", "-f", "-", stdin=yaml.safe_dump(role | {"rules": [rule]}))
    cluster.kubectl(
        "create", "clusterrolebinding", "stopper", "--clusterrole=stopper", "--serviceaccount=default:stopper"
    )
    config = yaml.safe_load(cluster.lab.kubeconfig.read_text())
    config["users"][0]["user"] = {"token": cluster.kubectl("create", "token", "stopper").strip()}
    path.write_text(yaml.safe_dump(config))
    return path


def test_a_project_moves_in_and_out_with_all_its_rows(cluster, tmp_path):
    (tmp_path / "compose.yaml").write_text(PROJECT)
    engine = f"unix://{cluster.lab.run_folder / 'n1' / 'docker.sock'}"

    def kybern(line, variables="", **options):
        return shell(cluster, f"cd {tmp_path} && DOCKER_HOST={engine} {variables} kybern compose {line}", **options)

    def compose(line, *, fails=False):
        variables = os.environ | {"DOCKER_HOST": engine}
        done = subprocess.run(
            ["sh", "-c", f"docker-compose {line}"], cwd=tmp_path, env=variables, capture_output=True, check=False
        )
        assert bool(done.returncode) == fails, done.stderr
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

        limited = kubeconfig_without_pods(cluster, tmp_path / "kubeconfig")
        refusal = kybern("move-out --set-aside", f"KUBECONFIG={limited}", check=False).stderr
        assert "nothing was changed" in refusal
        assert "forbidden" in refusal
        kybern("exec -T db true")

        (killer := tmp_path / "bin/docker").parent.mkdir()
        killer.write_text(KILLER.replace("DOCKER", str(shutil.which("docker"))))
        killer.chmod(0o755)
        assert kybern("move-out --set-aside", f"PATH={killer.parent}:$PATH", check=False).returncode in (-9, 137)
        compose("up -d", fails=True)
        assert "removed Docker's volume diary_named-before-" in kybern("move-out --set-aside").stdout
        rows = f"db:{PLACES.split(maxsplit=1)[0]}/rows"
        kybern(f"cp {rows} fetched")
        assert (tmp_path / "fetched").read_text() == "docker\nkybern\n"
        assert "nothing was copied" in kybern(f"cp fetched {rows}", check=False).stderr
        compose("up -d")
        read = f"exec -T db sh -c 'for d in {PLACES}; do cat $d/rows; stat -c %u:%g:%a $d; stat -c %u $d/rows; done'"
        assert compose(read) == "docker\nkybern\n70:71:700\n70\n" * 3
        aside = sorted(path.read_text() for path in tmp_path.glob("folder.before-*/rows"))
        assert aside == ["docker\n", "docker\nkybern\n"]
    finally:
        compose("down --volumes")
        kybern("down --volumes --all-data")
        cluster.kubectl("delete", "serviceaccount,clusterrole,clusterrolebinding", "stopper", "--ignore-not-found")
