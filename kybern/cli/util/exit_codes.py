"""Runs a command line, and turns its errors into messages and exit codes."""

from __future__ import annotations

import sys
from collections.abc import Sequence

import typer

from kybern.daemon import StartupError
from kybern.errors import UserError


def invoke(app: typer.Typer, name: str, arguments: Sequence[str]) -> int:
    """Run a command line; returns the exit code: 1 for errors, 2 for wrong usage."""
    try:
        app(args=list(arguments), prog_name=name)
    except SystemExit as end:
        return end.code if isinstance(end.code, int) else int(end.code is not None)
    # OSError covers, for example, output redirected to a full disk.
    except (UserError, StartupError, OSError) as error:
        print(f"{name}: {str(error) or type(error).__name__}", file=sys.stderr)
        if hint := getattr(error, "hint", "") or _hint(error):
            print(f"  {hint}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    return 0


def _hint(error: Exception) -> str:
    """A hint for an error that has none of its own."""
    refused = isinstance(error, PermissionError) or isinstance(error.__cause__, PermissionError)
    return "does it need root?" if refused and "root" not in str(error) else ""
