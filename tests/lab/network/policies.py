"""Network policies, and whether one pod reaches another."""

from __future__ import annotations

from typing import Any

from tests.lab.network.hosts import ECHO_PORT, Namespace


def policy(name: str, selector: dict[str, str], **spec: Any) -> dict[str, Any]:
    return {
        "metadata": {"namespace": "shop", "name": name},
        "spec": {"podSelector": {"matchLabels": selector}, **spec},
    }


def reaches(client: Namespace, address: str, port: int = ECHO_PORT) -> bool:
    try:
        return bool(client.ask(address, port, timeout=0.3))
    except TimeoutError:
        return False
