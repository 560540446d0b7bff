"""Reads the input rules of the host's own firewall, for `input_rules.py` to judge. Changes none."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Network
from pathlib import Path
from typing import Any

from kybern import command
from kybern.formatting import argument
from node.network.linux.input_rules import Outcome, Visit, iptables_outcome, is_firewall, nftables_outcomes

# How the names of our own tables and chains begin.
_OWN_TABLES = "kybern"
_OWN_CHAINS = "KYB-"
_COUNTERS = re.compile(r" \[\d+:\d+\]$|^#.*$", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Verdict:
    """What is known about a visitor's connection to a port. It may be neither open nor closed for certain."""

    is_open: bool
    # Whether a rule names the port, to accept or to refuse.
    has_rule: bool
    # If the port is closed for certain: the commands of iptables or nft that open it.
    plain_command: str


@dataclass(frozen=True)
class HostRules:
    """The rules for one IP version."""

    version: int
    uplinks: frozenset[str] = frozenset()
    # The filter table by the program that writes it, and the tables of nftables by their family and name.
    saved: Mapping[str, str] = field(default_factory=dict)
    tables: Mapping[tuple[str, str], Sequence[Any]] = field(default_factory=dict)

    def judge(self, protocol: str, port: int, balancers: Collection[IPv4Network] = ()) -> Verdict:
        """Judge a connection, which may also come through one of the `balancers`. Pure."""
        outcomes = dict(self._outcomes(Visit(port, self.uplinks, balancers, protocol, self.version)))
        return Verdict(
            all(outcome.verdicts == {"accept"} for outcome in outcomes.values()),
            any(outcome.has_rule for outcome in outcomes.values()),
            " && ".join(f"sudo {line}" for line, outcome in outcomes.items() if outcome.verdicts == {"drop"}),
        )

    def _outcomes(self, visit: Visit) -> Iterator[tuple[str, Outcome]]:
        """For each chain that the kernel calls, the command that makes it accept the visit, and what it does now."""
        for program, saved in self.saved.items():
            line = f"{program} -I INPUT -p {visit.protocol} --dport {visit.port} -j ACCEPT"
            yield line, iptables_outcome(saved, visit, _OWN_CHAINS)
        for (family, name), table in self.tables.items():
            for chain, outcome in nftables_outcomes(table, visit).items():
                place = f"{family} {argument(name)} {argument(chain)}"
                yield f"nft insert rule {place} {visit.protocol} dport {visit.port} accept", outcome


def read_rules(version: int) -> HostRules:
    """Read the rules in the calling thread's network namespace. Blocks.

    Raises:
        CommandError: when iptables or nft is installed and fails.
    """
    family, proc = "ip" if version == 4 else "ip6", Path("/proc/thread-self/net")
    routes = (line.split() for line in (proc / "route").read_text().splitlines())
    uplinks = frozenset(words[0] for words in routes if words[1] == words[7] == "00000000")
    programs = [f"{family}tables"]
    # The kernel applies the legacy tables too, whichever kind the plain name stands for.
    if (legacy := proc / f"{family}_tables_names").exists() and "filter" in legacy.read_text().split():
        programs.append(f"{family}tables-legacy")
    outputs = {name: command.run([f"{name}-save", "-t", "filter"]).stdout for name in programs if shutil.which(name)}
    saved = {name: _COUNTERS.sub("", text) for name, text in outputs.items()}
    chains = (entry["chain"] for entry in _nft_list("chains") if is_firewall(entry.get("chain", {})))
    # iptables cannot print a table in which nft has written something of its own.
    of_iptables = "INPUT" if ":INPUT" in saved.get(programs[0], "") else ""
    tables = {
        (chain["family"], chain["table"])
        for chain in chains
        if chain["family"] == "inet" or (chain["family"] == family and chain["name"] != of_iptables)
    }
    foreign = sorted(table for table in tables if not table[1].startswith(_OWN_TABLES))
    return HostRules(version, uplinks, saved, {table: _nft_list("table", *table) for table in foreign})


def _nft_list(*subject: str) -> list[Any]:
    """The entries that `nft --json list` prints; none on a host without nft."""
    if shutil.which("nft") is None:
        return []
    # --terse leaves out the elements of named sets, of which a block list has many thousands.
    words = ["nft", "--json", "--terse", "--stateless", "list", *subject]
    try:
        return list(json.loads(command.run(words).stdout)["nftables"])
    except ValueError as error:
        raise command.CommandError(f"what nft lists cannot be read: {error}") from error
