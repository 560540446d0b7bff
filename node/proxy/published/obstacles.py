"""Says what keeps visitors from published ports of this node. Reads the host's firewall and /proc."""

from __future__ import annotations

import logging
from collections.abc import Collection
from ipaddress import IPv4Address

from kybern.command import CommandError
from kybern.connections import MAX_PUBLISHED_PORTS
from kybern.host import firewalls
from kybern.pb.v1 import node_agent_pb2 as pb
from node.network.ipam import Address
from node.network.linux.host_firewall import HostRules, read_rules
from node.proxy.model import PROTOCOLS
from node.proxy.published import programs

log = logging.getLogger(__name__)


def examine(
    request: pb.PublishedRequest,
    own: Collection[Address],
    held: Collection[Address],
    inherited: Collection[tuple[str, int]] = (),
) -> pb.PublishedResponse:
    """Answer for IPv4, in the calling thread's network namespace. Blocks.

    Args:
        request: the ports.
        own: the host's addresses.
        held: the load balancers' addresses that it answers for.
        inherited: the ports that bypass the firewall.
    """
    try:
        rules = read_rules(4)
    except CommandError as error:
        log.debug("the firewall's rules cannot be read: %s", error)
        rules = HostRules(4)
    ports = [port for port in request.ports[:MAX_PUBLISHED_PORTS] if port.protocol in PROTOCOLS]
    in_use = programs.in_use({(port.protocol, port.port) for port in ports}, own)
    response, firewall = pb.PublishedResponse(), firewalls.active()
    for port in ports:
        here = [a for a in (*own, *held) if isinstance(a, IPv4Address) and str(a) in (port.addresses or [str(a)])]
        if not here:
            continue
        state = response.states.add(protocol=port.protocol, port=port.port)
        state.in_use = any((address, port.protocol, port.port) in in_use for address in here)
        verdict = rules.judge(port.protocol, port.port)
        if verdict.plain_command and (port.protocol, port.port) not in inherited:
            state.has_rule = verdict.has_rule
            # ufw knows no SCTP.
            if firewall == firewalls.FIREWALLD or (firewall and port.protocol != "sctp"):
                state.opening_command = firewalls.allow_command(firewall, ports=[port.port], protocol=port.protocol)
            else:
                state.opening_command = verdict.plain_command
    return response
