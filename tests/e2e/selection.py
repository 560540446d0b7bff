"""Which tests of the suite are run, and why the others are not. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Literal

import msgspec

EXCLUSIONS = Path(__file__).with_name("exclusions.toml")
SUITES = {
    "conformance": r"\[Conformance\]",
    "node": r"\[NodeConformance\]",
    "kubelet": r"^\[k8s\.io\]|\[sig-node\]",
    "api": r"\[sig-api-machinery\]|\[sig-instrumentation\]",
    "apps": r"\[sig-apps\]",
    "auth": r"\[sig-auth\]",
    "cli": r"\[sig-cli\]",
    "network": r"\[sig-network\]",
    "scheduling": r"\[sig-scheduling\]",
    "storage": r"\[sig-storage\]",
    "all": r".",
}
# These disturb others: they fill nodes, or taint them.
SERIAL = "[Serial]"
# Linux takes 128 KiB.
MAX_PATTERN_BYTES = 120_000


class Exclusion(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Tests that are not run; `exclusions.toml` explains the fields."""

    kind: Literal["kubernetes", "machine", "deliberate"]
    reason: str
    tests: tuple[str, ...]
    runtime: str = ""
    unsafe: bool = False

    @property
    def pattern(self) -> str:
        return "|".join(self.tests)


def exclusions(runtime: str, *, unsafe_only: bool = False) -> list[Exclusion]:
    """Those that hold for a runtime."""
    listed = msgspec.toml.decode(EXCLUSIONS.read_bytes(), type=dict[str, list[Exclusion]])["exclude"]
    return [entry for entry in listed if entry.runtime in ("", runtime) and (entry.unsafe or not unsafe_only)]


def select(names: Iterable[str], focus: str, skip: str, excluded: list[Exclusion]) -> dict[str, Exclusion | None]:
    """The tests that match `focus` and not `skip`, each with the first exclusion that matches it."""
    return {
        name: next((entry for entry in excluded if re.search(entry.pattern, name)), None)
        for name in sorted(names)
        if re.search(focus, name) and not (skip and re.search(skip, name))
    }


def focus_on(names: Iterable[str]) -> str:
    """Ginkgo's pattern for just these tests. Anchored and sorted, Go matches it quickly however long it is."""
    escaped = (re.sub(r"[][\\.*^$+?(){}|]", r"\\\g<0>", name) for name in sorted(names))
    return rf"^Kubernetes e2e suite \[Top Level\] (?:{'|'.join(escaped)})$"


def batches(names: list[str]) -> list[list[str]]:
    """The names in groups whose pattern fits into one argument of a program."""
    if len(focus_on(names).encode()) <= MAX_PATTERN_BYTES:
        return [names] if names else []
    return batches(names[::2]) + batches(names[1::2])
