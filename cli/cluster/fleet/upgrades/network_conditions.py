"""Legacy (0.6.0): the conditions of the upgrade notes about what the nodes' network closes after that release. Pure."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

from cli.cluster.fleet.upgrades.upgrade_conditions import ApiPath, Lister
from kybern.api.records.ingress.ingress_annotations import NGINX
from kybern.api.records.nodes import node_network
from kybern.api.types.acme import OPT_OUT
from kybern.api.types.ingresses import OWN_CONTROLLER, RATE_LIMITS
from kybern.api.types.network import SOURCE_RANGES
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from kybern.formatting import argument

_ALL_ADDRESSES = ("0.0.0.0", "*", "[::]")


def _name(item: Any) -> str:
    return "/".join(argument(item["metadata"][key]) for key in ("namespace", "name") if key in item["metadata"])


def _annotations(item: Any) -> Any:
    return item["metadata"].get("annotations") or {}


def _hosts(ingress: Any) -> set[str]:
    return {rule.get("host") or "" for rule in ingress["spec"].get("rules") or ()}


def _undecided(listed: Lister) -> list[Any]:
    """Return the Ingresses whose annotations say nothing about a redirect."""
    keys = {f"{NGINX}ssl-redirect", f"{NGINX}force-ssl-redirect"}
    return [ingress for ingress in listed(ApiPath.INGRESSES) if keys.isdisjoint(_annotations(ingress))]


def _with_certificate(listed: Lister) -> Iterator[Any]:
    """Yield those of them with `tls`, and those on a host for which another Ingress has it."""
    secured = {
        host
        for ingress in listed(ApiPath.INGRESSES)
        for tls in ingress["spec"].get("tls") or ()
        for host in tls.get("hosts") or _hosts(ingress)
    }
    for ingress in _undecided(listed):
        names = {name for host in _hosts(ingress) for name in (host, f"*.{host.partition('.')[2]}")}
        if ingress["spec"].get("tls") or not secured.isdisjoint(names):
            yield ingress


def _with_ignored_limits(listed: Lister) -> Iterator[Any]:
    own = (each for each in listed(ApiPath.INGRESS_CLASSES) if each["spec"].get("controller") == OWN_CONTROLLER)
    if any(RATE_LIMITS not in _annotations(each) for each in own):
        keys = {NGINX + name for name in ("limit-rps", "limit-rpm", "limit-connections")}
        yield from (ingress for ingress in listed(ApiPath.INGRESSES) if not keys.isdisjoint(_annotations(ingress)))


def _with_second_way(listed: Lister) -> Iterator[Any]:
    for service in listed(ApiPath.SERVICES):
        spec = service["spec"]
        has_ranges = spec.get("loadBalancerSourceRanges") or _annotations(service).get(SOURCE_RANGES)
        if has_ranges and (spec.get("externalIPs") or any(port.get("nodePort") for port in spec.get("ports") or ())):
            yield service


def _sandboxes(listed: Lister) -> list[str]:
    policies = (each for each in listed(ApiPath.NETWORK_POLICIES) if each["metadata"]["name"].startswith("internal-"))
    return [
        _name(policy).replace("/internal-", "/", 1)
        for policy in policies
        if LABEL_COMPOSE_PROJECT in (policy["metadata"].get("labels") or {})
    ]


def _addresses(node: Any) -> set[str]:
    return {entry["address"] for entry in node.get("status", {}).get("addresses") or ()}


def _private_wireguard_nodes(listed: Lister) -> list[str]:
    """Return the nodes that have WireGuard, a private address and no NAT, if there are several."""

    def is_one(node: Any) -> bool:
        network = json.loads(_annotations(node).get(node_network.ANNOTATION) or "{}")
        internal = (each for each in node.get("status", {}).get("addresses") or () if each["type"] == "InternalIP")
        is_public = any(node_network.is_public(each["address"]) for each in internal)
        return bool(network.get("wireguard")) and not network.get("nat") and not is_public

    names = [_name(node) for node in listed(ApiPath.NODES) if is_one(node)]
    return names if len(names) > 1 else []


OF_OBJECTS: dict[str, Callable[[Lister], list[str]]] = {
    "plain-http-with-tls": lambda listed: list(map(_name, _with_certificate(listed))),
    "plain-http-with-acme": lambda listed: [
        _name(ingress)
        for ingress in _undecided(listed)
        if _hosts(ingress) - {""} and not ingress["spec"].get("tls") and _annotations(ingress).get(OPT_OUT) != "false"
    ],
    "ignored-rate-limits": lambda listed: list(map(_name, _with_ignored_limits(listed))),
    "ranges-with-second-way": lambda listed: list(map(_name, _with_second_way(listed))),
    "compose-sandboxes": _sandboxes,
    "private-wireguard-nodes": _private_wireguard_nodes,
}


def _published(listed: Lister, machine: str, holds: Collection[str]) -> Iterator[tuple[str, str, set[str] | None]]:
    """Yield the ports of a machine, such as `tcp/80`, each with its owner and its addresses, or None for all."""
    on_all = {each.removeprefix("serves/"): "a host port" for each in holds if each.startswith("serves/")}
    for service in listed(ApiPath.SERVICES):
        entries = service.get("status", {}).get("loadBalancer", {}).get("ingress") or ()
        addresses = {*(entry["ip"] for entry in entries if "ip" in entry), *(service["spec"].get("externalIPs") or ())}
        for port in service["spec"].get("ports") or ():
            protocol = port.get("protocol", "TCP").lower()
            if f"{protocol}/{port.get('nodePort')}" in on_all:
                on_all[f"{protocol}/{port['nodePort']}"] = _name(service)
            if addresses and any(node["metadata"]["name"] == machine for node in listed(ApiPath.NODES)):
                yield f"{protocol}/{port['port']}", _name(service), addresses
    yield from ((port, owner, None) for port, owner in sorted(on_all.items()))


def of_ports(listed: Lister, machines: Mapping[str, Collection[str]]) -> dict[str, list[str]]:
    """Return the published ports that a host's rule or program will get, from what upgrade_conditions.sh prints.

    Raises:
        LookupError: when the Services or the Nodes could not be read.
    """
    met: dict[str, list[str]] = {"port-in-a-rule": [], "port-of-a-program": []}
    for machine, holds in machines.items():
        own = {a for node in listed(ApiPath.NODES) if node["metadata"]["name"] == machine for a in _addresses(node)}
        ranges = [each.removeprefix("restricts/").split("-") for each in holds if each.startswith("restricts/")]
        for port, owner, addresses in _published(listed, machine, holds):
            protocol, _, number = port.partition("/")
            text = f"{number}/{protocol} of {owner} on {machine}"
            if any(int(ends[0]) <= int(number) <= int(ends[-1]) for ends in ranges):
                met["port-in-a-rule"].append(text)
            here = own if addresses is None else own & addresses
            if here and any(f"listens/{port}/{address}" in holds for address in (*here, *_ALL_ADDRESSES)):
                met["port-of-a-program"].append(text)
    return met
