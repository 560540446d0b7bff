"""kubectl, run against the small server."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.integration.api.serving import SmallServer
from tests.integration.kubectl import KubectlRunner, find_kubectl


@dataclass
class Kubectl(KubectlRunner):
    """Runs kubectl against the small server."""

    program: str
    server: SmallServer
    address: str
    home: Path

    def command(self, *arguments: str) -> list[str]:
        return [self.program, f"--server={self.address}", f"--cache-dir={self.home / 'cache'}", *arguments]

    def environment(self, **more: str) -> dict[str, str]:
        return {"HOME": str(self.home), "PATH": os.environ["PATH"], "KUBECONFIG": "/dev/null", **more}


@pytest.fixture
async def kubectl(tmp_path: Path) -> AsyncIterator[Kubectl]:
    """kubectl against a server of its own."""
    program = find_kubectl()
    if program is None:
        pytest.fail("no kubectl: set KYBERN_KUBECTL, or run `python -m lab.kubectl`, as `make test` does")
    server = SmallServer()
    async with server.serve() as address:
        yield Kubectl(program, server, address, tmp_path)
