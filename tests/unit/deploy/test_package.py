"""What the package needs to run out of its own wheel, as `kybern upgrade` has it."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize("package", ["kybern", "store", "master", "node", "lab"])
def test_every_folder_of_modules_is_a_package(package: str) -> None:
    # Python finds folders without __init__.py on a disk, and not in a wheel.
    folders = {path.parent for path in (ROOT / package).rglob("*.py")}
    assert [str(folder) for folder in folders if not (folder / "__init__.py").exists()] == []


def test_code_is_generated_for_the_libraries_that_get_installed() -> None:
    needed = tomllib.loads((ROOT / "pyproject.toml").read_text())["build-system"]["requires"]
    generator = next(name for name in needed if name.startswith("grpcio-tools"))
    assert generator in (ROOT / "constraints.txt").read_text().splitlines()
