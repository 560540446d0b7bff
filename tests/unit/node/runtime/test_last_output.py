"""The node reads ahead of a stalled reader only once the process has exited, and only so far."""

import asyncio
import os

import pytest

from node.runtime.interface import ContainerRuntimeError, Output
from node.runtime.last_output import MAX_BYTES_AFTER_EXIT, saving_the_end

CHUNK = bytes(64 << 10)
CHUNKS = 2 * MAX_BYTES_AFTER_EXIT // len(CHUNK)


@pytest.mark.parametrize(("runs", "least", "most"), [(True, 1, 5), (False, CHUNKS // 2, CHUNKS // 2 + 2)])
async def test_reading_ahead(runs, least, most):
    read = []

    async def outputs():
        for number in range(CHUNKS):
            read.append(number)
            yield Output(CHUNK)
        raise ContainerRuntimeError("cut off")

    async def pid():
        return os.getpid() if runs else 0

    reader = saving_the_end(outputs(), pid)
    await anext(reader)
    await asyncio.sleep(0)
    assert least <= len(read) <= most
    for _ in range(CHUNKS - 1):
        await anext(reader)
    with pytest.raises(ContainerRuntimeError, match="cut off"):
        await anext(reader)
