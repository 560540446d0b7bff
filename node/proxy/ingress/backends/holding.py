"""Makes requests wait while their Service's pods are being replaced. Pure; `holding.lua` does the waiting.

HAProxy queues requests only for servers that are up. So a backend has a further server as a switch, which has no
weight and gets no requests. While that server is up, a script keeps the backend's requests from choosing a server.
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


def script() -> str:
    """The script, after its settings."""
    settings = {
        "SWITCH": repr(_SWITCH),
        "HOLD_TIMEOUT": HOLD_TIMEOUT,
        "MAX_HELD": MAX_HELD,
        "MAX_HELD_PER_NAMESPACE": MAX_HELD_PER_NAMESPACE,
        "MIN_HELD_PER_NAMESPACE": MIN_HELD_PER_NAMESPACE,
    }
    text = resources.files(__package__).joinpath(SCRIPT).read_text(encoding="utf-8")
    return "".join(f"local {name} = {value}\n" for name, value in settings.items()) + text


def rule(namespace: str) -> str:
    """The last rule of a backend, so that a request which the others refuse takes no place."""
    return f"http-request lua.hold {namespace} if {{ srv_is_up({_SWITCH}) }}"


def switch_line(*, holds: bool) -> str:
    """The switch in a backend's configuration."""
    return f"server {_SWITCH} 192.0.2.0:2 weight 0{'' if holds else ' disabled'}"


def switch_command(backend: str, *, holds: bool) -> str:
    """Begins or ends the holding, through the runtime API."""
    return f"set server {backend}/{_SWITCH} state {'ready' if holds else 'maint'}"


def release_command(backend: str, target: Target | None) -> str:
    """Ends the holding in a worker that a reload has replaced. Without a target, its requests get 503."""
    return f"release {backend}" + ("" if target is None else f" {target.address} {target.port}")
