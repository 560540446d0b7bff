"""Who can have a machine rebooted, and how often. The socket is the test's own, so nothing reboots."""

from __future__ import annotations

import asyncio
import fcntl
import os
import uuid

import pytest

from kybern.api.errors import StatusError
from kybern.clock import SystemClock
from kybern.rpc import pending_reboot
from kybern.rpc.agents import AgentAddress, AgentDialer
from kybern.rpc.machine import MachineService
from kybern.rpc.server import RpcServer
from master.controllers.reboots.machines import GrpcMachines, Machine, Masters
from node.agent.nodestatus import machine_info
from node.runtime.fake.runtime import FakeRuntime
from node.serving.service import NodeAgentServer
from tests.integration.rest.serving import make_config, tls
from tests.waiting import eventually_async

FIRST, SECOND = str(uuid.uuid4()), uuid.uuid4()


async def nobody() -> Masters:
    return Masters({})


async def test_a_node_agent_describes_its_machine(tmp_path) -> None:
    config = make_config(tmp_path)
    agent = NodeAgentServer(config.grpc_address, config.tls, FakeRuntime(SystemClock()))
    await agent.start()
    try:
        machine = Machine("n1", AgentAddress("", config.grpc_address))
        description = await GrpcMachines(nobody, AgentDialer(config.client_tls)).describe(machine)
    finally:
        await agent.stop(0)
    assert description.boot_id == machine_info.boot_id()


async def test_only_a_master_reboots_a_machine_and_only_the_boot_that_it_names(tmp_path_factory, monkeypatch) -> None:
    folder, root = tmp_path_factory.mktemp("pki"), tmp_path_factory.mktemp("r")
    config, orders = make_config(folder), []
    (root / "run").mkdir()
    (root / "proc/sys/kernel/random").mkdir(parents=True)
    (root / "proc/sys/kernel/random/boot_id").write_text(f"{FIRST}\n")

    def systemd(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        orders.append(1)
        writer.close()

    rpc, machine = RpcServer(config.grpc_address, config.tls, []), Machine("m1", AgentAddress("", config.grpc_address))
    MachineService(root, root / "opt").serve(rpc)
    master = GrpcMachines(nobody, AgentDialer(config.client_tls))
    await rpc.start()
    try:
        before = await master.describe(machine)
        assert (before.boot_id, before.can_reboot, before.reboot_required, before.upgrading) == (FIRST, 0, 0, 0)
        (lock := root / "run/kybern-cluster.lock").write_text("ada")
        with lock.open() as held:
            fcntl.flock(held, fcntl.LOCK_EX)
            assert (await master.describe(machine)).lock_holder == "ada"
        # A holder that was killed leaves the file behind.
        assert (await master.describe(machine)).lock_holder == before.lock_holder == ""
        (root / "run/reboot-required").touch()
        (root / "opt.previous/settings").mkdir(parents=True)
        async with await asyncio.start_unix_server(systemd, root / "run/kybern-reboot.sock"):
            after = await master.describe(machine)
            assert (after.can_reboot, after.reboot_required, after.upgrading) == (True, True, True)
            with pytest.raises(StatusError, match="only a master"):
                await GrpcMachines(nobody, AgentDialer(tls(folder, "node"))).reboot(machine, FIRST)
            with pytest.raises(StatusError, match="for another boot"):
                await master.reboot(machine, "earlier")
            assert orders == []
            await master.reboot(machine, FIRST)
            await eventually_async(lambda: orders == [1])
        monkeypatch.setenv("KYBERN_BOOT_ID", SECOND.hex)
        assert (await master.describe(machine)).boot_id == str(SECOND)
    finally:
        await rpc.stop(0)


async def test_a_new_kernel_calls_for_a_reboot_without_the_file_of_unattended_upgrades(tmp_path, monkeypatch) -> None:
    (tmp_path / "boot").mkdir()
    (tmp_path / "proc/sys/kernel/random").mkdir(parents=True)
    (tmp_path / "proc/sys/kernel/random/boot_id").write_text(f"{FIRST}\n")
    for release in (os.uname().release, "99.1"):
        (tmp_path / f"boot/vmlinuz-{release}").touch()
    config = make_config(tmp_path)
    rpc, machine = RpcServer(config.grpc_address, config.tls, []), Machine("m1", AgentAddress("", config.grpc_address))
    MachineService(tmp_path, tmp_path / "opt").serve(rpc)
    master = GrpcMachines(nobody, AgentDialer(config.client_tls))
    await rpc.start()
    try:
        assert not (await master.describe(machine)).reboot_required
        monkeypatch.setattr(pending_reboot, "INSTALL_TIMEOUT", 0.0)
        assert (await master.describe(machine)).reboot_required
    finally:
        await rpc.stop(0)
