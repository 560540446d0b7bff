"""Finds the modules and tests that the list names, and tells whether their code names a field."""

from __future__ import annotations

import re
from functools import cache

from tests.fields.account import ROOT, Claim

_PROSE = re.compile(
    r'""".*?"""|(?:^|(?<=\s))# [^\n]*|^(?:from|import) (?:[^\n(]*\(.*?\)|[^\n]*)', re.DOTALL | re.MULTILINE
)
# A top-level statement with its decorators, up to the next one.
_STATEMENT = re.compile(
    r"^(?:@.*\n(?:[ )\]].*\n)*)*(?:async )?(?:def |class )?(\w+).*\n(?:(?:[ )\]}].*)?\n)*", re.MULTILINE
)


@cache
def code_of(module: str) -> str:
    """A module without its comments, docstrings and imports."""
    return _PROSE.sub("", (ROOT / f"{module}.py").read_text(encoding="utf-8"))


@cache
def statements(module: str) -> dict[str, str]:
    """The functions, classes and constants of a module, by name."""
    return {match[1]: match[0] for match in _STATEMENT.finditer(code_of(module))}


def _with_helpers(module: str) -> dict[str, str]:
    """The statements of a test file, and of the modules beside it from which it imports."""
    folder = module.rpartition("/")[0]
    source = (ROOT / f"{module}.py").read_text(encoding="utf-8")
    beside = re.findall(rf"^from {folder.replace('/', '[.]')}[.](\w+) import (\([^)]*|.*)", source, re.MULTILINE)
    helpers = {name: code for file, _ in beside for name, code in statements(f"{folder}/{file}").items()}
    # Two of those modules may define one name, and then the import tells which is meant.
    for file, imported in beside:
        defined = statements(f"{folder}/{file}")
        helpers |= {name: defined[name] for name in re.findall(r"\w+", imported) if name in defined}
    return helpers | statements(module)


@cache
def code_of_test(test: str) -> str:
    """The test `folder/file:name`, with all that it uses from its own file and from the helpers beside it."""
    path, _, name = test.partition(":")
    folder, _, file = path.rpartition("/")
    defined = _with_helpers(f"tests/{folder}/test_{file}")
    assert f"test_{name}" in defined, f"there is no test {test}"
    used = [f"test_{name}"]
    for one in used:
        used += sorted(set(re.findall(r"\w+", defined[one])) & defined.keys() - set(used))
    return "".join(defined[one] for one in used)


@cache
def _words(code: str) -> set[str]:
    return set(re.findall(r"[a-z0-9]+", code.replace("_", "").lower()))


def names(code: str, word: str) -> bool:
    """Whether code has the word: a key as it is, a name also in snake case."""
    return word.replace("_", "").lower() in _words(code) if word.isidentifier() else word.removesuffix("*") in code


def mentions(code: str, claim: Claim) -> bool:
    """Whether code names a claim's field in either way."""
    return names(code, claim.field) or names(code, claim.word)
