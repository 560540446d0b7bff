"""A daemon imports its own version, whatever an upgrade does to the installation meanwhile."""

from __future__ import annotations

import importlib
import os
import shutil
import sys
from collections.abc import Iterator
from importlib.machinery import PathFinder
from pathlib import Path

import pytest

from kybern import version
from kybern.process import late_imports


def install(prefix: Path, build: str, *modules: str) -> None:
    shutil.rmtree(prefix, ignore_errors=True)
    for package in ("kybern", "pinned"):
        (prefix / "lib" / package).mkdir(parents=True)
    (prefix / "lib/kybern/BUILD").write_text(build)
    for module in ("pinned/__init__", "pinned/late", "pinned_library", *modules):
        (prefix / f"lib/{module}.py").write_text(f"BUILD = {build!r}")
    importlib.invalidate_caches()


def keep(prefix: Path) -> Path:
    previous = shutil.copytree(prefix, prefix.with_suffix(".previous"), copy_function=os.link)
    (previous / "settings").mkdir()
    return previous


@pytest.fixture
def prefix(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The installation from which this process has started."""
    prefix = tmp_path / "kybern"
    install(prefix, "old")
    with monkeypatch.context() as patched:
        patched.syspath_prepend(prefix / "lib")
        patched.setattr(sys, "meta_path", list(sys.meta_path))
        patched.setattr(sys, "prefix", str(prefix))
        patched.setattr(version, "__file__", str(prefix / "lib/kybern/version.py"))
        late_imports.pin()
        importlib.import_module("pinned")
        yield prefix
    for name in [name for name in sys.modules if name.startswith("pinned")]:
        del sys.modules[name]


@pytest.mark.parametrize("module", ["pinned.late", "pinned_library"])
def test_after_an_upgrade_modules_come_from_the_kept_version(prefix: Path, module: str) -> None:
    keep(prefix)
    install(prefix, "new", "pinned/added")
    assert importlib.import_module(module).BUILD == "old"
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("pinned.added")


def test_a_package_from_the_kept_version_goes_on_after_a_rollback(prefix: Path) -> None:
    previous = keep(prefix)
    install(prefix, "new")
    del sys.modules["pinned"]
    importlib.import_module("pinned")
    shutil.rmtree(prefix)
    previous.rename(prefix)
    assert importlib.import_module("pinned.late").BUILD == "old"


def test_a_library_that_is_added_to_the_same_version_is_found(prefix: Path) -> None:
    keep(prefix)
    install(prefix, "old", "pinned_addition")
    assert importlib.import_module("pinned_addition").BUILD == "old"


def test_without_the_own_version_no_other_is_mixed_in(prefix: Path) -> None:
    install(prefix, "new")
    with pytest.raises(ImportError, match="another version of Kybern has been installed; restart"):
        importlib.import_module("pinned.late")


def test_a_checkout_is_not_pinned(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "meta_path", [PathFinder])
    late_imports.pin()
    assert sys.meta_path == [PathFinder]
