"""One whole cluster for all tests here: three masters, two nodes, in a lab of its own name.

With KYBERN_TEST_STORE=etcd the masters run on Debian's etcd, and all of it must hold as well, except for the test of
`kybern store join`: leave that out with `-k "not disk_is_lost"`.
"""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest

from lab.cluster import state
from lab.host.names import Names
from lab.kubectl import ensure_kubectl
from tests.lab.cluster.clusters import Cluster, chosen_store
from tests.lab.labs import LabCommand


@pytest.fixture(scope="session")
def running() -> Iterator[Cluster]:
    """The cluster, brought up once."""
    program = ensure_kubectl()
    command = LabCommand(f"c{os.getpid()}")
    try:
        command("up", "--masters", "3", "--nodes", "2", "--store", chosen_store(), timeout=300)
        yield Cluster(command, state.open_lab(Names(command.name)), program)
    finally:
        command("down")


@pytest.fixture
def cluster(running: Cluster) -> Cluster:
    """The cluster, with everything running and nobody cut off, whatever the test before has done."""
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


@pytest.fixture
def never_evicted(hello: Cluster) -> None:
    """For tests that kill an agent: on a busy machine it is away for longer than its node's grace period."""
    patient = '{"spec": {"template": {"spec": {"tolerations": [{"operator": "Exists", "effect": "NoExecute"}]}}}}'
    hello.kubectl("patch", "deployment/hello", "--patch", patient)
    hello.kubectl("rollout", "status", "deployment/hello", "--timeout=120s")
    hello.until(lambda: len(hello.pods("app=hello")) == 4, "the old pods are gone")
    assert set(hello.placed("app=hello")) == {"n1", "n2"}
    # A killed agent leaves the routes as they are.
    hello.until_routed()
