"""No program fails unnoticed: a function that takes over the check of an exit code reads it, or is listed here."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
_STARTS = re.compile(r"\b(subprocess\.(run|Popen|call|getoutput)|create_subprocess_\w+|os\.(system|popen))$")
_MAY_START = re.compile(r"subprocess|check=False|os\.system|os\.popen")

# The functions that do not read the exit code of a program, and how a failure shows all the same.
NOT_READ = {
    "cli/cluster/fleet/connection/shell.py _started": (
        "the script prints its exit code, and output without one is an error"
    ),
    "cli/cluster/fleet/connection/ssh.py _log_in": (
        "an ssh that ends without the greeting is an error, whatever its code"
    ),
    "cli/cluster/fleet/connection/ssh.py _hostname": (
        "the login has just read the same settings; the typed name is the default"
    ),
    "cli/cluster/host/systemd.py stop": "`reset-failed` fails for a unit that has not failed and is not loaded",
    "cli/data/volumes/archives.py find_tar": "a tar that has no version fails when it packs",
    "cli/data/volumes/targets.py __init__": "`finish` reads the code",
    "kybern/backups/steps.py run_on_directory": "its callers read the code",
    "cli/replacing.py _problem": "the code follows the findings; output that is no JSON is a problem",
    "kybern/daemon.py _systemctl": "the code only repeats the state that is printed",
    "kybern/host/installer.py _output_of": "the code only repeats the state that is printed",
    "master/rest/actions/handler.py _start": "its caller reads the code",
    "master/virtual_address/helper.py connect": "a helper that ends closes its socket",
    "node/backup/archives/unpacker.py start": "`finish` reads the code",
    "node/standby/handover.py _start": "a keeper that ends closes its input, and the agent starts another",
    "node/volumes/replicated/drbd.py load_module": "/proc/drbd is read back",
    "node/volumes/replicated/drbd.py _change": "the read only waits for the disk, and an error is an answer too",
    "node/volumes/replicated/drbd.py _settings": "a resource that does not exist has no settings",
    "node/volumes/replicated/drbd.py start": "a loop device that stays is used again at the next start",
    "node/volumes/replicated/drbd.py mount": "the folder may exist, and the mount fails without it",
    "node/volumes/replicated/drbd.py demote": "`drbdsetup secondary` fails if a mount stays",
    "node/volumes/replicated/flushes.py _holder": "a device that does not exist has no filter",
}


def unread(source: str) -> Iterator[str]:
    """The functions that start a program which may fail without an exception, and do not read its exit code."""
    for function in ast.walk(ast.parse(source)):
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            nodes = list(ast.walk(function))
            dropped = {_call_in(node.value) for node in nodes if isinstance(node, ast.Expr)}
            starts = [node for node in nodes if _is_unchecked(node)]
            reads = any(_reads_code(node) for node in nodes if node not in dropped)
            if starts and (not reads or dropped.intersection(starts)):
                yield function.name


def _call_in(node: ast.AST) -> ast.AST:
    return node.value if isinstance(node, ast.Await) else node


def _is_unchecked(node: ast.AST) -> bool:
    if not isinstance(node, ast.Call):
        return False
    check = next((ast.unparse(each.value) for each in node.keywords if each.arg == "check"), "")
    return check == "False" or (check != "True" and _STARTS.search(ast.unparse(node.func)) is not None)


def _reads_code(node: ast.AST) -> bool:
    if isinstance(node, ast.Call):
        return isinstance(node.func, ast.Attribute) and node.func.attr in ("wait", "poll")
    return isinstance(node, ast.Attribute) and node.attr == "returncode"


def test_each_exit_code_is_read_or_has_a_reason() -> None:
    found = {
        f"{path.relative_to(ROOT)} {name}"
        for package in ("kybern", "master", "node", "store", "cli")
        for path in (ROOT / package).rglob("*.py")
        if _MAY_START.search(source := path.read_text())
        for name in unread(source)
    }
    assert found == NOT_READ.keys(), "use kybern.command.run, and name the harmless codes in `accept`"


@pytest.mark.parametrize(
    ("body", "is_unread"),
    [
        ("return run(words, check=False).stdout", True),
        ("return subprocess.run(words).stdout", True),
        ("process = subprocess.Popen(words); process.wait()", True),
        ("await host.run(one, check=False); return run(other, check=False).returncode", True),
        ("return run(words, check=False).returncode", False),
        ("process = await asyncio.create_subprocess_exec(word); return await process.wait()", False),
        ("subprocess.run(words, check=True); run(words, accept=(1,))", False),
    ],
)
def test_the_search_finds_a_dropped_exit_code(body: str, is_unread: bool) -> None:
    assert list(unread(f"async def f(): {body}")) == ["f"] * is_unread
