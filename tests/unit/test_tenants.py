"""New code does not go around the boundary for what tenants write (docs/design/tenants.md)."""

from __future__ import annotations

import ast

import pytest

from tests.tenants import commands, keys, paths
from tests.tenants.sources import listed, modules


def test_the_node_builds_paths_from_validated_names() -> None:
    parts = {f"{path}: {ast.unparse(part)}" for path, tree in modules("node") for part in paths.unvalidated_parts(tree)}
    unlisted = parts.difference(listed("paths.txt"))
    assert not unlisted, "use below(folder, FileName(...)), or give the reason in tests/tenants/paths.txt"


def test_suggested_commands_are_built_from_validated_parts() -> None:
    trees = modules("kybern/explain", "master", "node")
    parts = {f"{path}: {ast.unparse(part)}" for path, tree in trees for part in commands.unvalidated_parts(tree)}
    unlisted = parts.difference(listed("commands.txt"))
    assert not unlisted, "use argument(...), or give the reason in tests/tenants/commands.txt"


def imports_re(node: ast.AST) -> bool:
    """Whether a statement imports more of `re` than the type of a match."""
    if isinstance(node, ast.ImportFrom):
        return node.module == "re" and any(alias.name != "Match" for alias in node.names)
    return isinstance(node, ast.Import) and any(alias.name == "re" for alias in node.names)


def test_only_listed_modules_use_backtracking_patterns() -> None:
    trees = modules("kybern/explain", "kybern/backups", "kybern/api/helpers", "master", "node")
    unlisted = {path for path, tree in trees if any(map(imports_re, ast.walk(tree)))}.difference(listed("patterns.txt"))
    assert not unlisted, "use RE2, or see tests/tenants/patterns.txt"


def test_explainers_read_events_only_through_the_cluster_state() -> None:
    readers = {path for path, tree in modules("kybern/explain") if "'EVENTS'" in ast.dump(tree)}
    assert readers == {"kybern/explain/cluster_state.py"}


def test_every_key_that_the_code_names_is_listed_with_its_writer() -> None:
    named = {key for _, tree in modules("kybern", "master", "node") for key in keys.named_keys(tree)}
    assert named == {key for _, _, key in keys.listed_keys()}, "update tests/tenants/keys.txt"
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
    assert list(find(ast.parse(bad)))
    assert not list(find(ast.parse(good)))
