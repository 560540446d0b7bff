"""What the CRI cannot do, done through containerd's own services: image configurations, process limits, commands."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from kybern.pb.cri import containerd_containers_pb2 as containers_pb
from kybern.pb.cri import containerd_tasks_pb2 as tasks_pb
from kybern.pb.cri.containerd_content_pb2 import ReadContentRequest
from node.runtime.interface import MAX_IMAGE_CONFIG_BYTES, ProcessLimits, ProcessOptions
from node.runtime.rpc.client import REQUEST_TIMEOUT, CriClient

NAMESPACE = (("containerd-namespace", "k8s.io"),)
_RLIM_INFINITY = 2**64 - 1
_PROCESS_TYPE = "types.containerd.io/opencontainers/runtime-spec/1/Process"


async def image_config(client: CriClient, image_id: str) -> bytes:
    """See `ImageReader.image_config`."""
    request = ReadContentRequest(digest=image_id, size=MAX_IMAGE_CONFIG_BYTES + 1)
    with client.translate_errors():
        pieces = client.content.Read(request, metadata=NAMESPACE, timeout=REQUEST_TIMEOUT)
        return b"".join([piece.data async for piece in pieces])


async def set_limits(client: CriClient, container_id: str, limits: ProcessLimits) -> None:
    """Write limits into the specification of a container that has not started.

    Raises:
        ContainerRuntimeError: when containerd refuses.
    """
    with client.translate_errors():
        get = containers_pb.GetContainerRequest(id=container_id)
        record = (await client.containers.Get(get, metadata=NAMESPACE, timeout=REQUEST_TIMEOUT)).container
        spec = json.loads(record.spec.value)
        _add_limits(spec, limits)
        record.spec.value = json.dumps(spec).encode()
        mask = containers_pb.FieldMask(paths=["spec"])
        update = containers_pb.UpdateContainerRequest(container=record, update_mask=mask)
        await client.containers.Update(update, metadata=NAMESPACE, timeout=REQUEST_TIMEOUT)


async def main_process(client: CriClient, container_id: str) -> tasks_pb.Process:
    """The main process of a container that runs. Raises ContainerRuntimeError."""
    request = tasks_pb.GetRequest(container_id=container_id)
    with client.translate_errors():
        return (await client.tasks.Get(request, metadata=NAMESPACE, timeout=REQUEST_TIMEOUT)).process


async def create_process(
    client: CriClient,
    container_id: str,
    exec_id: str,
    command: Sequence[str],
    options: ProcessOptions,
    fifos: tuple[Path, Path, Path],
) -> None:
    """Register a command without a terminal. `fifos` are for its standard input, output and error.

    As in the CRI plugin, it gets all but `options` from the main process, such as capabilities and AppArmor profile.

    Raises:
        ContainerRuntimeError: when containerd refuses.
    """
    with client.translate_errors():
        get = containers_pb.GetContainerRequest(id=container_id)
        record = (await client.containers.Get(get, metadata=NAMESPACE, timeout=REQUEST_TIMEOUT)).container
        process = {**json.loads(record.spec.value)["process"], "args": list(command), "terminal": False}
        _add_options(process, options)
        spec = tasks_pb.ProcessSpec(type_url=_PROCESS_TYPE, value=json.dumps(process).encode())
        stdin, stdout, stderr = map(str, fifos)
        request = tasks_pb.ExecProcessRequest(
            container_id=container_id, exec_id=exec_id, spec=spec, stdin=stdin, stdout=stdout, stderr=stderr
        )
        await client.tasks.Exec(request, metadata=NAMESPACE, timeout=REQUEST_TIMEOUT)


async def start_process(client: CriClient, container_id: str, exec_id: str) -> int:
    """Start a command, and return its pid. As in the CRI plugin, there is no deadline. Raises ContainerRuntimeError."""
    request = tasks_pb.ProcessRequest(container_id=container_id, exec_id=exec_id)
    with client.translate_errors():
        return (await client.tasks.Start(request, metadata=NAMESPACE)).pid


async def release_stdin(client: CriClient, container_id: str, exec_id: str) -> None:
    """Have the shim close the writing end with which it keeps a command's input open. Raises ContainerRuntimeError."""
    request = tasks_pb.CloseIORequest(container_id=container_id, exec_id=exec_id, stdin=True)
    with client.translate_errors():
        await client.tasks.CloseIO(request, metadata=NAMESPACE, timeout=REQUEST_TIMEOUT)


async def wait_for_exit(client: CriClient, container_id: str, exec_id: str) -> int:
    """The exit code of a command. Raises ContainerRuntimeError."""
    request = tasks_pb.ProcessRequest(container_id=container_id, exec_id=exec_id)
    with client.translate_errors():
        return (await client.tasks.Wait(request, metadata=NAMESPACE)).exit_status


async def delete_process(client: CriClient, container_id: str, exec_id: str) -> None:
    """Close the pipes of a command that has exited. containerd first gives them two seconds to drain.

    Raises:
        ContainerRuntimeError: when containerd does not know the command, or refuses.
    """
    request = tasks_pb.DeleteProcessRequest(container_id=container_id, exec_id=exec_id)
    with client.translate_errors():
        await client.tasks.DeleteProcess(request, metadata=NAMESPACE, timeout=REQUEST_TIMEOUT)


def _add_options(process: dict[str, Any], options: ProcessOptions) -> None:
    if options.user is not None:
        # containerd lists the primary group among the further ones, and the command must not keep it.
        own = process["user"]
        groups = [gid for gid in own.get("additionalGids") or () if gid != own.get("gid", 0)]
        process["user"] = {"uid": options.user[0], "gid": options.user[1], "additionalGids": [options.user[1], *groups]}
    kept = (entry for entry in process.get("env") or () if entry.partition("=")[0] not in options.env)
    process["env"] = [*kept, *(f"{name}={value}" for name, value in options.env.items())]
    if options.working_dir:
        process["cwd"] = options.working_dir


def _add_limits(spec: dict[str, Any], limits: ProcessLimits) -> None:
    rlimits = {entry["type"]: entry for entry in spec["process"].get("rlimits") or ()}
    for name, values in limits.ulimits.items():
        kind = f"RLIMIT_{name.upper()}"
        soft, hard = (_RLIM_INFINITY if value < 0 else value for value in values)
        rlimits[kind] = {"type": kind, "soft": soft, "hard": hard}
    spec["process"]["rlimits"] = list(rlimits.values())
    if limits.max_pids:
        spec["linux"].setdefault("resources", {})["pids"] = {"limit": limits.max_pids}
    if limits.cpuset:
        spec["linux"].setdefault("resources", {}).setdefault("cpu", {})["cpus"] = limits.cpuset
