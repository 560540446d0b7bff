"""One runtime of each kind for all tests of the folder that do not break it; every test runs on each."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Iterator

import pytest
import uvloop

from node.runtime.interface import Runtime
from tests.lab.runtime.backends import BACKENDS, Backend, runtime_on
from tests.lab.runtime.pods import Pods


def pytest_asyncio_loop_factories() -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    # The daemons run on uvloop, whose Unix sockets differ from asyncio's in the corners.
    return {"uvloop": uvloop.new_event_loop}


@pytest.fixture(scope="package", params=list(BACKENDS))
def backend(request: pytest.FixtureRequest) -> Iterator[Backend]:
    assert os.geteuid() == 0, "containers need root"
    with BACKENDS[request.param]() as runtime_backend:
        runtime_backend.load_busybox()
        yield runtime_backend


@pytest.fixture(autouse=True)
def ctr_fails(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    """containerd's debugging tool is no stable interface, so nothing may depend on it."""
    folder = tmp_path_factory.mktemp("bin")
    (folder / "ctr").symlink_to("/bin/false")
    monkeypatch.setenv("PATH", str(folder), prepend=os.pathsep)


@pytest.fixture
async def runtime(backend: Backend) -> AsyncIterator[Runtime]:
    container_runtime = runtime_on(backend)
    await container_runtime.prepare()
    yield container_runtime
    await container_runtime.close()


@pytest.fixture
async def pods(runtime: Runtime) -> AsyncIterator[Pods]:
    lab_pods = Pods(runtime)
    yield lab_pods
    await lab_pods.close()
