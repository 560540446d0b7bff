"""Drops packets on the lab's bridge, where no host sees or resets the rules. Each host has a table of its own there."""

from __future__ import annotations

from dataclasses import dataclass

from lab.host.commands import run
from lab.host.names import Names
from lab.host.network import NETNS


@dataclass(frozen=True, slots=True)
class Flow:
    """Packets that a host sends (`outbound`) or receives. Each further field that is set narrows them."""

    outbound: bool
    peers: tuple[str, ...] = ()
    port: int = 0
    source_port: int = 0
    # Only the first packet of a TCP connection.
    new: bool = False
    # Only IPv4 packets whose source is outside this network, or that are larger than this.
    not_from: str = ""
    over: int = 0

    def __str__(self) -> str:
        words = ["--to" if self.outbound else "--from", ",".join(self.peers) or "all"]
        options = {
            f"--port {self.port}": self.port,
            f"--source-port {self.source_port}": self.source_port,
            "--new": self.new,
            "--foreign": self.not_from,
            f"--over {self.over}": self.over,
        }
        return " ".join(words + [option for option, value in options.items() if value])


def drop(names: Names, host: str, flow: Flow) -> None:
    """Drop these packets too.

    Raises:
        LabError: when the kernel has no nftables for bridges.
    """
    own, other = ("iifname", "oifname") if flow.outbound else ("oifname", "iifname")
    # Without ARP, the other direction would fail as well.
    matches = [f'{own} "{host}"', "ether type != arp"]
    if flow.peers:
        matches.append(f"{other} {{ {', '.join(flow.peers)} }}")
    for field, port in (("dport", flow.port), ("sport", flow.source_port)):
        if port:
            matches.append(f"meta l4proto {{ tcp, udp }} th {field} {port}")
    if flow.new:
        matches.append("tcp flags & (syn | ack) == syn")
    if flow.not_from:
        matches.append(f"ip saddr != {flow.not_from}")
    if flow.over:
        matches.append(f"ip length > {flow.over}")
    chain = f"chain cut {{ type filter hook forward priority 0; {' '.join(matches)} drop; }}"
    _nft(names, f"table bridge {host} {{ {chain}; }}")


def clear(names: Names, host: str) -> None:
    """Remove a host's rules."""
    if host in filtered_hosts(names):
        _nft(names, f"delete table bridge {host}")


def filtered_hosts(names: Names) -> set[str]:
    """The hosts that have rules."""
    return {line.split()[-1] for line in _nft(names, "list tables bridge", check=False).splitlines()}


def _nft(names: Names, script: str, *, check: bool = True) -> str:
    return run("nsenter", f"--net={NETNS / names.switch}", "--", "nft", "--file", "-", stdin=f"{script}\n", check=check)
