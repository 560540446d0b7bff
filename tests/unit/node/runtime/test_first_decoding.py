"""Types that threads decode. msgspec crashes if two threads use a type for the first time at once."""

import subprocess
import sys

import pytest

# Each reload makes new types. Frequent switches let one thread meet another's half-built description of them.
RACE = """
import importlib, resource, sys, threading, msgspec
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
module, name, document = importlib.import_module(sys.argv[1]), sys.argv[2], msgspec.json.decode(sys.argv[3])
sys.setswitchinterval(1e-5)

def convert():
    barrier.wait()
    msgspec.convert(document, getattr(module, name))

for _ in range(30):
    importlib.reload(module)
    barrier = threading.Barrier(3)
    threads = [threading.Thread(target=convert) for _ in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
"""


@pytest.mark.parametrize(
    ("module", "name", "document"),
    [
        ("kybern.host.crio", "_Document", '{"crio": {}}'),
        ("node.runtime.cdi", "_Spec", '{"kind": "a/b", "devices": [{"name": "c"}]}'),
    ],
)
def test_threads_may_be_the_first_to_decode_a_type(module: str, name: str, document: str) -> None:
    ended = subprocess.run([sys.executable, "-c", RACE, module, name, document], capture_output=True, check=False)
    assert ended.returncode == 0, ended.stderr
