"""The parts of each tier. A part is one process: pytest on some paths, or a checker such as mypy.

A test file belongs to the part with the longest path that holds it. One part has the path `tests`, so no file is left
out. Outside tests/lab, a test that is marked `slow` moves from a quick part to the part `marked-slow`.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from tests.seeds import ALL_EXAMPLES

ROOT = Path(__file__).parents[2]


@dataclass(frozen=True)
class Part:
    """A process of a tier. The first word of its command is a program of the virtual environment."""

    name: str
    command: tuple[str, ...]
    environment: Mapping[str, str] = field(default_factory=dict)
    # Whether it gets a network with only loopback. The made-up addresses of unit tests may be somebody's real ones,
    # and Chromium drops its connections whenever a lab adds a link to the machine.
    loopback: bool = False
    # What its tests need (tests/needs.py), as far as that is worth saying before the run begins.
    needs: tuple[str, ...] = ()
    # Packages of Debian 13 whose programs it uses instead of this machine's (tests/debian_programs.py).
    debian_13_packages: tuple[str, ...] = ()

    @property
    def is_pytest(self) -> bool:
        return self.command[0] == "pytest"

    def repeating(self, test: str) -> str:
        """The command that repeats a test, or the whole part if `test` is empty."""
        words = [".venv/bin/python", "-m", "tests.tiers", self.name]
        return shlex.join([*words, "--only", test] if test else words)


_UNIT = {
    "unit-node": ["tests/unit/node"],
    "unit-kybern": ["tests/unit/kybern", "tests/unit/cli"],
    "unit": ["tests/unit"],
    "property": ["tests/property"],
}
_CLUSTER = {
    "cluster": ["tests/lab/cluster/test_kubectl.py", "tests/lab/cluster/test_faults.py"],
    "outcomes": ["tests/fault/outcomes"],
}
# In two halves, because short parts keep both cores busy to the end of a run.
_COMPOSE = sorted(str(file.relative_to(ROOT)) for file in ROOT.glob("tests/integration/control/test_compose_*.py"))
_INTEGRATION = {
    "compose-1": _COMPOSE[::2],
    "compose-2": _COMPOSE[1::2],
    "control-plane": ["tests/integration/apiserver", "tests/integration/control"],
    "integration": ["tests"],
    "store": ["tests/integration/store"],
}
# The longest parts begin first.
_SLOW = {
    "machines": ["tests/lab/machines"],
    "debian-13": ["tests/vm"],
    "nodes": ["tests/lab"],
    "faults": ["tests/fault"],
    "cluster-features": ["tests/lab/cluster"],
    "upgrades": ["tests/lab/machines/test_upgrade.py"],
    "two-upgrades": ["tests/lab/machines/test_larger_jump.py"],
    "safe-defaults": ["tests/lab/machines/test_safe_defaults.py"],
    "tutorial": ["tests/lab/machines/test_tutorial.py"],
    "volume-backups": ["tests/lab/cluster/test_volume_backups.py"],
    "compose-week": ["tests/lab/cluster/test_compose_week.py"],
    "store-commands": ["tests/conformance"],
    "network": ["tests/lab/network"],
    "browser": ["tests/integration/ui"],
    "crawl": ["tests/integration/ui/test_crawl.py"],
    "guides": ["tests/lab/guides"],
}
# The slow parts that CI runs for every change.
_CORE = ("guides", "tutorial", "upgrades", "volume-backups", "browser")
# The parts that mostly wait begin first, and the others follow from long to short, so that no core is idle at the end.
_QUICK_ORDER = (
    *("integration", "store", "cluster", "outcomes"),
    *("control-plane", "property", "unit", "compose-1", "compose-2", "unit-kybern", "unit-node"),
)
_PATHS = _UNIT | _CLUSTER | _INTEGRATION | _SLOW
# Sets have the same order in every run, so that tests on virtual time are repeatable.
_REPEATABLE = {"PYTHONHASHSEED": "1"}


def _ignoring(own: list[str], others: Mapping[str, list[str]]) -> list[str]:
    """The arguments of pytest for the paths `own`, without what lies in them and belongs to other parts."""
    inner = [path for paths in others.values() for path in paths if any(path.startswith(f"{o}/") for o in own)]
    return [*own, *(f"--ignore={path}" for path in inner)]


def _tests(name: str) -> Part:
    paths = _PATHS[name]
    markers = "not long" if name in _SLOW or name in _CLUSTER else "not slow and not long"
    command = ("pytest", *_ignoring(paths, _PATHS), "-m", markers)
    if paths[0].startswith(("tests/lab", "tests/fault", "tests/vm")):
        return Part(
            name, command, needs=("lab", "history") if "upgrade" in name or name == "safe-defaults" else ("lab",)
        )
    return Part(name, command, _REPEATABLE, loopback=name in _UNIT or name in ("browser", "crawl"))


_STYLE = [Part("ruff", ("ruff", "check", ".")), Part("format", ("ruff", "format", "--check", "."))]
_IMPORTS = Part("imports", ("lint-imports",))
_TYPES = Part("mypy", ("python", "-m", "tests.tiers.type_check"))
_ALL_TYPES = Part("mypy-all", (*_TYPES.command, "--all"))
_SITE = Part("site", ("zensical", "build", "--clean", "--strict"))
_MARKED_SLOW = Part("marked-slow", ("pytest", *_ignoring(["tests"], _SLOW), "-m", "slow"), _REPEATABLE, loopback=True)
_ALL_EXAMPLES = Part(
    "all-examples",
    ("pytest", "tests/property", "-m", "hypothesis and not slow and not long"),
    _REPEATABLE | {ALL_EXAMPLES: "1"},
    loopback=True,
)
_ON_ETCD = Part(
    "on-etcd",
    ("pytest", *_CLUSTER["cluster"], "-k", "example_runs or test_scaling or loss_of_a_leader"),
    {"KYBERN_TEST_STORE": "etcd"},
    needs=("lab", "etcd"),
)
# A new machine gets containerd, and the other parts of the core run on Docker.
_ON_CONTAINERD = Part(
    "on-containerd",
    (
        *("pytest", "-m", "not long", "tests/lab/runtime/test_image_mounts.py"),
        *("tests/lab/cluster/test_compose_verbs.py", "tests/lab/cluster/test_input.py"),
    ),
    {"KYBERN_TEST_CLUSTER_RUNTIME": "containerd"},
    needs=("lab",),
)
# CI runs on Debian 12. These parts repeat tests with the programs that a new server has.
_ON_HAPROXY_3 = Part(
    "on-haproxy-3",
    (
        *("pytest", "-m", "not long", "tests/integration/logs", "tests/integration/node/test_haproxy.py"),
        *sorted(str(file.relative_to(ROOT)) for file in ROOT.glob("tests/integration/node/test_ingress_*.py")),
    ),
    _REPEATABLE,
    debian_13_packages=("haproxy",),
)
_NETWORK_ON_DEBIAN_13 = Part(
    "network-on-debian-13",
    ("pytest", "-m", "not long", "tests/lab/network"),
    needs=("lab",),
    debian_13_packages=("conntrack", "haproxy", "iproute2", "iptables", "nftables", "wireguard-tools"),
)
_RUNTIMES_ON_DEBIAN_13 = Part(
    "runtimes-on-debian-13",
    ("pytest", "-m", "not long", "tests/lab/runtime", "tests/lab/volumes/test_contents.py"),
    needs=("lab",),
    debian_13_packages=("containerd", "docker-cli", "docker.io", "runc", "tar"),
)
_ON_DEBIAN_13 = (_NETWORK_ON_DEBIAN_13, _RUNTIMES_ON_DEBIAN_13, _ON_HAPROXY_3)

TIERS = {
    "lint": [*_STYLE, _IMPORTS, _ALL_TYPES],
    "check": [*_STYLE, _IMPORTS, _ALL_TYPES, *map(_tests, _UNIT)],
    "quick": [*_STYLE, _IMPORTS, _TYPES, *map(_tests, _QUICK_ORDER), _SITE],
    "core": [*map(_tests, _CORE), _ON_CONTAINERD, _ON_HAPROXY_3, _ALL_TYPES],
    "slow": [_MARKED_SLOW, *map(_tests, _SLOW), *_ON_DEBIAN_13, _ALL_EXAMPLES, _ON_ETCD, _ON_CONTAINERD, _ALL_TYPES],
}
PARTS = {part.name: part for tier in TIERS.values() for part in tier}
