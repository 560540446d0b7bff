"""The lab's own exception."""

from __future__ import annotations

from kybern.cli.errors import CliError


class LabError(CliError):
    """An error that the user can fix. `hint` says how, and is printed on its own line."""
