"""Ports that tests and benchmarks are given."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from bench import raft
from bench.store.cluster import Cluster
from tests import ports

# Tries the port that it is told to before all others.
_ANOTHER = """
import sys
from tests import ports

def shuffle(self, firsts):
    firsts.sort(key=lambda first: int(sys.argv[1]) not in range(first, first + ports._BLOCK))

ports.random.SystemRandom.shuffle = shuffle
print(*ports.free_ports(ports._BLOCK))
"""


def test_another_process_is_given_another_port() -> None:
    mine = ports.free_port()
    done = subprocess.run([sys.executable, "-c", _ANOTHER, str(mine)], capture_output=True, text=True, check=True)
    theirs = done.stdout.split()
    assert theirs
    assert str(mine) not in theirs


def test_many_ports_keep_few_descriptors_open() -> None:
    """Clients that use `select` fail once a process has 1,024 descriptors."""
    descriptors = Path("/proc/self/fd")
    before = len(list(descriptors.iterdir()))
    assert len(set(ports.free_ports(200))) == 200
    assert len(list(descriptors.iterdir())) - before < 20


def test_benchmark_ports_are_outside_the_ephemeral_port_range(tmp_path: Path) -> None:
    cluster = Cluster("ours", tmp_path, {})
    addresses = [*cluster.clients.values(), *cluster.peers.values(), *cluster.metrics.values()]
    addresses += [config.peer_address for config in raft.configurations(tmp_path)]
    port_numbers = {int(address.rpartition(":")[2]) for address in addresses}
    assert len(port_numbers) == len(addresses)
    assert port_numbers.isdisjoint(ports.handed_out())


def test_ephemeral_port_range_leaving_no_ports_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ports, "_claimed", [])
    monkeypatch.setattr(Path, "read_text", lambda _: "1024\t65535\n")
    with pytest.raises(OSError, match="ip_local_port_range"):
        ports.free_port()
