"""Debian's etcdctl against the cluster's store, with what `kybern-lab env` says."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path

import pytest

from lab.environment import environment
from tests.lab.cluster.clusters import Cluster

pytestmark = pytest.mark.lab


def test_keys_of_pods_are_listed(hello: Cluster) -> None:
    keys = hello.etcdctl("get", "--prefix", "--keys-only", "/registry/pods").split()
    assert {k.rpartition("/")[2] for k in keys} >= {p["metadata"]["name"] for p in hello.pods("app=hello")}


def test_every_member_tells_its_status(cluster: Cluster) -> None:
    def agree() -> bool:
        statuses = json.loads(cluster.etcdctl("endpoint", "status", "--write-out=json"))
        assert len(statuses) == 3
        leaders = {one["Status"]["leader"] for one in statuses}
        members = {one["Status"]["header"]["member_id"] for one in statuses}
        assert len(members) == 3
        assert len(leaders) == 1
        assert leaders < members
        return True

    # They are asked one after the other, and a busy machine can cause an election at any time.
    cluster.until(agree, "all members name the same leader")


def test_a_watch_sees_what_kubectl_writes(cluster: Cluster, tmp_path: Path) -> None:
    given = {**os.environ, **environment(cluster.lab)}
    command = ["etcdctl", "watch", "--prefix", "/registry/configmaps/default/watched"]
    output = tmp_path / "output"

    def seen() -> bool:
        # Until the watch is there: a write before it is not seen.
        cluster.kubectl("create", "configmap", "watched", "--from-literal=a=1")
        cluster.kubectl("delete", "configmap", "watched")
        return "PUT" in output.read_text().split()

    with output.open("wb") as file, subprocess.Popen(command, env=given, stdout=file) as watch:
        try:
            cluster.until(seen, "the watch sees a write")
        finally:
            watch.kill()
