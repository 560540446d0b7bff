"""A node on Debian 13's kernel and systemd: pods, their limits after a reload, ufw, and the order at a shutdown."""

import os

import pytest

from lab import system
from tests.vm import kernels
from tests.vm.machine import Machine
from tests.vm.stock.steps import SHORT, run_steps

_NEEDS = ("namespaces", "busybox", "curl", "depmod", "faketime", "ip", "sshd", *system.PACKAGES["vm"])


@pytest.fixture
def machine():
    machine = Machine(f"test-{os.getpid()}", kernels.DEBIAN_13)
    try:
        yield machine
        # pytest shows this only after a failure.
        print(machine.last_messages())
    finally:
        machine.remove()


@pytest.mark.needs(*_NEEDS)
@pytest.mark.timeout(3600)
def test_a_node_works_on_stock_debian_13(machine):
    run_steps(machine, SHORT)
