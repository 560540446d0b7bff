"""Drops packets on their way, and waits for what the checks of the pod network find."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from tests.lab.network.hosts import Lab, Namespace, retry


@contextlib.contextmanager
def dropping(host: Namespace, hook: str, match: str) -> Iterator[None]:
    chain = f"add chain inet fault c {{ type filter hook {hook} priority -300; }}"
    host.run("nft", f"add table inet fault; {chain}; add rule inet fault c {match} drop")
    try:
        yield
    finally:
        host.run("nft", "delete table inet fault")


def finds(network: Lab, *expected: tuple[str, str], with_pod: bool = True) -> None:
    n1 = network.nodes[0]
    pods = {"a": network.pod("a", n1)[0]} if with_pod else {}

    def holds() -> bool:
        assert n1.findings(**pods) == list(expected)
        return True

    retry(holds, 30)
