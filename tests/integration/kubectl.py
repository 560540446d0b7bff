"""Finds kubectl and runs it. A subclass of `KubectlRunner` says which server it speaks to."""

from __future__ import annotations

import asyncio
import os
import shutil
from abc import ABC, abstractmethod
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[2]
# Go would collect garbage several times while kubectl starts, which is a quarter of a short command's work.
FEWER_COLLECTIONS = {"GOGC": "800"}


def find_kubectl() -> str | None:
    """The kubectl to test with: KYBERN_KUBECTL, the one that `make up` installs, or that of the system."""
    installed = ROOT / ".kybern" / "bin" / "kubectl"
    named = os.environ.get("KYBERN_KUBECTL")
    return named or (str(installed) if installed.exists() else shutil.which("kubectl"))


@dataclass
class Result:
    """What a command said."""

    code: int
    out: str
    err: str


class KubectlRunner(ABC):
    """Runs kubectl against a server."""

    @abstractmethod
    def command(self, *arguments: str) -> list[str]:
        """The command line."""

    @abstractmethod
    def environment(self, **more: str) -> dict[str, str]:
        """The environment of a run."""

    async def __call__(self, *arguments: str, stdin: str = "", **environment: str) -> str:
        """Standard output; the command must succeed."""
        result = await self.run(*arguments, stdin=stdin, **environment)
        assert result.code == 0, result.err
        return result.out

    async def run(self, *arguments: str, stdin: str = "", **environment: str) -> Result:
        """Run a command to its end."""
        process = await asyncio.create_subprocess_exec(
            *self.command(*arguments),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            env=self.environment(**FEWER_COLLECTIONS, **environment),
        )
        async with asyncio.timeout(60):
            out, err = await process.communicate(stdin.encode())
        assert process.returncode is not None
        return Result(process.returncode, out.decode(), err.decode())
