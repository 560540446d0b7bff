"""The exceptions, identifiers, files and modules that docstrings and comments name exist."""

from __future__ import annotations

import builtins
import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache

import pytest

from tests.unit.docs.names import PACKAGES, ROOT, missing_names

# Other projects' names, and examples, that occur nowhere in our code.
_FOREIGN = frozenset(
    {
        "HumanDuration",
        "SafeFormatAndMount",
        "SyncPod",
        "ValidatePodSpec",
        "WarningsOnCreate",
        "WarningsOnUpdate",
        "_PORT._PROTO.SVC.NS.svc",
        "_created",
        "_handle_exceptions",
        "a__dash__b",
        "sockaddr_in",
    }
)
# A regular expression, since `ast` and `tokenize` take several seconds for the whole tree.
_STRING_OR_COMMENT = re.compile(
    r'''(?P<prose>^[ ]*r?"""(?s:.*?)"""$|\#.*)|"""(?s:.*?)"""|"(?:[^"\\\n]|\\.)*"|'(?:[^'\\\n]|\\.)*\'''', re.MULTILINE
)
_RAISES_SECTION = re.compile(r"^( *)Raises:\n((?:\1 .*\n)+)", re.MULTILINE)
_EXCEPTION = re.compile(r"\b[A-Z]\w+Error\b|(?<=[Rr]aises )[A-Z][a-z]+[A-Z]\w+")
_QUOTED = re.compile(r"`([A-Za-z_]\w*(?:\.[A-Za-z_]\w*)*)(?:\(\))?`")
_PYTHON_FILE = re.compile(r"(?<![\w./*<>-])\w[\w/]*\.py\b")
# Plain words and camelCase are mostly values, commands and fields of the API.
_IDENTIFIER = re.compile(r".*_.*|[A-Z][a-z]+[A-Z]\w*|[A-Z][a-z]\w+\..*")


@dataclass(frozen=True)
class Source:
    path: str
    prose: str
    words: frozenset[str]  # of the code, with its strings


def parse(path: str, text: str) -> Source:
    prose: list[str] = []

    def take_prose(match: re.Match[str]) -> str:
        if match["prose"] is None:
            return match[0]
        prose.append(match[0])
        return ""

    code = _STRING_OR_COMMENT.sub(take_prose, text)
    return Source(path, "\n".join(prose), frozenset(re.findall(r"\w+", f"{path} {code}")))


@cache
def _sources() -> tuple[Source, ...]:
    files = (file for package in PACKAGES for file in sorted((ROOT / package).rglob("*.py")))
    return tuple(
        parse(str(file.relative_to(ROOT)), file.read_text(encoding="utf-8"))
        for file in files
        if not file.is_relative_to(ROOT / "kybern/pb") and file.name != "test_docstrings.py"
    )


@cache
def _known_words() -> frozenset[str]:
    contract = "".join(file.read_text(encoding="utf-8") for file in (ROOT / "proto").rglob("*.proto"))
    in_contract = re.findall(r"\w+", re.sub("//.*", "", contract))
    return _FOREIGN.union(dir(builtins), in_contract, *(source.words for source in _sources()))


def _file_exists(name: str, named_in: str) -> bool:
    """A bare name must be in the same top-level package or in `kybern`; in a package's docstring, in that one."""
    if named_in.endswith("/__init__.py") and "/" not in name and not named_in.startswith("tests/"):
        return (ROOT / named_in).with_name(name).exists()
    near = ("tests",) if "test_" in name else (named_in.partition("/")[0], "kybern")
    anywhere = named_in.startswith(("tests/", "bench/")) or "/" in name
    return (ROOT / name).exists() or any(
        source.path.endswith(f"/{name}") and (anywhere or source.path.startswith(near)) for source in _sources()
    )


def stale_names(source: Source) -> Iterator[str]:
    known = _known_words()
    exceptions = _EXCEPTION.findall(source.prose)
    for indent, section in _RAISES_SECTION.findall(source.prose):
        exceptions += re.findall(rf"^{indent}    ([A-Z]\w+)[:,]", section, re.MULTILINE)
    yield from (name for name in exceptions if name not in known)
    for name in _QUOTED.findall(source.prose):
        if name in _FOREIGN or name.endswith((".py", ".go")) or not _IDENTIFIER.fullmatch(name):
            continue
        private = name.startswith("_") and not name.endswith("__")
        if not set(name.split(".")) <= (source.words if private else known):
            yield name
    yield from (name for name in _PYTHON_FILE.findall(source.prose) if not _file_exists(name, source.path))
    yield from (name for name in missing_names(source.prose) if name not in _FOREIGN)


def test_docstrings_and_comments_name_what_exists() -> None:
    stale = {f"{source.path}: {name}" for source in _sources() for name in stale_names(source)}
    assert not stale, "correct these, or add another project's name to _FOREIGN:\n" + "\n".join(sorted(stale))


@pytest.mark.parametrize(
    ("text", "stale"),
    [
        (
            'def f():\n    """Do it.\n\n    Raises:\n        LongGone: always.\n        OSError: too.\n    """',
            "LongGone",
        ),
        ('"""Raises LongGone if it fails."""', "LongGone"),
        ("x = 1  # or LongGoneError", "LongGoneError"),
        ("# See `long_gone` and `run_virtual`.", "long_gone"),
        ("# See `RaftNode.vanished_method()`.", "RaftNode.vanished_method"),
        ("# Only another module has `_enable_keepalive`, this one has `_own`.\n_own = 1", "_enable_keepalive"),
        ('"""Only another package has `pleg.py`; see `journal.py`."""', "pleg.py"),
        ("# See `store/long/gone`.", "store/long/gone"),
    ],
)
def test_a_stale_name_is_found(text: str, stale: str) -> None:
    assert set(stale_names(parse("store/example.py", text))) == {stale}


def test_strings_are_not_prose() -> None:
    assert not list(stale_names(parse("store/example.py", 'a = "# `long_gone`"\nb = """\n`long_gone`\n"""')))
