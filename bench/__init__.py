"""Benchmarks. Each module measures one thing, and prints its figures as lines of JSON."""

from __future__ import annotations

import json


def report(name: str, value: float, unit: str, ratio: float | None = None) -> None:
    """Print one figure as a line of JSON."""
    figure = {"name": name, "value": round(value, 3), "unit": unit, "ratio": ratio and round(ratio, 3)}
    print(json.dumps(figure), flush=True)
