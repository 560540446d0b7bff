"""What the package needs to run out of its own wheel, as `kybern upgrade` has it."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize("package", ["kybern", "store", "master", "node", "cli", "lab"])
def test_every_folder_of_modules_is_a_package(package: str) -> None:
    # Python finds folders without __init__.py on a disk, and not in a wheel.
    folders = {path.parent for path in (ROOT / package).rglob("*.py")}
    assert [str(folder) for folder in folders if not (folder / "__init__.py").exists()] == []


def test_code_is_generated_for_the_libraries_that_get_installed() -> None:
    needed = tomllib.loads((ROOT / "pyproject.toml").read_text())["build-system"]["requires"]
    generator = next(name for name in needed if name.startswith("grpcio-tools"))
    assert generator in (ROOT / "constraints.txt").read_text().splitlines()


def libraries(system: str, python: str) -> list[Requirement]:
    requirements = map(Requirement, tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"])
    place = {"sys_platform": system, "python_version": python, "platform_machine": "x86_64"}
    return [r for r in requirements if r.marker is None or r.marker.evaluate(place)]


def test_a_python_that_is_too_new_for_the_daemons_gets_only_the_client() -> None:
    client = {r.name for r in libraries("darwin", "3.14")}
    assert {r.name for r in libraries("linux", "3.15")} == client
    assert "cel-expr-python" in {r.name for r in libraries("linux", "3.14")} - client


@pytest.mark.parametrize(
    ("system", "name", "version"), [("linux", "numpy", "2.4.0"), ("darwin", "cryptography", "49.0.0")]
)
def test_versions_without_a_wheel_for_older_processors_are_excluded(system: str, name: str, version: str) -> None:
    assert any(r.name == name and version not in r.specifier for r in libraries(system, "3.14"))
