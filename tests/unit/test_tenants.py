"""New code does not go around the boundary for what tenants write (docs/design/tenants.md)."""

from __future__ import annotations

import ast
from dataclasses import dataclass, field

import pytest

from tests.tenants import commands, keys, paths
from tests.tenants.sources import listed, modules, nodes_of

_SUGGESTS_COMMANDS = ("kybern/explain/", "master/", "node/")
_MATCHES_TENANTS_TEXT = (
    "kybern/explain/",
    "master/explain/",
    "kybern/backups/",
    "kybern/api/helpers/",
    "kybern/api/records/",
    "master/",
    "node/",
)


@dataclass
class Found:
    """What the checks have found in the source."""

    path_parts: set[str] = field(default_factory=set)
    command_parts: set[str] = field(default_factory=set)
    users_of_re: set[str] = field(default_factory=set)
    readers_of_events: set[str] = field(default_factory=set)
    keys: set[str] = field(default_factory=set)


def imports_re(node: ast.AST) -> bool:
    """Whether a statement imports more of `re` than the type of a match."""
    if isinstance(node, ast.ImportFrom):
        return node.module == "re" and any(alias.name != "Match" for alias in node.names)
    return isinstance(node, ast.Import) and any(alias.name == "re" for alias in node.names)


@pytest.fixture(scope="module")
def found() -> Found:
    """Parsing takes seconds, and all trees together would take much memory, so the checks share one pass."""
    found = Found()
    for path, nodes in modules("kybern", "master", "node", "cli"):
        found.keys.update(keys.named_keys(nodes))
        if path.startswith("node/"):
            found.path_parts.update(f"{path}: {ast.unparse(part)}" for part in paths.unvalidated_parts(nodes))
        if path.startswith(_SUGGESTS_COMMANDS):
            found.command_parts.update(f"{path}: {ast.unparse(part)}" for part in commands.unvalidated_parts(nodes))
        if path.startswith(_MATCHES_TENANTS_TEXT) and any(map(imports_re, nodes)):
            found.users_of_re.add(path)
        if path.startswith(("kybern/explain/", "master/explain/")) and "'EVENTS'" in ast.dump(nodes[0]):
            found.readers_of_events.add(path)
    return found


def test_the_node_builds_paths_from_validated_names(found: Found) -> None:
    unlisted = found.path_parts.difference(listed("paths.txt"))
    assert found.path_parts
    assert not unlisted, "use below(folder, FileName(...)), or give the reason in tests/tenants/paths.txt"


def test_suggested_commands_are_built_from_validated_parts(found: Found) -> None:
    unlisted = found.command_parts.difference(listed("commands.txt"))
    assert found.command_parts
    assert not unlisted, "use argument(...), or give the reason in tests/tenants/commands.txt"


def test_only_listed_modules_use_backtracking_patterns(found: Found) -> None:
    assert found.users_of_re
    assert not found.users_of_re.difference(listed("patterns.txt")), "use RE2, or see tests/tenants/patterns.txt"


def test_explainers_read_events_only_through_the_cluster_state(found: Found) -> None:
    assert found.readers_of_events == {"master/explain/cluster_state.py"}


def test_every_key_that_the_code_names_is_listed_with_its_writer(found: Found) -> None:
    assert found.keys == {key for _, _, key in keys.listed_keys()}, "update tests/tenants/keys.txt"
    assert {writer for writer, _, _ in keys.listed_keys()} == {"tenant", "owner", "server", "node", "cluster", "none"}


@pytest.mark.parametrize(
    ("find", "bad", "good"),
    [
        (paths.unvalidated_parts, 'folder / f"{uid}.json"', 'below(folder / "pods", FileName(uid))'),
        (paths.unvalidated_parts, 'Path(f"{folder}/{uid}")', "Path(folder, DATA)"),
        (paths.unvalidated_parts, "os.path.join(folder, uid)", 'folder.joinpath("pods")'),
        (paths.unvalidated_parts, 'run("rm", f"{self.folder}/{uid}")', 'run("rm", f"{self.folder}/{FileName(uid)}")'),
        (paths.unvalidated_parts, 'read(f"/sys/block/{name}/stat")', 'log(f"/dev/{name} is busy")'),
        (paths.unvalidated_parts, 'read(folder + "/" + name)', 'log(namespace + "/" + name)'),
        (commands.unvalidated_parts, 'kubectl("", "get", name)', 'kubectl("", "get", argument(name))'),
        (commands.unvalidated_parts, 'f"kybern why pdb/{name}"', 'command_line("kybern", "why", f"pdb/{name}")'),
        (commands.unvalidated_parts, 'f"Run `docker pull {image}`"', 'f"Run `docker ps` on {machine}"'),
        (keys.named_keys, 'KEY = "kybern.io/new"', 'VERSION = "kybern.io/v1"'),
        (keys.named_keys, 'pod.metadata.labels.get("new")', 'spec.get("new")'),
    ],
)
def test_the_checks_tell_bad_code_from_good(find, bad: str, good: str) -> None:
    assert list(find(nodes_of(bad)))
    assert not list(find(nodes_of(good)))
