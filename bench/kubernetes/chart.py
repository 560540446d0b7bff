"""Draws the README's chart from the benchmark's output.

python -m bench.kubernetes | tee figures.txt
python -m bench.kubernetes.chart <figures.txt >docs/comparison.svg
"""

from __future__ import annotations

import json
import statistics
import sys
from collections import defaultdict
from collections.abc import Iterable

from bench import plain_errors

# The benchmark's name of a figure, and its title and unit in the chart.
ROWS = {
    "idle: MB": ("Memory, idle", "MB"),
    "with the pods: MB": ("Memory with 10,000 pods", "MB"),
    "create a pod: ms of CPU": ("CPU time to create a pod", "ms"),
    "Deployments to available: s": ("Rollout of 10,000 pods on 500 nodes", "s"),
    "a lost node is noticed: s": ("Until a lost node is noticed", "s"),
}
PLANES = {"kybern": ("Kybern", "#1f6feb"), "kubernetes": ("Kubernetes 1.34", "#8b949e")}
WIDTH, LEFT, LONGEST_BAR, BAR, ROW, TOP = 760, 270, 400, 14, 40, 40


def medians(lines: Iterable[str]) -> dict[tuple[str, str], float]:
    """The figures by name and control plane."""
    values: defaultdict[tuple[str, str], list[float]] = defaultdict(list)
    for figure in (json.loads(line) for line in lines if line.startswith("{")):
        values[figure["name"], figure["plane"]].append(figure["value"])
    return {key: statistics.median(rounds) for key, rounds in values.items()}


def draw(figures: dict[tuple[str, str], float]) -> str:
    """An SVG with a pair of bars for each row, each pair on its own scale."""
    height = TOP + ROW * len(ROWS)
    parts = [f'<rect width="{WIDTH}" height="{height}" rx="6" fill="#fff"/>', _text(16, 24, "Less is better")]
    for index, (label, color) in enumerate(PLANES.values()):
        parts += [_bar(LEFT + 100 * index, 12, BAR, color), _text(LEFT + 100 * index + 20, 24, label)]
    for number, (name, (title, unit)) in enumerate(ROWS.items()):
        top, largest = TOP + ROW * number, max(figures[name, plane] for plane in PLANES)
        parts.append(_text(16, top + 19, title))
        for index, (plane, (_, color)) in enumerate(PLANES.items()):
            value, y = figures[name, plane], top + index * (BAR + 1)
            length, digits = round(LONGEST_BAR * value / largest), 1 if value < 10 else 0
            parts += [_bar(LEFT, y, length, color), _text(LEFT + length + 6, y + 12, f"{value:,.{digits}f} {unit}")]
    size = f'viewBox="0 0 {WIDTH} {height}" width="{WIDTH}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13" fill="#1f2328">'
    return "\n".join((head, *parts, "</svg>"))


def _bar(x: int, y: int, length: int, color: str) -> str:
    return f'<rect x="{x}" y="{y}" width="{length}" height="{BAR}" fill="{color}"/>'


def _text(x: int, y: int, text: str) -> str:
    return f'<text x="{x}" y="{y}">{text}</text>'


def main() -> None:
    """Read the figures, and print the chart."""
    figures = medians(sys.stdin)
    if missing := [f"{name!r} of {plane}" for name in ROWS for plane in PLANES if (name, plane) not in figures]:
        sys.exit(f"the benchmark's output lacks {', '.join(missing)}")
    print(draw(figures))


if __name__ == "__main__":
    with plain_errors():
        main()
