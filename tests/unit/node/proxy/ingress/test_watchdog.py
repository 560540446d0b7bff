"""When an HAProxy without answers is ended, on virtual time."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

from kybern.clock import LoopClock, run_virtual
from kybern.problems import problems
from kybern.tasks import stop
from node.network.linux.commands import RoutingError
from node.proxy.ingress.haproxy import watchdog


class Silent:
    def __init__(self, *, works: bool = False, starves: bool = False, ends: bool = True) -> None:
        self.works, self.starves, self.ends = works, starves, ends
        self.ticks = self.kills = 0
        self.answers = False

    async def ping(self, timeout: float) -> None:
        if not self.answers:
            await asyncio.sleep(timeout)
            raise TimeoutError

    def activity(self) -> tuple[int, bool]:
        self.ticks += self.works
        return self.ticks, self.starves

    async def kill(self) -> None:
        if not self.ends:
            raise RoutingError("it does not end")
        self.kills += 1


@pytest.mark.parametrize(
    ("options", "kills", "cause"),
    [({"works": True}, 1, "overloaded"), ({"starves": True}, 1, "overloaded"), ({"ends": False}, 0, "does not end")],
)
def test_a_busy_proxy_is_not_killed_in_a_loop_and_what_does_not_heal_is_reported(
    options: dict[str, bool], kills: int, cause: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def inline(work: Any) -> Any:
        return work()

    async def main() -> None:
        haproxy = Silent(**options)
        watching = asyncio.create_task(watchdog.watch(cast("Any", haproxy), LoopClock(), lambda: None))
        await asyncio.sleep(45)
        assert haproxy.kills == 0
        await asyncio.sleep(1200)
        assert haproxy.kills == kills
        assert [(f.reason, cause in f.cause) for f in problems().current()] == [("IngressProxyDown", True)]
        haproxy.answers = True
        await asyncio.sleep(20)
        assert not problems().current()
        await stop(watching)

    monkeypatch.setattr(asyncio, "to_thread", inline)
    run_virtual(main())
