"""How the relay of an export ends."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from unittest.mock import Mock

from master.rest import volume_exports


async def test_the_nodes_export_ends_when_a_failed_write_and_a_cancellation_come_together() -> None:
    ended = asyncio.Event()

    async def frames() -> AsyncGenerator[tuple[bytes, ...], None]:
        try:
            while True:
                yield (b"piece",)
        finally:
            ended.set()

    async def write(_: bytes) -> None:
        # The next frame is read meanwhile.
        await asyncio.sleep(0)
        asyncio.get_running_loop().call_soon(relaying.cancel)
        raise ConnectionResetError

    relaying = asyncio.create_task(volume_exports._relay(source := frames(), Mock(write=write)))
    await asyncio.gather(relaying, return_exceptions=True)
    for _ in range(10):
        await asyncio.sleep(0)
    assert ended.is_set(), source
