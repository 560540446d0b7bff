"""A jump of the wall clock wakes what waits for a time of day, and no daemon's code has a timer that it misses."""

import ast
import asyncio
import re
from datetime import timedelta
from pathlib import Path

import pytest

from kybern import clock_jumps
from kybern.client.controller import Controller, ControllerContext
from kybern.client.fake import FakeClient
from kybern.client.informer import Informers
from kybern.clock import run_virtual, seconds_until
from kybern.key import Key
from tests.jumping_clock import JumpingClock
from tests.virtual_time import virtual

ROOT = Path(__file__).parents[3]
_READS_WALL_CLOCK = re.compile(r"\.now\(|\btime\.time(_ns)?\(|\bseconds_until\(|\butc_now\(")
_MAKES_SECONDS = re.compile(
    r"\.total_seconds\(|\)\.timestamp\(|now\.timestamp\(|\btime\.time(_ns)?\(|\bseconds_until\("
)
_TIMERS = {"sleep", "timeout", "timeout_at", "call_later", "call_at", "sync_at", "resync_within"}
_NOT_DAEMONS = ("cli/", "kybern/clock", "master/simulation/", "node/runtime/fake/")
# The modules that turn the wall clock into seconds and have a timer, and why a jump need not wake them.
_UNRELATED = "no timer's delay comes from the wall clock"
NOT_WOKEN = {
    "master/auth/oidc.py": _UNRELATED,
    "master/controllers/backups/transfers/transfer.py": _UNRELATED,
    "master/controllers/network/acme/controller.py": "its delays go through the controller's queue",
    "master/controllers/network/acme/protocol.py": "the delay is at most the longest interval of polling",
    "master/storage/cache/cacher.py": _UNRELATED,
    "master/usage/scraper.py": _UNRELATED,
    "node/agent/log_keeper.py": _UNRELATED,
    "node/agent/pod/worker.py": "it waits out back-offs and deadlines, which are durations",
    "node/agent/prober/worker.py": "it only shortens the initial delay",
    "node/backup/contents.py": _UNRELATED,
    "node/backup/volume_reader.py": _UNRELATED,
    "node/connection/stream.py": "it only aligns a short delay",
    "store/raft/replica.py": _UNRELATED,
}


@virtual
async def test_only_jumps_wake_and_one_subscriber_does_not_stop_another() -> None:
    clock, woken = JumpingClock(), list[int]()
    asyncio.get_running_loop().set_exception_handler(lambda *_: None)
    watching = asyncio.create_task(clock_jumps.watch(clock, clock.monotonic))
    counts = []
    with clock_jumps.waking(lambda: 1 / 0), clock_jumps.waking(lambda: woken.append(1)):
        for seconds in (0, 3, 3, -86400, 0, 86400):
            clock.jump(timedelta(seconds=seconds))
            await asyncio.sleep(60)
            counts.append(len(woken))
    clock.jump(timedelta(days=1))
    await asyncio.sleep(60)
    watching.cancel()
    assert [*counts, len(woken)] == [0, 0, 1, 2, 2, 3, 3]


class Hourly(Controller):
    """Waits for each full hour."""

    name = "hourly"
    minutes: list[int]

    async def reconcile(self, key: Key) -> float:
        now = self.clock.now()
        self.minutes.append(now.minute)
        return seconds_until(now.replace(minute=0, second=0, microsecond=0) + timedelta(hours=1), self.clock)


@pytest.mark.parametrize("minutes", [55, -5])
def test_a_controller_keeps_its_time_of_day_after_a_jump(minutes: int) -> None:
    async def scenario() -> list[int]:
        clock = JumpingClock()
        client = FakeClient(clock)
        controller = Hourly(ControllerContext(client, Informers(client), clock=clock))
        controller.minutes = []
        controller.queue.add(Key("", "bell"))
        tasks = [asyncio.create_task(work) for work in (controller.run(), clock_jumps.watch(clock, clock.monotonic))]
        await asyncio.sleep(1)
        clock.jump(timedelta(minutes=minutes))
        await asyncio.sleep(360)
        for task in tasks:
            task.cancel()
        return controller.minutes

    assert run_virtual(scenario())[:3] == [0, 55, 0]


def _has_computed_timer(source: str) -> bool:
    """Whether some timer's delay names anything but constants."""
    for call in ast.walk(ast.parse(source)):
        if isinstance(call, ast.Call) and isinstance(call.func, ast.Attribute):
            delays = [
                keyword.value for keyword in call.keywords if (call.func.attr, keyword.arg) == ("wait", "timeout")
            ]
            delays += call.args[1:] if call.func.attr == "wait_for" else []
            delays += call.args[:1] if call.func.attr in _TIMERS else []
            names = (node.id for delay in delays for node in ast.walk(delay) if isinstance(node, ast.Name))
            if any(not name.isupper() and name != "until_tick" for name in names):
                return True
    return False


def test_no_module_waits_for_the_wall_clock_without_hearing_of_jumps() -> None:
    """A new entry either subscribes with `kybern.clock_jumps`, or goes into `NOT_WOKEN` with its reason."""
    found = set()
    for path in (path for top in ("kybern", "master", "node", "store", "cli") for path in (ROOT / top).rglob("*.py")):
        name, source = path.relative_to(ROOT).as_posix(), path.read_text()
        if name.startswith(_NOT_DAEMONS):
            continue
        is_woken = re.search(r"clock_jumps\.(waking|subscribe)\(", source)
        is_timed = _READS_WALL_CLOCK.search(source) and _MAKES_SECONDS.search(source)
        if is_timed and not is_woken and _has_computed_timer(source):
            found.add(name)
    assert sorted(found) == sorted(NOT_WOKEN)
