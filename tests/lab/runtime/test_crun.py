"""Which program starts a pod. A script that notes its calls and runs runc stands in for crun."""

from __future__ import annotations

import shutil
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from node.runtime.interface import ContainerRuntimeError
from tests.lab.runtime.backends import BACKENDS, Backend, runtime_on
from tests.lab.runtime.pods import Pods
from tests.lab.runtime_process import SYSTEMD_DRIVER


async def new_agent(stack: AsyncExitStack, backend: Backend) -> Pods:
    pods = Pods(runtime_on(backend))
    stack.push_async_callback(pods.runtime.close)
    stack.push_async_callback(pods.close)
    await pods.runtime.prepare()
    return pods


@pytest.mark.parametrize("kind", ["docker", "containerd"])
async def test_crun_is_used_after_a_trial_and_a_pod_keeps_its_runtime(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program, calls, broken = tmp_path / "crun", tmp_path / "calls", tmp_path / "broken"
    program.write_text(f"""#!/bin/sh
        case "$*" in *" create "*) [ ! -e {broken} ] || exit 1; echo "$*" >>{calls} ;; esac
        exec {shutil.which("runc")} "$@"
    """)
    program.chmod(0o755)
    calls.touch()
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    async with AsyncExitStack() as stack:
        backend = stack.enter_context(BACKENDS[kind]())
        backend.load_busybox()
        pods = await new_agent(stack, backend)
        first, chosen = await pods.sandbox(), await pods.sandbox(runtime_handler="other")
        assert chosen.id not in calls.read_text()
        assert (first.id in calls.read_text()) != SYSTEMD_DRIVER
        if SYSTEMD_DRIVER:
            return

        broken.touch()
        with pytest.raises(ContainerRuntimeError):
            await pods.sandbox()
        second = await pods.sandbox()
        broken.unlink()
        assert await pods.start("true", sandbox=first) in calls.read_text()

        pods = await new_agent(stack, backend)
        assert (await pods.sandbox(attempt=1)).id in calls.read_text()
        assert await pods.start("true", sandbox=second) not in calls.read_text()


# What a stand-in for crun does to the file that describes a container's main process, or a command in it. A `kill` that
# fails in that process stands for AppArmor's denial, which needs another kernel (tests/vm/stock has the real one).
DENY_SIGNALS = """
import json, sys
from pathlib import Path

broken, *words = sys.argv[1:]
if broken in words:
    is_exec = broken == "exec"
    path = Path(words[words.index("--process") + 1] if is_exec else words[words.index("--bundle") + 1] + "/config.json")
    document = json.loads(path.read_text())
    process = document if is_exec else document["process"]
    if process.get("noNewPrivileges") and "-c" in process["args"]:
        process["args"][-1] = "kill() { echo Permission denied >&2; false; }; " + process["args"][-1]
        path.write_text(json.dumps(document))
"""


@pytest.mark.parametrize("broken", ["create", "exec"])
@pytest.mark.parametrize("kind", ["docker", "containerd"])
async def test_a_crun_under_which_hardened_containers_cannot_signal_is_not_used(
    kind: str, broken: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    program, denying = tmp_path / "crun", tmp_path / "deny.py"
    program.write_text(f"""#!/bin/sh
        [ ! -e {denying} ] || {sys.executable} {denying} {broken} "$@"
        exec {shutil.which("runc")} "$@"
    """)
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    async with AsyncExitStack() as stack:
        backend = stack.enter_context(BACKENDS[kind]())
        pods = await new_agent(stack, backend)
        earlier = await pods.sandbox()
        assert not await pods.runtime.is_sandbox_unfit(earlier.id)

        denying.write_text(DENY_SIGNALS)
        pods = await new_agent(stack, backend)
        later = await pods.sandbox(attempt=1)
        assert not await pods.runtime.is_sandbox_unfit(later.id)
        assert await pods.runtime.is_sandbox_unfit(earlier.id) != SYSTEMD_DRIVER
        assert ("Permission denied" in caplog.text) != SYSTEMD_DRIVER
        assert {sandbox.id for sandbox in await pods.runtime.sandboxes()} == {earlier.id, later.id}
        assert not await pods.runtime.containers()
