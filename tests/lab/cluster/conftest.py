"""A whole cluster that the tests here share: three masters and two nodes, in a lab of its own name.

Its timings are patient, so that a busy machine loses no node and no leader. Tests that are marked `failover` wait for
such a loss. They run last, and share a second cluster, which has the default timings.

With KYBERN_TEST_STORE=etcd the masters run on Debian's etcd, and all of it must hold as well, except for the test of
`kybern store join`: leave that out with `-k "not disk_is_lost"`. With KYBERN_TEST_CLUSTER_RUNTIME=containerd the
nodes have no Docker.
"""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest

from lab.cluster import state
from lab.host.names import Names
from lab.kubectl import ensure_kubectl
from tests.lab.cluster.clusters import Cluster, chosen_store
from tests.lab.labs import PATIENT, LabCommand


def _tests_failover(item: pytest.Item) -> bool:
    return item.get_closest_marker("failover") is not None


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items.sort(key=_tests_failover)


class SharedCluster:
    """The one cluster that is up at a time."""

    def __init__(self) -> None:
        self._command: LabCommand | None = None
        self._cluster: Cluster | None = None

    def get(self, *, failover: bool) -> Cluster:
        command = LabCommand(f"{'f' if failover else 'c'}{os.getpid()}")
        if self._cluster is None or command != self._command:
            self.close()
            self._command = command
            timings = () if failover else PATIENT
            runtime = os.environ.get("KYBERN_TEST_CLUSTER_RUNTIME") or state.DOCKER
            choices = ("--store", chosen_store(), "--runtime", runtime, *timings)
            command("up", "--masters", "3", "--nodes", "2", *choices, timeout=300)
            self._cluster = Cluster(command, state.open_lab(Names(command.name)), ensure_kubectl())
        return self._cluster

    def close(self) -> None:
        if self._command is not None:
            self._command("down")
        self._command = self._cluster = None


@pytest.fixture(scope="session")
def shared_cluster() -> Iterator[SharedCluster]:
    shared = SharedCluster()
    yield shared
    shared.close()


@pytest.fixture
def cluster(shared_cluster: SharedCluster, request: pytest.FixtureRequest) -> Cluster:
    """The cluster, with everything running and nobody cut off, whatever the test before has done."""
    running = shared_cluster.get(failover=_tests_failover(request.node))
    running.repair()
    return running


@pytest.fixture
def hello(cluster: Cluster) -> Iterator[Cluster]:
    """The cluster with examples/hello.yaml rolled out."""
    cluster.kubectl("apply", "-f", "examples/hello.yaml")
    cluster.kubectl("rollout", "status", "deployment/hello", "--timeout=120s")
    yield cluster
    cluster.kubectl("delete", "-f", "examples/hello.yaml", "--ignore-not-found", "--wait=false")
    cluster.until(lambda: not cluster.pods("app=hello"), "hello's pods are gone")
