"""Tries an OCI runtime with what containers do, before any pod depends on it.

A runtime that starts containers can still break them. Debian 13 has an AppArmor profile for crun, and under
no-new-privileges crun stacks that profile on the container's. The engine's rule for signals does not match the stacked
label, so no process in the container can signal another, and PostgreSQL cannot stop.

The trial's container therefore runs as under Pod Security's `restricted`, with the engine's default profiles. Its main
process sends a signal, and so does a command in it, because a runtime gives the two their labels in different ways.
"""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path

from node.runtime.interface import (
    ContainerConfig,
    ContainerRuntimeError,
    ContainerSecurityContext,
    LogOptions,
    Mount,
    PodIdentity,
    Runtime,
    Sandbox,
    SandboxConfig,
)

# The backends label this pod's sandbox and container as a trial, so that the agent does not remove them as orphans.
POD = PodIdentity("kube-system", "crun-trial", "crun-trial")

# Seconds for each of the two checks.
_TIMEOUT = 60.0
_POLL_INTERVAL = 0.05
# A node may have no image with a shell, so the container borrows the host's programs and libraries.
_HOST_FOLDERS = ("/bin", "/lib", "/lib64", "/usr")
# A stacked label fails without a signal, whose denial would alarm the reader of the kernel's log at each agent's start.
_SIGNAL_A_CHILD = """
if label=$(grep -sF '//&' /proc/self/attr/current); then
  echo "AppArmor has stacked its profiles as $label"; false
else
  sleep 600 >/dev/null 2>&1 & kill $!
fi"""
_RESTRICTED = ContainerSecurityContext(
    user="65534:65534", read_only_root=True, allow_privilege_escalation=False, drop_capabilities=("ALL",)
)


def sandbox_config(handler: str) -> SandboxConfig:
    """The trial's sandbox. It needs no network plugin, and gets a seccomp filter because it shares its processes."""
    return SandboxConfig(POD, host_network=True, share_process_namespace=True, runtime_handler=handler)


async def check_signals(runtime: Runtime, sandbox: Sandbox, image: str) -> None:
    """Run the trial's container, with any image, in the trial's sandbox. The caller removes both afterwards.

    Raises:
        ContainerRuntimeError: when the container does not run, or a signal is refused.
    """
    config = ContainerConfig(
        "signals",
        image,
        command=("/bin/sh", "-c", f"{_SIGNAL_A_CHILD} && echo $$; exec sleep 600"),
        env=[("PATH", "/usr/bin:/bin")],
        mounts=await asyncio.to_thread(_host_programs),
        security=_RESTRICTED,
    )
    container_id = await runtime.create_container(sandbox, config)
    await runtime.start_container(container_id)
    main_pid = await _read_first_line(runtime, container_id)
    if not main_pid.isdecimal():
        raise ContainerRuntimeError(f"a container with no-new-privileges cannot send signals: {main_pid}")
    script = f"{_SIGNAL_A_CHILD} && kill -CONT {main_pid}"
    result = await runtime.exec_sync(container_id, ("/bin/sh", "-c", script), _TIMEOUT)
    if result.exit_code != 0:
        output = result.output.decode(errors="replace").strip()
        raise ContainerRuntimeError(f"a command in a container with no-new-privileges cannot send signals: {output}")


def _host_programs() -> list[Mount]:
    return [Mount(Path(name).resolve(), name, read_only=True) for name in _HOST_FOLDERS if Path(name).is_dir()]


async def _read_first_line(runtime: Runtime, container_id: str) -> str:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_TIMEOUT):
            while True:
                output = b"".join([chunk async for chunk in runtime.logs(container_id, LogOptions())])
                if b"\n" in output:
                    return output.partition(b"\n")[0].decode(errors="replace")
                await asyncio.sleep(_POLL_INTERVAL)
    return f"it has printed nothing in {_TIMEOUT:g} s"
