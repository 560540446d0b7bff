"""`python -m tests.fault.ca_replacement`: the story, on a lab of its own. The node n3 is off meanwhile."""

from __future__ import annotations

import argparse
import base64
import contextlib
import json
import os
import random
import re
import signal
import time
from pathlib import Path

from lab.cluster import faults, lifecycle
from lab.cluster.state import CONTAINERD, Lab
from lab.errors import LabError
from lab.host import commands
from lab.host.names import Names
from lab.kubectl import ensure_kubectl
from lab.progress import Progress
from tests.fault.ca_replacement.credentials import Credentials, has_ended, is_open
from tests.fault.ca_replacement.laptop import Laptop
from tests.lab.labs import ROOT
from tests.waiting import eventually

REPLACE = ("cluster", "replace-ca", "--yes", "--pause=60")
FINDING = "CaReplacementUnfinished"
_PATIENT = ("node_grace_period=30", "leader_lease=20")
_ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"
# By name, so that every request needs the cluster's DNS too.
_LOAD = "while sleep 0.2; do wget -qO- http://hello.default.svc.cluster.local 2>&1 || echo failed; done"
_TOKEN_SECRET = {
    "apiVersion": "v1",
    "kind": "Secret",
    "metadata": {"name": "ci", "annotations": {"kubernetes.io/service-account.name": "default"}},
    "type": "kubernetes.io/service-account-token",
}


class Story:
    """The steps, which raise AssertionError."""

    def __init__(self, lab: Lab, rng: random.Random) -> None:
        self.lab = lab
        self.laptop = Laptop(lab)
        self._rng = rng
        self._kubectl = str(ensure_kubectl())
        self._admin = [
            f"--kubeconfig={lab.etc('m1') / 'admin.kubeconfig'}",
            f"--context=kubernetes-admin@{lab.file.name}-m1",
        ]

    def kubectl(self, *words: str, stdin: str = "") -> str:
        cache = f"--cache-dir={self.laptop.folder / 'cache'}"
        return commands.run(self._kubectl, cache, *self._admin, *words, stdin=stdin, timeout=200)

    def run(self, kills: int) -> None:
        self._start_load()
        old = self._credentials("old")
        accepted = old.accepted()
        assert {port for _, _, port in accepted} == {2379, 2380, 6443, 6444, 10250}, accepted
        assert len({name for name, _, _ in accepted}) == 9, accepted
        watches, calls = list(old.rest_watches("pod")), list(old.grpc_watches())
        assert all(map(is_open, watches))
        self._switch_off("n3")
        for step in sorted(self._rng.randint(1, 6) for _ in range(kills)):
            self._interrupt(step)
        assert "n3 still trusts the old CA" in self.laptop.type(*REPLACE)
        assert not any(map(is_open, watches))
        assert all(map(has_ended, calls))
        assert FINDING in self.laptop.type("status", "--output=json", check=False)
        faults.power_on(self.lab, "n3")
        self.laptop.off_marker("n3").unlink()
        assert "n3 has caught up" in self.laptop.type(*REPLACE)
        assert not (still := old.accepted()), still
        assert (now := self._credentials("new").accepted()) == accepted, now ^ accepted
        assert self._in_pod("ca.crt") == (self.lab.etc("m1") / "pki/ca.crt").read_text()
        assert FINDING not in self.laptop.type("status", "--output=json", check=False)
        print(f"All {len(accepted)} pairs of a port and an old credential are refused, and the new ones are accepted.")
        self._encrypt()
        answers = self.kubectl("logs", "load").splitlines()
        assert not (failed := [answer for answer in answers if not answer.startswith("hello")]), failed
        assert len(answers) > 100
        print(f"None of {len(answers)} requests failed.")

    def _start_load(self) -> None:
        self.kubectl("cordon", "n3")
        self.kubectl("apply", f"--filename={ROOT / 'examples/hello.yaml'}")
        self.kubectl("rollout", "status", "deployment/hello")
        self.kubectl("create", "--filename=-", stdin=json.dumps(_TOKEN_SECRET))
        self.kubectl("create", "clusterrolebinding", "ci", "--clusterrole=view", "--serviceaccount=default:default")
        self.kubectl("run", "load", "--image=kybern/hello:1", "--restart=Never", "--command", "--", "sh", "-c", _LOAD)
        self.kubectl("wait", "pod/load", "--for=condition=Ready", "--timeout=180s")

    def _in_pod(self, file: str) -> str:
        return self.kubectl("exec", "load", "--", "cat", f"{_ACCOUNT}/{file}")

    def _credentials(self, folder: str) -> Credentials:
        invitation = self.laptop.type("token", "create", "--master", *self._admin).split()
        tokens = {
            "pod": self._in_pod("token"),
            "requested": self.kubectl("create", "token", "default").strip(),
            "secret": base64.b64decode(self.kubectl("get", "secret/ci", "--output=jsonpath={.data.token}")).decode(),
            "join": invitation[invitation.index("--token") + 1],
        }
        return Credentials(self.lab, self.laptop.folder / folder, tokens)

    def _switch_off(self, node: str) -> None:
        self.laptop.off_marker(node).touch()
        assert "would be cut off" in self.laptop.type(*REPLACE, check=False)
        faults.power_off(self.lab, node)
        self.kubectl("wait", f"node/{node}", "--for=condition=Ready=Unknown", "--timeout=180s")

    def _interrupt(self, step: int) -> None:
        """Kill the command a while after it has reached a step, and perhaps something on a master too."""
        with self.laptop.typing(*REPLACE) as process:
            eventually(
                lambda: process.poll() is not None or re.search(f"Step [{step}-6]", self.laptop.output), timeout=900
            )
            deadline = time.monotonic() + self._rng.uniform(0, 5 * len(self.lab.file.masters))
            # The kubeconfig is renewed last. After that, the next command would begin another replacement.
            while time.monotonic() < deadline and "token:" not in self.laptop.kubeconfig.read_text():
                time.sleep(0.05)
            assert process.poll() is None
        victim, host = (
            self._rng.choice(["", "step", "step", "store", "master"]),
            self._rng.choice(self.lab.file.masters),
        )
        if victim == "step":
            self._kill_steps()
        elif victim:
            with contextlib.suppress(LabError):
                faults.kill(self.lab, host, victim, signal.SIGKILL)
        print(f"Killed the command{victim and f' and a {victim}'}.")

    def _kill_steps(self) -> None:
        """Kill what the command has left running on this lab's masters."""
        for master in self.lab.file.masters:
            for pid in commands.run("ip", "netns", "pids", self.lab.names.namespace(master)).split():
                with contextlib.suppress(OSError):
                    if b"kybern\0call\0" in Path(f"/proc/{pid}/cmdline").read_bytes():
                        os.kill(int(pid), signal.SIGKILL)

    def _encrypt(self) -> None:
        secret = self.kubectl("get", "secret/ci", "--output=jsonpath={.data}")
        (first,) = re.findall(r"secretbox/(\S+):", self.laptop.type("cluster", "encrypt"))
        with self.laptop.typing("cluster", "encrypt", "--rotate"):
            eventually(lambda: "to write with" in self.laptop.output, timeout=600)
        output = self.laptop.type("cluster", "encrypt", "--rotate")
        (second,) = re.findall(r"secretbox/(\S+):", output)
        assert second != first
        assert self.kubectl("get", "secret/ci", "--output=jsonpath={.data}") == secret


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--masters", type=int, default=3)
    parser.add_argument("--kills", type=int, default=10)
    parser.add_argument("--seed", type=int, default=random.randrange(1000))
    options = parser.parse_args()
    print(f"The seed is {options.seed}.")
    # As after Ctrl-C, the lab is taken down.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    names = Names(f"ca{os.getpid() % 100000}")
    try:
        lab = lifecycle.up(names, options.masters, 3, Progress(), runtime=CONTAINERD, settings=_PATIENT)
        story = Story(lab, random.Random(options.seed))
        with story.laptop.supervising():
            story.run(options.kills)
    finally:
        lifecycle.down(names, Progress())
    print("ok")


if __name__ == "__main__":
    main()
