"""Writes that a cluster has acknowledged, and a check that it keeps them."""

from __future__ import annotations

import itertools

import pytest

from tests.lab.cluster.clusters import Cluster

_numbers = itertools.count()
_NAMES = "{.items[*].metadata.name}"


def write(cluster: Cluster) -> bool:
    """Whether the cluster takes a write now."""
    name = f"write-{next(_numbers)}"
    done = cluster.try_kubectl("create", "configmap", name, "--from-literal=a=1", "--request-timeout=5s")
    return done.returncode == 0


def names(cluster: Cluster) -> set[str]:
    """What the first answer lists. One master may take writes again while another is still reconnecting."""
    return set(
        cluster.after_failover("get", "configmaps", "--selector=kept=yes", f"--output=jsonpath={_NAMES}").split()
    )


@pytest.fixture
def kept(cluster: Cluster) -> set[str]:
    """Names of objects that must not be lost."""
    kept_names = {f"kept-{next(_numbers)}" for _ in range(5)}
    for name in kept_names:
        cluster.kubectl("create", "configmap", name, "--from-literal=a=1")
        cluster.kubectl("label", "configmap", name, "kept=yes")
    listed = names(cluster)
    assert kept_names <= listed
    return listed
