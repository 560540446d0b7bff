"""uvloop starts programs by fork(2). gRPC must not go on working in the child, where it aborts now and then."""

import os
import subprocess
import sys

PROGRAM = """
import os
import kybern
import grpc

with grpc.insecure_channel("unix:/nowhere"):
    if (pid := os.fork()) == 0:
        os._exit(len(os.listdir("/proc/self/task")))
    print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
"""


def test_grpc_starts_no_threads_in_a_forked_child() -> None:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("GRPC_")}
    done = subprocess.run([sys.executable, "-c", PROGRAM], env=environment, capture_output=True, text=True, check=True)
    assert done.stdout == "1\n", done.stderr
