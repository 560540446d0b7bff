"""Asks git which version of a project is being deployed."""

from __future__ import annotations

import subprocess
from pathlib import Path


def commit_of(folder: Path) -> str:
    """As `Deploy.commit`. It is empty if git does not tell. Blocks."""
    # With every tag excluded, the description is the commit's own name.
    command = ["git", "-c", "core.fsmonitor=", "describe", "--always", "--dirty", "--abbrev=12", "--exclude=*"]
    try:
        done = subprocess.run(command, cwd=folder, capture_output=True, check=False, timeout=10)
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return "" if done.returncode else done.stdout.decode(errors="replace").strip()
