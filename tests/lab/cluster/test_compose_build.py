"""A Compose service that is built here and found by a name with an underscore, and one that brings its data."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.lab.cluster.clusters import Cluster
from tests.lab.cluster.commands import kybern
from tests.lab.engine import engine

FILE = """
services:
  web_site: {build: ., command: httpd -f -p 8080 -h /www, init: true, stop_grace_period: 1s}
  client: {image: "kybern/busybox:1", command: sleep 1000, stop_grace_period: 1s, volumes: ["./data:/a", "db:/b"]}
volumes: {db: }
"""


@pytest.mark.timeout(600)
def test_a_changed_build_rolls_out_and_an_unchanged_one_does_not(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "compose.yaml").write_text(FILE)
    (tmp_path / "Dockerfile").write_text("FROM busybox\nCOPY index.html /www/\n")
    ask = (
        "exec",
        "--namespace=built",
        "client-0",
        "--",
        "timeout",
        "5",
        "wget",
        "-qO-",
        "http://web_site:8080/",
    )

    def apply(page: str, *options: str) -> list[str]:
        (tmp_path / "index.html").write_text("unused" if options else page)
        output = kybern(
            cluster, "compose", "-p", "built", "-f", str(tmp_path), "up", "-d", *options, docker=docker.endpoint
        )
        cluster.until(lambda: cluster.try_kubectl(*ask).stdout == page, f"it answers {page}")
        return output

    with engine() as docker:
        docker.load_busybox()
        monkeypatch.setenv("DOCKER_HOST", docker.endpoint)
        # BuildKit would ask the registry for busybox.
        monkeypatch.setenv("DOCKER_BUILDKIT", "0")
        fill = "touch /a/row /b/row; chown -R 70:71 /a /b; chmod -R 750 /a /b"
        mounts = (f"--volume={tmp_path}/data:/a", "--volume=built_db:/b")
        subprocess.run(["docker", "run", "--rm", "--network=none", *mounts, "busybox", "sh", "-c", fill], check=True)
        try:
            assert "web-site created" in apply("one")
            assert "web-site changed" not in apply("one")
            assert [line for line in apply("second") if line.endswith(" changed")] == ["web-site changed"]
            apply("one", "--rollback", "--wait")
            owners = cluster.try_kubectl(*ask[:4], "stat", "-c", "%u:%g:%a", "/a", "/a/row", "/b", "/b/row")
            assert owners.stdout.split() == ["70:71:750"] * 4
        finally:
            kybern(cluster, "compose", "-p", "built", "down", "--volumes", "--all-data")
    cluster.until(lambda: cluster.try_kubectl("get", "namespace", "built").returncode, "nothing is left")
    # The first build is kept under its digest.
    for line in kybern(cluster, "image", "list"):
        if line.startswith("localhost/built/"):
            kybern(cluster, "image", "remove", line.split()[0])
