"""Types Compose commands with the `kybern` of an earlier commit."""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
import tomllib
from pathlib import Path

import kybern
from tests.integration.control.compose_shop import Shop
from tests.lab.machines.earlier import export

PRESENT = Path(kybern.__file__).parent.parent
OLDER, UP = "apply --compose compose.yaml", "compose up -d"


def client_of(commit: str, folder: Path) -> Path:
    """Write a commit's code below a folder, and return where it is."""
    (release := folder / "release").mkdir()
    export(commit, release)
    shutil.copytree(PRESENT / "kybern" / "pb", release / "kybern" / "pb", dirs_exist_ok=True)
    return release


def program_of(client: Path) -> list[str]:
    """The `kybern` of the code in a folder, which must be in PYTHONPATH."""
    scripts = tomllib.loads((client / "pyproject.toml").read_text())["project"]["scripts"]
    module = scripts["kybern"].removesuffix(":main")
    return [sys.executable, "-c", f"import sys; from {module} import main; sys.exit(main())"]


async def type_as(client: Path, shop: Shop, line: str) -> tuple[int | None, str]:
    """The exit code and the output of a command in the project's folder."""
    process = await asyncio.create_subprocess_exec(
        *program_of(client),
        *line.split(),
        cwd=shop.folder,
        env={**os.environ, "PYTHONPATH": str(client), "PYTHONSAFEPATH": "1", "KUBECONFIG": str(shop.kubeconfig)},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    output, _ = await process.communicate()
    return process.returncode, " ".join(output.decode().split())
