"""The imports of the dashboard's JavaScript modules, static and dynamic."""

from __future__ import annotations

import re
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

from master.rest.dashboard import FOLDER

_IMPORT = re.compile(r'\b(?:from|import)\s*\(?\s*["\'](\.[^"\']+)["\']')
# A folder imports only from itself and those before it. Modules directly in js/ are the first layer.
_LAYERS = ("", "parts", "about", "pages")


def import_graph(root: Path) -> dict[Path, set[Path]]:
    return {
        module: {(module.parent / name).resolve() for name in _IMPORT.findall(module.read_text())}
        for module in root.resolve().rglob("*.js")
    }


def test_no_import_cycle() -> None:
    TopologicalSorter(import_graph(FOLDER / "js")).prepare()


def test_a_cycle_through_a_dynamic_import_is_found(tmp_path: Path) -> None:
    (tmp_path / "a.js").write_text('import { b } from "./b.js";')
    (tmp_path / "b.js").write_text('const a = await import("./a.js");')
    with pytest.raises(CycleError):
        TopologicalSorter(import_graph(tmp_path)).prepare()


def test_imports_exist_and_go_down_the_layers() -> None:
    root = FOLDER / "js"

    def layer(module: Path) -> int:
        if module == root / "main.js":
            return len(_LAYERS)
        return _LAYERS.index("/".join(module.parent.relative_to(root).parts)) if module.is_relative_to(root) else -1

    imports = [(module, target) for module, targets in import_graph(root).items() for target in targets]
    assert imports
    assert [pair for pair in imports if not pair[1].is_file()] == []
    assert [(module, target) for module, target in imports if layer(target) > layer(module)] == []
