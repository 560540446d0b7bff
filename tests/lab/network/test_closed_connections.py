"""The connections that a container leaves behind do not keep its successor from listening."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest

from node.network.interface import FakePodNetwork
from node.network.local_pods import LocalPods
from node.network.pods.policy_gate import GuardedPodNetwork

pytestmark = pytest.mark.lab

# The server closes a connection whose client reads nothing. For each line of input, a new server then tries the port.
PROGRAM = """
import socket, subprocess, sys
subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
with socket.socket() as server:
    server.bind(("", 8000))
    server.listen()
    client = socket.create_connection(("127.0.0.1", 8000))
    with server.accept()[0] as connection:
        connection.setblocking(False)
        connection.send(bytes(10_000_000))
for _ in sys.stdin:
    with socket.socket() as server:
        try:
            server.bind(("", 8000))
            print("free", flush=True)
        except OSError:
            print("taken", flush=True)
"""


def test_a_connection_with_unsent_data_does_not_hold_the_port() -> None:
    command = ["unshare", "--net", sys.executable, "-c", PROGRAM]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as sandbox:

        def port() -> str:
            assert sandbox.stdin and sandbox.stdout
            print(file=sandbox.stdin, flush=True)
            return str(sandbox.stdout.readline()).strip()

        assert port() == "taken"
        network = GuardedPodNetwork(FakePodNetwork(), LocalPods(), [])
        asyncio.run(network.forget_connections(Path(f"/proc/{sandbox.pid}/ns/net")))
        assert port() == "free"
