"""Finds the paths and modules that a text names and that do not exist."""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

ROOT = Path(__file__).parents[3]
# The pages about tests and benchmarks.
BESIDE_THE_CODE = (*ROOT.glob("tests/**/README.md"), ROOT / "tests/platforms.md", ROOT / "bench/README.md")
PACKAGES = ("kybern", "master", "node", "store", "cli", "lab", "tests", "bench")
_FOLDERS = (*PACKAGES, "docs", "proto", "deploy", "vagrant", "examples")
_TOP = "|".join(_FOLDERS)
_START = r"(?<![\w./:<>*-])"
# `node/n1` is an argument of kubectl, so inside a command a path needs an extension or an unambiguous start.
_PATH_IN_COMMAND = re.compile(rf"{_START}(?:(?:{_TOP})/[\w./-]+\.(?:py|sh|md|ya?ml|proto|toml)\b|tests/[\w./-]*[\w/])")
_PATH_IN_PROSE = re.compile(rf"`((?:{_TOP})/[\w./-]*)`")
_RELATIVE_FILE = re.compile(r"`(\w[\w/]*\.(?:py|js|proto))`")
_DOTTED = re.compile(rf"(?:`|-m |import |from )((?:{'|'.join(PACKAGES)})(?:\.\w+)+)(?![\w./-])")
# Files on hosts, gRPC packages and domains look like modules.
_NOT_A_MODULE = re.compile(r".*\.(yaml|json|log|crt|key|py|slice|service|snapshot|io)|kybern\.v1\b.*")
# Files of other projects, and objects and images as `KIND/NAME`.
_NOT_A_PATH = re.compile(r"e2e_test/.*|.*/[A-Z]+|deploy/web|node/n\d|kybern/(hello|busybox|pause)")


@cache
def _files() -> tuple[str, ...]:
    return tuple(f"/{path.relative_to(ROOT)}" for folder in _FOLDERS for path in (ROOT / folder).rglob("*.*"))


def _is_defined(dotted: str) -> bool:
    """Whether it is a module, or a module followed by names that its source has."""
    parts = dotted.split(".")
    for length in range(len(parts), 0, -1):
        base = ROOT.joinpath(*parts[:length])
        for file in (base.with_suffix(".py"), base / "__init__.py"):
            if file.exists():
                source = file.read_text(encoding="utf-8")
                code = re.sub(r'""".*?"""', "", source, flags=re.DOTALL)
                return set(parts[length:]) <= set(re.findall(r"\w+", code))
    return False


def missing_names(text: str) -> Iterator[str]:
    for path in (*_PATH_IN_COMMAND.findall(text), *_PATH_IN_PROSE.findall(text)):
        if not _NOT_A_PATH.fullmatch(path) and not (ROOT / path).exists():
            yield path
    for name in _RELATIVE_FILE.findall(text):
        exists = (ROOT / name).exists() or any(file.endswith(f"/{name}") for file in _files())
        if not exists and not _NOT_A_PATH.fullmatch(name):
            yield name
    for dotted in _DOTTED.findall(text):
        if not _NOT_A_MODULE.fullmatch(dotted) and not _is_defined(dotted):
            yield dotted
