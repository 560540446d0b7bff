"""`python -m tests.fault.starved`: a rollout and a backup on one machine with 1 GiB and a quarter of a core.

The cluster has the default timings. A pod wants all of the CPU, and now and then the machine gets none. The run fails
when a command fails, the master loses its leadership, or the node stops being ready. It needs root.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

from lab.cluster import lifecycle
from lab.cluster.state import CONTAINERD, Lab
from lab.environment import environment
from lab.host.names import Names
from lab.kubectl import ensure_kubectl
from lab.paths import kybern_home
from lab.progress import Progress
from tests.fault.starved.machine import HOST, Machine
from tests.lab.labs import ROOT

_COMMAND_TIMEOUT = 1200.0
_STALL_INTERVAL = 30.0


class Trial:
    """The commands of a user, who has a machine of their own. A failure raises AssertionError."""

    def __init__(self, lab: Lab, machine: Machine, stall: float) -> None:
        self._lab = lab
        self._machine = machine
        self._stall = stall
        path = os.pathsep.join([str(ensure_kubectl().parent), str(Path(sys.executable).parent), os.environ["PATH"]])
        self._variables = os.environ | environment(lab) | {"PATH": path, "DESTINATION": str(lab.folder / "backups")}

    def run(self) -> None:
        (self._lab.folder / "backups").mkdir()
        self._type(f"kubectl wait node/{HOST} --for=condition=Ready --timeout=20m")
        self._type('kybern config set "volume_backup.destination=$DESTINATION"')
        self._type("kubectl apply --filename examples/hello.yaml --filename tests/fault/starved/data.yaml")
        self._type("kubectl rollout status deployment/hello")
        self._type("kubectl wait pod/data --for=condition=Ready --timeout=20m")
        assert self._machine.holds_pods(), "the pods run outside of the limits"
        self._type("kubectl set image deployment/hello hello=kybern/hello:2")
        self._type("kubectl rollout status deployment/hello")
        self._type("kybern backup run")
        events = self._type("kubectl get events --all-namespaces --field-selector reason=NodeNotReady --no-headers")
        assert not events, f"the node was not ready: {events}"

    def _type(self, line: str) -> str:
        """The output of a command that must succeed. The machine stalls while the command runs."""
        began, output = time.monotonic(), None
        with subprocess.Popen(
            ["sh", "-c", f"exec {line}"], cwd=ROOT, env=self._variables, stdout=subprocess.PIPE, text=True
        ) as command:
            try:
                while output is None:
                    assert time.monotonic() - began < _COMMAND_TIMEOUT, f"`{line}` does not end"
                    with contextlib.suppress(subprocess.TimeoutExpired):
                        output = command.communicate(timeout=_STALL_INTERVAL)[0]
                    log = self._lab.log(HOST, "master").read_text()
                    assert "no longer leads" not in log, f"the master has lost its leadership during `{line}`"
                    if output is None and self._stall:
                        self._machine.stall(self._stall)
            finally:
                command.kill()
        print(f"{time.monotonic() - began:4.0f} s  {line}", flush=True)
        assert command.returncode == 0, f"`{line}` has failed: {output}"
        return output


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.fault.starved", description=__doc__.splitlines()[0])
    parser.add_argument("--cores", type=float, default=0.25)
    parser.add_argument("--stall", type=float, default=10.0, help="seconds without CPU after each 30 s (default: 10)")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    logs = os.environ.setdefault("KYBERN_LAB_KEEP_LOGS", str(kybern_home() / "results"))
    names, progress = Names(f"starved{os.getpid()}"), Progress()
    with contextlib.ExitStack() as stack:
        stack.callback(lifecycle.down, names, progress)
        lab = lifecycle.up(names, 1, 0, progress, runtime=CONTAINERD)
        machine = Machine(lab, options.cores)
        with progress.step("the machine starts within its limits"):
            machine.start()
        # Processes need CPU time to end.
        stack.callback(machine.limit_cpu, 1.0)
        try:
            Trial(lab, machine, options.stall).run()
        except AssertionError as error:
            print(f"failed: {error}\nThe daemons' logs are kept in {logs}/{names.lab}.")
            return 1
    print("ok")
    return 0


if __name__ == "__main__":
    sys.exit(main())
