"""Makes requests wait while their Service's pods are being replaced. Pure; `holding.lua` does the waiting.

HAProxy queues requests only for servers that are up. So a backend has a further server as a switch, which has no
weight and gets no requests. While that server is up, a script keeps the backend's requests from choosing a server.

A reload leaves held requests in the old worker, whose servers have the addresses of the old pods. HAProxy 3 cannot
change these any more: it does that in a task that ends at the reload, and it reports no error. So a backend has one
more server, without an address, which makes HAProxy connect to each request's own destination. It is disabled until
the old worker is told the new pod's address, and from then on the script gives every request that destination.
"""

from __future__ import annotations

from importlib import resources

from node.proxy.model import Target

SCRIPT = "holding.lua"
# Seconds that one request waits.
HOLD_TIMEOUT = 30
# Each held request takes a buffer of 40 KiB. A namespace gets its minimum even if others have filled the node's limit.
MAX_HELD = 4000
MAX_HELD_PER_NAMESPACE = 1000
MIN_HELD_PER_NAMESPACE = 100
_SWITCH = "hold"
_RELEASED = "released"
_ADDRESS_VARIABLE = "txn.released_address"
_PORT_VARIABLE = "txn.released_port"


def script() -> str:
    """The script, after its settings."""
    settings = {
        "SWITCH": repr(_SWITCH),
        "RELEASED": repr(_RELEASED),
        "ADDRESS_VARIABLE": repr(_ADDRESS_VARIABLE),
        "PORT_VARIABLE": repr(_PORT_VARIABLE),
        "HOLD_TIMEOUT": HOLD_TIMEOUT,
        "MAX_HELD": MAX_HELD,
        "MAX_HELD_PER_NAMESPACE": MAX_HELD_PER_NAMESPACE,
        "MIN_HELD_PER_NAMESPACE": MIN_HELD_PER_NAMESPACE,
    }
    text = resources.files(__package__).joinpath(SCRIPT).read_text(encoding="utf-8")
    return "".join(f"local {name} = {value}\n" for name, value in settings.items()) + text


def lines(namespace: str, ip_version: int, server_options: str, *, holds: bool) -> list[str]:
    """The last lines of a backend, so that a request which its other rules refuse takes no place."""
    is_released = f"if {{ var({_ADDRESS_VARIABLE}) -m found }}"
    any_address = "0.0.0.0" if ip_version == 4 else "[::]"
    return [
        f"server {_SWITCH} 192.0.2.0:2 weight 0{'' if holds else ' disabled'}",
        f"server {_RELEASED} {any_address}:0 weight 0 disabled {server_options}".rstrip(),
        f"http-request lua.hold {namespace} if {{ srv_is_up({_SWITCH}) }}",
        f"http-request set-dst var({_ADDRESS_VARIABLE}) {is_released}",
        f"http-request set-dst-port var({_PORT_VARIABLE}) {is_released}",
        f"use-server {_RELEASED} {is_released}",
    ]


def switch_command(backend: str, *, holds: bool) -> str:
    """Begins or ends the holding, through the runtime API."""
    return f"set server {backend}/{_SWITCH} state {'ready' if holds else 'maint'}"


def release_command(backend: str, target: Target | None) -> str:
    """Ends the holding in a worker that a reload has replaced. Without a target, its requests get 503."""
    return f"release {backend}" + ("" if target is None else f" {target.address} {target.port}")
