"""Guesses from a command's text whether it connects to a server in its own container. Pure.

A scheduled task runs in a pod of its own, so `pg_dump` without a host, for example, finds no server there.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

_LOOPBACK = re.compile(r"(?:(?<![\w.@-])|(?<=-h)|://\S*@)(localhost|127(?:\.\d+){3}|0\.0\.0\.0|::1)(?![\w.-])")
# Database clients that connect to a Unix socket or to localhost unless they are given a host.
_CLIENT = re.compile(
    r"(?:^|[\s;&|(]|bin/)(pg_dump(?:all)?|pg_basebackup|psql|vacuumdb|mysql(?:dump|admin|check)|mariadb-(?:dump|admin)"
    r"|mongo(?:dump|export|sh)|(?:redis|valkey)-cli|clickhouse-client|(?:mysql|mariadb)(?= -))(?=$|[\s;&|>)])([^;&|]*)"
)
_HOST = re.compile(r"(?:^|\s)(?:-h|--host|--uri)|://|\bhost=|\$\{?\w*(?:URL|URI|DSN)")
_HOST_VARIABLES = ("PGHOST", "MYSQL_HOST")
_DATABASE_IMAGE = re.compile(
    r"(.*/)?(postgres(ql)?|postgis|pgvector|timescaledb|mysql|mariadb|mongo(db)?|redis|valkey|clickhouse)"
    r"(-server)?([:@][^/]*)?"
)
_SCRIPT = re.compile(r"\S+\.(?:ba)?sh\b")
_PIPE_INTO_FILE = re.compile(r"(?<!\|)\|(?!\|)[^;&]*(?<![>2])>(?![>&]|\s*/(?:dev|proc)/)")


@dataclass(frozen=True)
class Risk:
    """The reason why a command may fail when it runs in a separate container from its service."""

    reason: str
    is_certain: bool


def risk_of(command: Sequence[str], image: str, variables: Mapping[str, str], *, host_network: bool) -> Risk | None:
    """Return the sign that a command needs a server in its own container, or None if there is no such sign."""
    text, is_database = " ".join(command), bool(_DATABASE_IMAGE.fullmatch(image))
    if not host_network and (address := _LOOPBACK.search(text)):
        return Risk(f"it connects to {address[1]}", is_certain=True)
    for name in _HOST_VARIABLES:
        host = variables.get(name, "")
        if f"{name}=" in text or (host and not host.startswith("/") and not _LOOPBACK.search(host)):
            return None
    for client, arguments in _CLIENT.findall(text):
        if not _HOST.search(arguments):
            # The risk is certain only in a database's own image. In another, a configuration file may name the host.
            return Risk(f"{client} names no host", is_certain=is_database)
    if _HOST.search(text):
        return None
    if is_database and (script := _SCRIPT.search(text)):
        return Risk(f"{script[0]} may connect to the local server", is_certain=False)
    if _PIPE_INTO_FILE.search(text):
        return Risk("its pipe would hide a failure to reach a local server", is_certain=False)
    return None
