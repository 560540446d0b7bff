"""What stays of a request that is over."""

import asyncio
import gc
import math
import weakref
from unittest.mock import Mock

import pytest

from kybern.clock import run_virtual
from kybern.rpc.revocations import RevokedCertificates
from master.auth.open_requests import RequestGuard
from master.interface import User


class Connection:
    def abort(self):
        raise AssertionError("the request was cut off")


@pytest.mark.parametrize("seconds", [0, 60])
def test_a_finished_request_frees_its_connection_without_the_cycle_collector(seconds):
    revoked = RevokedCertificates()
    guard = RequestGuard(revoked, Mock(anchors=lambda _: [], seconds_left=lambda _: math.inf), Mock(), Mock())

    async def request():
        connection = Connection()
        close = await guard.admit(User("dev"), b"", connection.abort)
        await asyncio.sleep(seconds)
        close()
        return weakref.ref(connection)

    async def main():
        async with asyncio.TaskGroup() as group:
            checks = group.create_task(revoked.calls.run())
            connection = await group.create_task(request())
            # The checks hold the calls of their latest round.
            await group.create_task(request())
            await asyncio.sleep(60)
            assert connection() is None
            checks.cancel()

    gc.disable()
    try:
        run_virtual(main())
    finally:
        gc.enable()
