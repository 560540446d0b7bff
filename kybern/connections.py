"""What nodes find when they connect to the endpoints of a Service. Masters ask them, and explanations judge it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

# Seconds that an endpoint has to accept a connection. The kernel sends a lost SYN again after one.
CONNECT_TIMEOUT = 2.0
# Seconds that a node has for its answer.
NODE_TIMEOUT = CONNECT_TIMEOUT + 2.0
# A node tries at most this many endpoints of one Service.
MAX_ENDPOINTS = 64
# A node is asked about at most this many published ports of one object.
MAX_PUBLISHED_PORTS = 200
# Why a node has not answered.
NO_ANSWER = "does not answer"


@dataclass(frozen=True, slots=True)
class Attempt:
    """One node's connection to one endpoint."""

    node: str
    # The name of the Service's port, and the endpoint's address and port.
    port_name: str
    address: str
    port: int
    # Linux's number of the error; 0 if the endpoint has accepted the connection.
    error: int = 0
    # The NetworkPolicies that isolate the endpoint's pod, as NAMESPACE/NAME, if none of them admits the connection.
    policies: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Evidence:
    """The answers of all nodes that were asked."""

    attempts: tuple[Attempt, ...] = ()
    # By node that has answered: the names of the Service's ports that it sends requests to.
    ports: Mapping[str, frozenset[str]] = field(default_factory=dict)
    # By node that has not answered: `NO_ANSWER`.
    silent: Mapping[str, str] = field(default_factory=dict)
    # Whether policies can select the proxy. Under a CNI plugin they see only its node's address.
    proxy_is_pod: bool = True
    # By node whose proxy has not answered a request: Linux's number of the error.
    dead_proxies: Mapping[str, int] = field(default_factory=dict)

    @property
    def is_good(self) -> bool:
        """Whether every node has answered, and has got all of its connections."""
        return not self.silent and not self.dead_proxies and not any(attempt.error for attempt in self.attempts)


@dataclass(frozen=True, slots=True)
class PublishedPort:
    """A port that nodes serve to visitors. The protocol is in lower case; no addresses stand for all of a node's."""

    protocol: str
    port: int
    addresses: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class PortState:
    """What one node says about a published port that it serves. See `PublishedState` in node_agent.proto."""

    node: str
    protocol: str
    port: int
    in_use: bool = False
    opening_command: str = ""
    has_rule: bool = False


@dataclass(frozen=True, slots=True)
class PortStates:
    """What all nodes that have answered say."""

    states: tuple[PortState, ...] = ()
