"""A cluster of one master and one node, once with Docker and once with containerd."""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest

from lab.cluster import state
from lab.host.names import Names
from lab.kubectl import ensure_kubectl
from tests.lab.labs import PATIENT, LabCommand
from tests.lab.node.nodes import OneNode


@pytest.fixture(scope="package", params=[state.DOCKER, state.CONTAINERD])
def node(request: pytest.FixtureRequest) -> Iterator[OneNode]:
    command = LabCommand(f"n{os.getpid()}")
    try:
        command("up", "--masters", "1", "--nodes", "1", "--runtime", request.param, *PATIENT, timeout=300)
        one_node = OneNode(command, state.open_lab(Names(command.name)), ensure_kubectl())
        # Storage drivers put sockets into the kubelet's folder, so its path must be short.
        one_node.configure(
            static_pods=str(one_node.static_pods), max_pods=250, kubelet_dir=str(one_node.lab.run_folder / "kubelet")
        )
        yield one_node
    finally:
        command("down", timeout=600)
