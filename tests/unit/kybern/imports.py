"""Tells what a new interpreter imports."""

from __future__ import annotations

import subprocess
import sys
from functools import cache


@cache
def modules_after(code: str) -> frozenset[str]:
    """The modules that a new interpreter has loaded after running some code."""
    command = [sys.executable, "-c", f"{code}\nimport sys\nprint(*sys.modules)"]
    return frozenset(subprocess.run(command, capture_output=True, text=True, check=True).stdout.split())
