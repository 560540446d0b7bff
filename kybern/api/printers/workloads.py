"""Cells that all workloads share: the containers, images and selector of their template."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kybern.api.printers.base import joined, selector, wide

COLUMNS = (wide("Containers"), wide("Images"), wide("Selector"))


def cells(template: Mapping[str, Any], chosen: Mapping[str, Any] | None) -> tuple[str, str, str]:
    """The cells for `COLUMNS`."""
    containers = (template.get("spec") or {}).get("containers") or ()
    names = joined(str(c.get("name", "")) for c in containers)
    return names, joined(str(c.get("image", "")) for c in containers), selector(chosen)
