"""What a runtime's failure means is told by its code, whatever its words."""

from __future__ import annotations

from contextlib import nullcontext
from unittest.mock import AsyncMock

import pytest
from grpc import StatusCode
from grpc.aio import AioRpcError, Metadata

from kybern.config.models import CriRuntime as CriConfig
from kybern.pb.cri import runtime_pb2 as pb
from node.runtime.cri.runtime import CriRuntime
from node.runtime.interface import ContainerRuntimeError, ExecResult
from node.runtime.rpc import client as cri_client
from node.runtime.rpc.client import CriClient


def failure(code: StatusCode, text: str = "other words") -> AioRpcError:
    return AioRpcError(code, Metadata(), Metadata(), text)


@pytest.mark.parametrize(
    ("codes", "calls", "outcome"),
    [
        ([StatusCode.UNKNOWN], 2, nullcontext()),
        ([StatusCode.UNKNOWN] * 10, 4, pytest.raises(ContainerRuntimeError, match="other words")),
        ([StatusCode.NOT_FOUND], 1, pytest.raises(ContainerRuntimeError, match="other words")),
        ([StatusCode.DEADLINE_EXCEEDED], 1, pytest.raises(ContainerRuntimeError, match="in time")),
    ],
    ids=["the race", "a shim that stays away", "gone", "no answer"],
)
async def test_a_stop_that_races_with_an_exit_is_retried(tmp_path, monkeypatch, codes, calls, outcome):
    monkeypatch.setattr(cri_client, "_EXIT_RETRY_DELAYS", (0, 0, 0))
    method = AsyncMock(side_effect=[*map(failure, codes), "removed"])
    client = CriClient(f"unix://{tmp_path}/cri.sock")
    with outcome:
        assert await client.end(method, "request", seconds=1) == "removed"
    await client.close()
    assert method.await_count == calls


@pytest.fixture
async def runtime(tmp_path):
    made = CriRuntime(CriConfig(endpoint=f"unix://{tmp_path}/cri.sock"))
    made._client.runtime = AsyncMock()
    made._client.runtime.Version.return_value = pb.VersionResponse(runtime_name="other")
    running = pb.ContainerStatusResponse(status=pb.ContainerStatus(state=pb.CONTAINER_RUNNING))
    made._client.runtime.ContainerStatus.return_value = running
    yield made
    await made.close()


@pytest.mark.parametrize(
    ("error", "reason", "unavailable"),
    [
        (failure(StatusCode.DEADLINE_EXCEEDED), "Timeout", False),
        # As a failed probe, this would restart a healthy container.
        (failure(StatusCode.UNAVAILABLE, "connect: timed out"), "RuntimeUnavailable", True),
    ],
)
async def test_an_exec_timeout_is_told_from_a_runtime_that_is_away(runtime, tmp_path, error, reason, unavailable):
    (tmp_path / "cri.sock").touch()
    runtime._client.runtime.ExecSync.side_effect = error
    with pytest.raises(ContainerRuntimeError) as caught:
        await runtime.exec_sync("a", ["true"], 1)
    assert (caught.value.reason, caught.value.unavailable) == (reason, unavailable)


async def test_a_missing_program_named_timeout_is_no_timeout(runtime):
    text = 'exec: "timeout": executable file not found in $PATH'
    runtime._client.runtime.ExecSync.side_effect = failure(StatusCode.UNKNOWN, text)
    assert await runtime.exec_sync("a", ["timeout", "5", "true"], 1) == ExecResult(126, text.encode())


async def test_a_socket_without_the_cri_is_unsuitable(runtime):
    runtime._client.runtime.Version.side_effect = failure(StatusCode.UNIMPLEMENTED)
    with pytest.raises(ContainerRuntimeError, match="disabled_plugins") as caught:
        await runtime.version()
    assert caught.value.reason == "RuntimeUnsuitable"


async def test_a_registry_that_times_out_is_not_blamed_on_the_runtime(runtime):
    text = "failed to pull and unpack image: dial tcp 192.0.2.1:443: i/o timeout"
    runtime._client.images = AsyncMock()
    runtime._client.images.PullImage.side_effect = failure(StatusCode.DEADLINE_EXCEEDED, text)
    with pytest.raises(ContainerRuntimeError) as caught:
        await runtime.pull_image("registry.example/web:1")
    assert (str(caught.value), caught.value.reason, caught.value.unavailable) == (text, "ErrImagePull", False)
