"""Finds the default name and address of this machine in a cluster, and checks an address given by the user.

The commands that set a machine up, such as `kybern up`, `kybern join` and `kybern backup restore`, use the defaults
when the user gives no `--name` or `--address`.
"""

from __future__ import annotations

import json
import socket
from ipaddress import IPv4Address

from cli.cluster.host import discovery
from kybern import command
from kybern.errors import UserError


def default_address() -> str:
    """Return this host's address on the default route.

    Raises:
        UserError: when there is no address, or several candidates.
    """
    routes = json.loads(_ip("route", "show", "default") or "[]")
    for route in routes:
        if "prefsrc" in route:
            return str(route["prefsrc"])
    device = ["dev", routes[0]["dev"]] if routes and "dev" in routes[0] else []
    links = json.loads(_ip("address", "show", "scope", "global", *device) or "[]")
    addresses = [
        a["local"] for link in links for a in link.get("addr_info", []) if _is_host_link(link.get("ifname", ""))
    ]
    if not addresses or (len(addresses) > 1 and not device):
        raise UserError("cannot tell which address of this machine to use", "name it with --address")
    return str(addresses[0])


def _is_host_link(link: str) -> bool:
    """Return whether a link belongs to the machine itself rather than to containers."""
    return not link.startswith(("docker", "ky", "br-", "veth"))


def _ip(*arguments: str) -> str:
    try:
        # `ip route` exits with 2 while the kernel has no route at all.
        return command.run(["ip", "-4", "-json", *arguments], accept=(2,) if "route" in arguments else ()).stdout
    except command.CommandError as error:
        raise UserError(str(error), "apt-get install iproute2, or pass --address") from error


def check_api_address(address: str) -> None:
    """Check `--api-address`, if it is given.

    Raises:
        UserError: when it is not one of this machine's.
    """
    try:
        is_own = not address or (not IPv4Address(address).is_unspecified and discovery.is_local(address))
    except ValueError:
        is_own = False
    if not is_own:
        raise UserError(f"--api-address {address}: must be an IPv4 address of this machine")


def host_name() -> str:
    """Return this host's default name in a cluster: the first label of its host name, in lower case."""
    return socket.gethostname().partition(".")[0].lower()
