"""The cluster's machines, and the calls of kybern.v1.Machine that reach them."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Container, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Protocol

import grpc
import grpc.aio

from kybern.api.types import Node
from kybern.config.addresses import split
from kybern.findings import Finding
from kybern.pb.v1 import machine_pb2 as pb
from kybern.pb.v1 import machine_pb2_grpc
from kybern.rpc.agents import AgentAddress, AgentDialer, agent_of
from kybern.rpc.errors import from_rpc

_CALL_TIMEOUT = 10.0


@dataclass(frozen=True, slots=True)
class Masters:
    """The masters and the store at one moment."""

    # The gRPC address of each master, whether it is up or not.
    addresses: Mapping[str, str]
    leader: str = ""
    # The version of each master that serves.
    serving: Mapping[str, str] = field(default_factory=dict)
    # The store's voting members, and the revision of each one that follows a leader and can write.
    voters: frozenset[str] = frozenset()
    revisions: Mapping[str, int] = field(default_factory=dict)
    # The critical findings about them.
    faults: tuple[Finding, ...] = ()


@dataclass(frozen=True, slots=True)
class Machine:
    """A master, a node, or both."""

    name: str
    # Where it is asked. Its master speaks for a machine, so that no node can have a master rebooted.
    address: AgentAddress
    is_master: bool = False
    node: str = ""


def machines_of(masters: Masters, nodes: Iterable[Node], apart: Container[str] = ()) -> dict[str, Machine]:
    """All machines by name, in the order of their reboots: the leader is last, so that the lead changes once. Pure.

    `apart` has the nodes that are known to be another machine than the master of their name.
    """
    unpaired = {node.name: node for node in sorted(nodes, key=lambda node: node.name)}
    by_name = {name for name in masters.addresses if name in unpaired and name not in apart}
    of_masters = {}
    for name in sorted(masters.addresses, key=lambda name: (name == masters.leader, name)):
        address = masters.addresses[name]
        alike = (n.name for n in unpaired.values() if n.internal_ip == split(address)[0])
        node = name if name in by_name else next((n for n in alike if n not in by_name), "")
        unpaired.pop(node, None)
        of_masters[name] = Machine(name, AgentAddress("", address), is_master=True, node=node)
    of_nodes = (_machine_of(node, masters) for node in unpaired.values())
    return {machine.name: machine for machine in of_nodes} | of_masters


def namesakes(masters: Masters, nodes: Iterable[Node]) -> list[Machine]:
    """The nodes that have a master's name and another address, each as the machine that it may be. Pure."""
    hosts = {name: split(address)[0] for name, address in masters.addresses.items()}
    return [_machine_of(node, masters) for node in nodes if hosts.get(node.name) not in (None, node.internal_ip)]


def _machine_of(node: Node, masters: Masters) -> Machine:
    name = f"node/{node.name}" if node.name in masters.addresses else node.name
    return Machine(name, agent_of(node), node=node.name)


class MachineAccess(Protocol):
    """What the controller needs besides the API."""

    async def masters(self) -> Masters:
        """Ask the masters and the store's members how they are."""
        ...

    async def describe(self, machine: Machine) -> pb.MachineDescription:
        """Ask a machine about itself.

        Raises:
            StatusError: when it does not answer.
        """
        ...

    async def reboot(self, machine: Machine, boot_id: str) -> str:
        """Have a machine end that boot; returns what its command has printed.

        Raises:
            StatusError: when it refuses or does not answer. It may reboot all the same.
        """
        ...


class GrpcMachines:
    """A `MachineAccess` that connects for each call."""

    def __init__(self, masters: Callable[[], Awaitable[Masters]], dialer: AgentDialer) -> None:
        self._masters = masters
        self._dialer = dialer

    async def masters(self) -> Masters:
        """See `MachineAccess`."""
        return await self._masters()

    async def describe(self, machine: Machine) -> pb.MachineDescription:
        """See `MachineAccess`."""
        async with self._stub(machine) as stub:
            return await stub.Describe(pb.DescribeMachineRequest(), timeout=_CALL_TIMEOUT)

    async def reboot(self, machine: Machine, boot_id: str) -> str:
        """See `MachineAccess`."""
        async with self._stub(machine) as stub:
            return (await stub.Reboot(pb.RebootRequest(boot_id=boot_id), timeout=_CALL_TIMEOUT)).output

    @contextlib.asynccontextmanager
    async def _stub(self, machine: Machine) -> AsyncIterator[machine_pb2_grpc.MachineAsyncStub]:
        connection = await self._dialer.connect(machine.address)
        try:
            yield machine_pb2_grpc.MachineStub(connection.channel)
        except grpc.aio.AioRpcError as error:
            raise from_rpc(error) from error
        finally:
            await connection.close()
