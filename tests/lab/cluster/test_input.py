"""Input arrives whole: commands store the same bytes, and end with the same code, as under a real Docker."""

from __future__ import annotations

import hashlib
import json
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from lab.environment import environment
from tests.lab.cluster.clusters import TIMEOUT, Cluster
from tests.lab.cluster.stream_cases import STORED, Case, generate
from tests.lab.engine import engine

IMAGE = "kybern/busybox:1"
FILE = f"""
services:
  db: {{image: "{IMAGE}", command: sleep 9000, stop_grace_period: 1s, volumes: ["data:/data"]}}
volumes: {{data: }}
"""
TAKE_STORED = ("sh", "-c", f"md5sum {STORED}; wc -c {STORED}; rm -f {STORED}")
MB = 1_000_000
# Around the sizes of a pipe and of the buffers on the way.
SMALL = (0, 6, 65_537, MB, 10 * MB, 10 * MB)


@dataclass(frozen=True)
class Outcome:
    """What a command has done. `code` is None if it did not end."""

    code: int | None
    stored: bytes
    stdout_digest: str
    complaint: bytes = field(compare=False)


class Sides:
    """One service with a volume, both in a cluster and in a Docker engine."""

    def __init__(self, cluster: Cluster, docker: str, folder: Path) -> None:
        self._cluster = cluster
        self.folder = folder
        self._variables = {**os.environ, **environment(cluster.lab), "DOCKER_HOST": docker}
        self.namespace = f"input-{os.urandom(3).hex()}"
        self.compose = (str(Path(sys.executable).parent / "kybern"), "compose", "-p", self.namespace)
        self.kubectl = (str(cluster.program), f"--cache-dir={folder}/cache", f"--namespace={self.namespace}")
        self._docker_run = ("docker", "run", "--network=none", "--log-driver=none", "--volume=data:/data")
        self.pod = ""

    def start(self) -> None:
        (self.folder / "compose.yaml").write_text(FILE)
        self.succeed(*self.compose, "up", "--wait")
        self.succeed(*self._docker_run, "--detach", "--name=db", "busybox", "sleep", "9000")
        (pod,) = self._cluster.get("pods", f"--namespace={self.namespace}")["items"]
        self.pod = pod["metadata"]["name"]
        self._claim = next(each for each in pod["spec"]["volumes"] if "persistentVolumeClaim" in each)

    def succeed(self, *command: str, given: bytes = b"") -> bytes:
        done = self._run(command, given)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def under_docker(self, case: Case) -> Outcome:
        start = ("docker", "exec", "-i", "db") if "exec" in case.way else (*self._docker_run, "--rm", "-i", "busybox")
        return self._outcome([*start, "sh", "-c", case.script], case, ("docker", "exec", "db"))

    def under_kybern(self, case: Case) -> Outcome:
        words, inside = ("sh", "-c", case.script), (*self.kubectl, "exec", self.pod, "--")
        match case.way:
            case "compose exec":
                command = [*self.compose, "exec", "-T", "db", *words]
            case "compose run":
                command = [*self.compose, "run", "--rm", "-T", "db", *words]
            case "kubectl exec":
                command = [*self.kubectl, "exec", "-i", self.pod, "--", *words]
            case "kubectl exec over SPDY":
                older = ("env", "KUBECTL_REMOTE_COMMAND_WEBSOCKETS=false")
                command = [*older, *self.kubectl, "exec", "-i", self.pod, "--", *words]
            case "kubectl attach":
                command = [*self.kubectl, "attach", "--quiet", "-i", self._start_pod(words)]
        return self._outcome(command, case, inside)

    def _start_pod(self, command: Sequence[str]) -> str:
        name = f"attached-{os.urandom(3).hex()}"
        mount = {"name": self._claim["name"], "mountPath": "/data"}
        container = {"name": "main", "image": IMAGE, "command": command, "volumeMounts": [mount]}
        spec = {
            "containers": [{**container, "stdin": True, "stdinOnce": True}],
            "volumes": [self._claim],
            "restartPolicy": "Never",
            "terminationGracePeriodSeconds": 1,
        }
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
        self.succeed(*self.kubectl, "create", "--validate=false", "-f", "-", given=json.dumps(pod).encode())
        self._cluster.until_running(self.namespace, name)
        return name

    def _outcome(self, command: Sequence[str], case: Case, inside: Sequence[str]) -> Outcome:
        try:
            done = self._run(command, case.input())
            code, stdout, stderr = done.returncode, done.stdout, done.stderr
        except subprocess.TimeoutExpired:
            code, stdout, stderr = None, b"", b""
        return Outcome(code, self.succeed(*inside, *TAKE_STORED), hashlib.sha256(stdout).hexdigest(), stderr[-200:])

    def _run(self, command: Sequence[str], given: bytes) -> subprocess.CompletedProcess[bytes]:
        return subprocess.run(
            command,
            input=given,
            cwd=self.folder,
            env=self._variables,
            capture_output=True,
            check=False,
            timeout=TIMEOUT,
        )


@pytest.fixture
def sides(cluster: Cluster, tmp_path: Path) -> Iterator[Sides]:
    with engine() as docker:
        docker.load_busybox()
        both = Sides(cluster, docker.endpoint, tmp_path)
        try:
            both.start()
            yield both
        finally:
            cluster.kubectl("delete", "namespace", both.namespace, "--wait=false", "--ignore-not-found")


def verdict(expected: Outcome, actual: Outcome) -> str:
    if actual == expected:
        return "equal"
    return "failed" if actual.code not in (0, None, expected.code) and actual.complaint else "wrong"


def compare(sides: Sides, cases: Sequence[Case]) -> None:
    """A failure with a message would lose no data, but these runtimes have no reason for one."""
    verdicts: Counter[str] = Counter()
    differences = []
    for case in cases:
        expected, actual = sides.under_docker(case), sides.under_kybern(case)
        verdicts[verdict(expected, actual)] += 1
        if actual != expected:
            differences.append(f"{verdict(expected, actual)}: {case}\n  Docker: {expected}\n  Kybern: {actual}")
    print(dict(verdicts))
    assert not differences, "\n".join(differences)


def test_commands_that_close_or_ignore_their_streams_do_as_under_docker(sides: Sides) -> None:
    dump = f"exec cat >{STORED}"
    compare(sides, [Case("compose exec", dump, 100 * MB), Case("compose run", dump, 10 * MB), *generate(1, 10, SMALL)])


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2, 6))
def test_many_commands_with_large_inputs_do_as_under_docker(sides: Sides, seed: int) -> None:
    compare(sides, generate(seed, 25, (*SMALL, 100 * MB)))


def test_cp_stores_a_large_file_whole(sides: Sides) -> None:
    data = os.urandom(20 * MB)
    (sides.folder / "dump").write_bytes(data)
    for copy in (
        (*sides.compose, "cp", "dump", f"db:{STORED}"),
        (*sides.kubectl, "cp", "dump", f"{sides.pod}:{STORED}"),
    ):
        sides.succeed(*copy)
        stored = sides.succeed(*sides.kubectl, "exec", sides.pod, "--", *TAKE_STORED)
        assert stored.split()[0].decode() == hashlib.md5(data, usedforsecurity=False).hexdigest()
