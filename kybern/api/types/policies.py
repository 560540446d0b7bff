"""Views of NetworkPolicies."""

from __future__ import annotations

from typing import Any

import msgspec

from kybern.api.types.base import Object, View


class IPBlock(View):
    """A range of addresses without some ranges in it."""

    cidr: str
    excluded: tuple[str, ...] = msgspec.field(default=(), name="except")


class PolicyPort(View):
    """A port by number or name, or the ports from `port` to `end_port`; without a port all of the protocol."""

    protocol: str = "TCP"
    port: int | str | None = None
    end_port: int | None = None


class PolicyPeer(View):
    """The other side: pods by selectors, or a range of addresses."""

    pod_selector: dict[str, Any] | None = None
    namespace_selector: dict[str, Any] | None = None
    ip_block: IPBlock | None = msgspec.field(default=None, name="ipBlock")


class IngressRule(View):
    """Allowed sources and ports; an empty list allows all."""

    ports: tuple[PolicyPort, ...] = ()
    peers: tuple[PolicyPeer, ...] = msgspec.field(default=(), name="from")


class EgressRule(View):
    """Allowed destinations and ports; an empty list allows all."""

    ports: tuple[PolicyPort, ...] = ()
    peers: tuple[PolicyPeer, ...] = msgspec.field(default=(), name="to")


class NetworkPolicySpec(View):
    """The pods that are isolated, in which directions, and what is allowed all the same."""

    pod_selector: dict[str, Any] = {}
    policy_types: tuple[str, ...] = ()
    ingress: tuple[IngressRule, ...] = ()
    egress: tuple[EgressRule, ...] = ()


class NetworkPolicy(Object):
    """Isolates pods of its namespace."""

    spec: NetworkPolicySpec = msgspec.field(default_factory=NetworkPolicySpec)
