"""Finds the local copy of the manual's pages, so that messages can name them."""

from __future__ import annotations

import sys
from pathlib import Path

CHECKOUT = Path(__file__).parents[2]


def page(name: str) -> Path:
    """Return the path of a page such as `upgrade.md`: in the checkout, or else where the wheel has installed it."""
    if (CHECKOUT / "mkdocs.yml").exists() and (CHECKOUT / "docs" / name).exists():
        return CHECKOUT / "docs" / name
    return Path(sys.prefix, "share/doc/kybern/docs", name)
