"""Threads may be the first to use a type of msgspec, in each kind of program."""

import ast
import subprocess
import sys

import pytest

from tests.manual import ROOT

# msgspec evaluates the inner annotation while the outer type is half described, and that starts the second thread.
RACE = """
import itertools, resource, threading, msgspec
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
value = {"inner": {"number": 1}}
text, packed = msgspec.json.encode(value), msgspec.msgpack.encode(value)
uses = [
    lambda: msgspec.convert(value, Outer),
    lambda: msgspec.convert([value], type=list[Outer])[0],
    lambda: msgspec.json.decode(text, type=Outer),
    lambda: msgspec.json.Decoder(Outer).decode(text),
    lambda: msgspec.msgpack.decode(packed, type=Outer),
    lambda: msgspec.msgpack.Decoder(Outer).decode(packed),
    lambda: msgspec.toml.decode("inner.number = 1", type=Outer),
    lambda: msgspec.yaml.decode(text, type=Outer),
]

def meanwhile():
    thread.start()
    thread.join(0.05)
    return int

for first, second in itertools.pairwise([*uses, uses[0]]):
    class Inner(msgspec.Struct):
        number: "meanwhile()"
    class Outer(msgspec.Struct):
        inner: Inner
    results = []
    thread = threading.Thread(target=lambda: results.append(second()))
    results.append(first())
    thread.join()
    assert results == [Outer(Inner(1))] * 2
"""
STARTS = {
    "daemon": "import asyncio, kybern.daemon as d; d.run('d', lambda _: asyncio.sleep(0), "
    "log_level='info', log_format='text')",
    "command": "from cli.main import run; run(['why', '--no-such-option'])",
}


@pytest.mark.parametrize("program", STARTS)
def test_a_thread_waits_for_a_type_that_another_describes(program: str) -> None:
    ended = subprocess.run([sys.executable, "-c", STARTS[program] + RACE], capture_output=True, check=False)
    assert ended.returncode == 0, ended.stderr


def test_no_module_keeps_an_unguarded_function_from_its_import() -> None:
    formats = ("json", "msgpack", "toml", "yaml")
    guarded = {"msgspec.convert", *(f"msgspec.{one}.{name}" for one in formats for name in ("decode", "Decoder"))}

    def kept(node: ast.AST) -> set[str]:
        match node:
            case ast.ImportFrom():
                return {f"{node.module}.{each.name}" for each in node.names}
            case ast.Attribute():
                return {ast.unparse(node)}
            case ast.FunctionDef() | ast.AsyncFunctionDef():
                return kept(node.args)
        skipped = (getattr(node, "func", None), getattr(node, "annotation", None))
        return {name for child in ast.iter_child_nodes(node) if child not in skipped for name in kept(child)}

    files = (
        file
        for package in ("kybern", "master", "node", "store", "cli", "lab")
        for file in (ROOT / package).rglob("*.py")
    )
    keeping = [file for file in files if "msgspec" in (text := file.read_text()) and kept(ast.parse(text)) & guarded]
    assert keeping == [ROOT / "kybern/process/decoding.py"]
