"""Stored (0.6.0): its nodes served published ports past the host's firewall. Keeps a file in the data directory.

An upgrade must not close them, so a node inherits those that its firewall might close although no rule names them.
Such a port bypasses the firewall, for the namespace that had it, until a rule names it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable
from pathlib import Path

import msgspec

from kybern import atomic_file
from kybern.api.types import Service
from kybern.command import CommandError
from node.network.linux.host_firewall import HostRules, read_rules

log = logging.getLogger(__name__)

# Namespace, protocol and port.
Port = tuple[str, str, int]


def of_load_balancers(services: Iterable[Service]) -> set[Port]:
    """Their ports, which have no route while the nodes are not ready, as after a reboot. Pure."""
    balancers = (service for service in services if service.spec.type == "LoadBalancer")
    return {(each.namespace, port.protocol.lower(), port.port) for each in balancers for port in each.spec.ports}


class InheritedPorts:
    """Those of one IP version."""

    def __init__(self, data_dir: Path, version: int, services: Callable[[], Iterable[Service]]) -> None:
        self._services = services
        self._file = data_dir / f"inherited-ports-ipv{version}.json"
        self._version = version
        # None from an upgrade until the ports have been chosen.
        self._ports: frozenset[Port] | None = frozenset()
        self._reviewed: HostRules | None = None

    @property
    def in_force(self) -> bool:
        """Whether any port bypasses the firewall."""
        return self._ports is None or bool(self._ports)

    def of(self, namespace: str, ports: Collection[tuple[str, int]]) -> set[tuple[str, int]]:
        """Those of a namespace's ports that bypass the firewall."""
        return {port for port in ports if self._ports is None or (namespace, *port) in self._ports}

    def load(self, *, has_run: bool) -> None:
        """Read the file, or make it. `has_run` says whether an agent has run on this host before. Blocks."""
        try:
            self._ports = msgspec.json.decode(self._file.read_bytes(), type=frozenset[Port] | None)
        except FileNotFoundError:
            self._save(None if has_run else frozenset())
        except (OSError, msgspec.DecodeError) as error:
            log.warning("%s cannot be read, so the host's firewall decides about all ports: %s", self._file, error)

    async def review(self, published: Collection[Port]) -> bool:
        """Choose among the `published` ports after an upgrade, and give up those that a rule names by now.

        Returns whether that has changed anything.
        """
        before = self._ports
        if self.in_force:
            await asyncio.to_thread(self._review, {*published, *of_load_balancers(self._services())})
        return self._ports != before

    def _review(self, published: Collection[Port]) -> None:
        try:
            rules = read_rules(self._version)
        except CommandError as error:
            log.warning("the host's firewall cannot be read, so the ports from before the upgrade stay open: %s", error)
            return
        if rules == self._reviewed:
            return
        self._reviewed, is_first = rules, self._ports is None
        verdicts = {port: rules.judge(*port[1:]) for port in (published if self._ports is None else self._ports)}
        # A firewall that is off for a moment ends nothing.
        kept = frozenset(
            port for port, each in verdicts.items() if not each.has_rule and not (is_first and each.is_open)
        )
        if kept != self._ports:
            log.info("%d ports from before the upgrade bypass the host's firewall until a rule names them", len(kept))
            self._save(kept)

    def _save(self, ports: frozenset[Port] | None) -> None:
        self._ports = ports
        try:
            atomic_file.write(self._file, msgspec.json.encode(None if ports is None else sorted(ports)))
        except OSError as error:
            log.warning("%s cannot be written: %s", self._file, error)
