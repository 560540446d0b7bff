"""The lines with which HAProxy logs the requests of the Ingresses that ask for it. Pure.

HAProxy writes into a ring in its memory, and drops lines when that is full, so no request ever waits for the log.
"""

from __future__ import annotations

from kybern.sites import Site
from node.proxy.ingress.config.annotations.text import digest
from node.proxy.ingress.config.forwarding import CLIENT

RING = "access"
MAX_LOGS_PER_NAMESPACE = 20
_MAX_PATH_LENGTH = 1024
_SET_KEY = "http-request set-var(txn.log) str("
# What `log_copier` reads. The path is the one that the client has sent, without its query.
_FORMAT = (
    "%[var(txn.log)] %[date] %[date_us] %[var(txn.visitor)] %[var(txn.method)] "
    f"%[var(txn.host)]%[var(txn.path),bytes(0,{_MAX_PATH_LENGTH})] %ST %B %Ta"
)
SECTION = f"ring {RING}\n  format raw\n  maxlen 2048\n  size {4 * 2**20}"
FRONTEND_LINES = (f"log ring@{RING} len 2048 local0", f"log-format '{_FORMAT}'", "http-request set-log-level silent")


def key_of(site: Site) -> str:
    """The name of a site's log."""
    return digest(" ".join(site))


def backend_lines(site: Site) -> list[str]:
    """The backend says whose a line is, so nothing that a visitor sends can."""
    return [
        f"{_SET_KEY}{key_of(site)})",
        f"http-request set-var(txn.visitor) {CLIENT}",
        "http-request set-var(txn.method) method",
        "http-request set-log-level info",
    ]


def keys_in(config: str) -> frozenset[str]:
    """The logs that a configuration writes."""
    return frozenset(rest.partition(")")[0] for rest in config.split(f"\n  {_SET_KEY}")[1:])
