"""A Compose service that is built here, pushed into the cluster, and found by a name with an underscore."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.lab.cluster.clusters import Cluster
from tests.lab.cluster.test_compose import kybern
from tests.lab.engine import engine

FILE = """
services:
  web_site: {build: ., command: httpd -f -p 8080 -h /www, init: true, stop_grace_period: 1s}
  client: {image: "kybern/busybox:1", command: sleep 1000, stop_grace_period: 1s}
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
        "deployment/client",
        "--",
        "timeout",
        "5",
        "wget",
        "-qO-",
        "http://web_site:8080/",
    )

    def apply(page: str) -> list[str]:
        (tmp_path / "index.html").write_text(page)
        output = kybern(cluster, "apply", "--project-name", "built", "--compose", str(tmp_path))
        cluster.until(lambda: cluster.try_kubectl(*ask).stdout == page, f"it answers {page}")
        return output

    with engine() as docker:
        docker.load_busybox()
        monkeypatch.setenv("DOCKER_HOST", docker.endpoint)
        # BuildKit would ask the registry for busybox.
        monkeypatch.setenv("DOCKER_BUILDKIT", "0")
        try:
            assert "deployment/web-site created" in apply("one")
            assert "deployment/web-site unchanged" in apply("one")
            assert {"deployment/web-site changed", "deployment/client unchanged"} <= set(apply("second"))
        finally:
            kybern(cluster, "delete", "--project-name", "built")
    kybern(cluster, "image", "remove", "localhost/built/web-site")
    cluster.until(lambda: cluster.try_kubectl("get", "namespace", "built").returncode, "nothing is left")
