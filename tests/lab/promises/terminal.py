"""Types commands at a computer that has the administrator's kubeconfig of a lab, and no Docker."""

import asyncio
import contextlib
import shlex
import shutil
import sys
from pathlib import Path
from typing import NamedTuple

from lab.environment import environment
from lab.kubectl import ensure_kubectl

_TIMEOUT = 600.0


class Typed(NamedTuple):
    text: str
    # It is negative for a command that was killed.
    code: int


class Terminal:
    def __init__(self, lab, home):
        # The system's folders would put this machine's Docker on the PATH. Restic is started through these two.
        for program in ("setpriv", "choom"):
            (home / program).symlink_to(shutil.which(program) or f"/usr/bin/{program}")
        path = f"{Path(sys.executable).parent}:{ensure_kubectl().parent}:{home}"
        self._variables = {**environment(lab), "PATH": path, "HOME": str(home), "COLUMNS": "1000"}

    async def type(self, line, *, folder=None, variables=None, kill_after=None):
        """`kill_after` has the seconds from the command's first line of output until it is killed."""
        process = await asyncio.create_subprocess_exec(
            *shlex.split(line), cwd=folder, env={**self._variables, **(variables or {})},
            stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT,
        )  # fmt: skip
        assert process.stdout is not None

        def kill():
            with contextlib.suppress(ProcessLookupError):
                process.kill()

        try:
            async with asyncio.timeout(_TIMEOUT):
                first = await process.stdout.readline()
                if kill_after is not None:
                    asyncio.get_running_loop().call_later(kill_after, kill)
                text = (first + await process.stdout.read()).decode()
                code = await process.wait()
        finally:
            kill()
        assert "Traceback" not in text, f"{line} crashes:\n{text}"
        return Typed(text, code)

    async def must(self, line):
        text, code = await self.type(line)
        assert code == 0, f"{line} fails:\n{text}"
        return text
