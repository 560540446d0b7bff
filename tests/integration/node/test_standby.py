"""Sockets pass from an agent to its stand-in and on to the next agent. All of them are real processes."""

from __future__ import annotations

import asyncio
import os
import secrets
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import dnslib
import pytest

from kybern.tasks import stop
from node.network.linux.fd_store import FdStore
from node.standby import handover
from tests.ports import free_port
from tests.waiting import eventually, eventually_async

DNS_PORT = 10053


class Machine:
    """A data directory, a loopback address of its own, and a relay there to `target`."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder, self.stack, self.port = folder, stack, free_port()
        self.address = f"127.77.{secrets.randbelow(256)}.{1 + secrets.randbelow(254)}"
        self.target = stack.enter_context(socket.create_server((self.address, 0)))
        self.target.settimeout(60)

    def start_agent(self, service: str) -> subprocess.Popen[str]:
        """Returns once the agent serves, and has created a Service after its first records."""
        words = map(str, (self.folder, self.address, self.port, self.target.getsockname()[1]))
        command = [sys.executable, "-m", "tests.integration.node.standby_agent", *words]
        agent = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.stack.enter_context(agent)
        self.stack.callback(agent.kill)
        assert agent.stdout is not None
        print(service, file=agent.stdin, flush=True)
        assert agent.stdout.readline() == "created\n"
        return agent

    def resolve(self, name: str, *, tcp: bool = False) -> list[str]:
        answer = dnslib.DNSRecord.question(name).send(self.address, DNS_PORT, tcp=tcp, timeout=60)
        return [str(record.rdata) for record in dnslib.DNSRecord.parse(answer).rr]

    def connect(self) -> tuple[socket.socket, socket.socket]:
        client = self.stack.enter_context(socket.create_connection((self.address, self.port), timeout=60))
        server = self.stack.enter_context(self.target.accept()[0])
        server.settimeout(60)
        return client, server


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    with ExitStack() as stack:
        stack.callback(lambda: asyncio.run(handover.dismiss(tmp_path)))
        yield Machine(tmp_path, stack)


async def ask_during_a_start_that_fails(machine: Machine) -> None:
    """The stand-in goes on while an agent waits for its lists, and when that agent ends."""

    async def never_listed() -> None:
        answers.append(await asyncio.to_thread(machine.resolve, "old.default.svc.cluster.local"))
        taking.cancel()
        await asyncio.Event().wait()

    answers: list[list[str]] = []
    taking = asyncio.create_task(handover.Handover(machine.folder, FdStore()).take(never_listed))
    await asyncio.wait([taking])
    assert answers == [["10.96.0.21"]]


def test_names_and_connections_outlast_a_kill_and_a_stop(machine: Machine) -> None:
    first = machine.start_agent("old 10.96.0.21")
    client, server = machine.connect()
    # More than the sockets hold, so some of it is on its way through the relay at each change.
    sent = os.urandom(24 << 20)
    with ThreadPoolExecutor(1) as pool, server.makefile("rb") as stream:
        sending = pool.submit(client.sendall, sent)
        received = stream.read(1 << 20)

        first.kill()
        first.wait()
        assert machine.resolve("old.default.svc.cluster.local") == ["10.96.0.21"]
        assert machine.resolve("git.example.org", tcp=True) == ["192.0.2.7"]
        received += stream.read(1 << 20)
        later_client, later_server = machine.connect()
        asyncio.run(ask_during_a_start_that_fails(machine))

        second = machine.start_agent("new 10.96.0.22")
        received += stream.read(1 << 20)
        second.communicate(timeout=60)
        assert machine.resolve("new.default.svc.cluster.local") == ["10.96.0.22"]
        assert machine.resolve("old.default.svc.cluster.local") == []
        received += stream.read(len(sent) - len(received))
        sending.result()
    assert received == sent
    later_server.sendall(b"bye")
    later_server.close()
    assert (later_client.recv(9), later_client.recv(9)) == (b"bye", b"")

    (machine.folder / handover.SOCKET).unlink()
    eventually(lambda: not handover.processes(machine.folder), "the stand-in ends")
    with pytest.raises(ConnectionRefusedError):
        machine.connect()


@pytest.mark.parametrize("fault", ["stopped", "without its socket"])
async def test_a_keeper_that_could_not_stand_in_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    monkeypatch.setattr(handover, "CHECK_INTERVAL", 0.1, raising=False)
    store = FdStore()
    agent = handover.Handover(tmp_path, store)
    keeping = asyncio.create_task(agent.keep())
    try:
        await eventually_async(lambda: bool(handover.processes(tmp_path)), "a keeper waits")
        (first,) = handover.processes(tmp_path)
        if fault == "stopped":
            os.kill(first, signal.SIGSTOP)
        else:
            (tmp_path / handover.SOCKET).unlink()
        await eventually_async(lambda: handover.processes(tmp_path) not in ([], [first]), "another keeper waits")
        assert (tmp_path / handover.SOCKET).is_socket()
    finally:
        await stop(keeping)
        await handover.dismiss(tmp_path)
        agent._keeper.wait()
        if agent._lifeline is not None:
            agent._lifeline.close()
        store.close()
