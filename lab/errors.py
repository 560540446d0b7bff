"""The lab's own exception."""

from __future__ import annotations

from kybern.errors import UserError


class LabError(UserError):
    """An error that the user can fix. `hint` says how, and is printed on its own line."""
