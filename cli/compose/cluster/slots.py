"""Names the Secrets of a project's history. Pure."""

from __future__ import annotations

from cli.compose.cluster.objects import ObjectName

# The slots of the history, which `releases/state_machine.py` explains. Each is the end of a Secret's name.
CURRENT = "current"
PREVIOUS = "previous"
WAY_BACK = "way-back"
EARLIER = "earlier"
# The Secret of a deploy that has succeeded has this key.
SUCCEEDED = "succeeded"


def secret_name(project: str, slot: str) -> ObjectName:
    """Return the kind and name of a slot's Secret."""
    return "Secret", f"compose.{project}.{slot}"
