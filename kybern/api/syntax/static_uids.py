"""The UIDs of static pods, which are hashes of their files. Pure."""

from __future__ import annotations

import re

# The API server's UIDs have dashes, so no pod of the API has a UID of this form.
_STATIC_UID = re.compile(r"[0-9a-f]{32}")


def is_static_uid(text: str) -> bool:
    """Whether a text has the form of a static pod's UID."""
    return _STATIC_UID.fullmatch(text) is not None
