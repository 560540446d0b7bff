"""The one way to wait, on virtual time, and that commands have no other."""

import ast
import asyncio
import json
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

import cli
from cli.shared.waiting import POLL_INTERVAL, Watched, until
from kybern.api.errors import Reason, StatusError, unavailable
from kybern.api.resources import PODS
from kybern.client.interface import ListResult
from tests.virtual_time import virtual

# The sleeps that `until` and `retried` cannot replace.
SLEEPS = {
    "data/backups/restoring/object_creator.py": "a number of rounds over many objects, however long each takes",
    "compose/cluster/lock.py": "renews a lease",
    "compose/execute/ports.py": "nothing shows whether the proxies have loaded a route",
    "cluster/host/systemd.py": "waits for a process in blocking code",
    "cluster/keys/replace_ca_command.py": "nothing shows whether pods have read their files",
    "cluster/store/scratch_store.py": "waits for a process in blocking code",
    "cluster/users/revocation_client.py": "lets the second of a revocation pass",
}


def test_commands_wait_with_until_or_retried_and_do_not_sleep():
    root = Path(cli.__file__).parent
    sleeps = Counter(
        str(file.relative_to(root))
        for folder in ("compose", "cluster", "data", "shared")
        for file in (root / folder).rglob("*.py")
        if "sleep" in (text := file.read_text())
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Call)
        and ast.unparse(node.func).rpartition(".")[2] == "sleep"
        and ast.unparse(node) != "asyncio.sleep(0)"
    )
    del sleeps["shared/waiting.py"], sleeps["shared/retrying.py"]
    assert dict(sleeps) == dict.fromkeys(SLEEPS, 1)


class Pod:
    """A pod that is ready after some seconds, and its API, whose first watches end with `failures`."""

    def __init__(self, seconds, *failures):
        loop = asyncio.get_running_loop()
        self._began, self._ready, self._failures = loop.time(), asyncio.Event(), list(failures)
        loop.call_later(seconds, self._ready.set)
        self.looks, self.watches, self.is_watched = list[float](), 0, False
        # `event` takes the place of the one that says that the pod is ready.
        self.lists, self.event = 0, b""
        api: Any = self
        self.watched = Watched(api, PODS, "shop", "web")

    async def look(self):
        self.looks.append(round(asyncio.get_running_loop().time() - self._began, 2))
        return "ready" if self._ready.is_set() else ""

    async def list(self, *_, **__):
        self.lists += 1
        return ListResult([self._stored()], 1)

    def _stored(self):
        return json.dumps({"metadata": {"name": "web"}, "isReady": self._ready.is_set()}).encode()

    async def look_through_watch(self):
        return [each["isReady"] for each in await self.watched.documents()] == [True]

    async def stream(self, *_):
        self.watches += 1
        if self._failures:
            raise self._failures.pop()
        self.is_watched = True
        try:
            await self._ready.wait()
            event = self.event or b'{"type": "MODIFIED", "object": %s}\n' % self._stored()
            yield event[:20]
            yield event[20:]
            await asyncio.Event().wait()
        finally:
            self.is_watched = False


@pytest.mark.parametrize(("seconds", "result"), [(4.5, "ready"), (6, None)])
@virtual
async def test_the_last_look_is_at_the_timeout(seconds, result):
    pod = Pod(seconds)
    assert await until(pod.look, timeout=5, every=2) == result
    assert pod.looks == [0, 2, 4, 5]


@virtual
async def test_a_wait_that_is_over_at_once_needs_no_watch():
    pod = Pod(0)
    await asyncio.sleep(1)
    assert await until(pod.look, pod.watched) == "ready"
    assert pod.looks == [1]
    assert pod.watches == 0


@virtual
async def test_a_watch_wakes_the_waiter_and_ends_with_the_wait():
    pod = Pod(3.1)
    await until(pod.look, pod.watched)
    assert pod.looks == [0, 0.02, 3.1]
    assert not pod.is_watched


@virtual
async def test_a_look_gets_the_change_from_the_watch_without_another_list():
    pod = Pod(3.1)
    assert await until(pod.look_through_watch, pod.watched, timeout=4)
    assert pod.lists == 1


@virtual
async def test_a_watch_that_has_fallen_silent_hides_no_change():
    pod = Pod(3.1)
    pod.event = b"an event that never ends"
    assert await until(pod.look_through_watch, pod.watched, timeout=6)


@virtual
async def test_a_watch_that_reports_an_error_begins_with_a_new_list():
    pod = Pod(3.1)
    pod.event = b'{"type": "ERROR", "object": {"metadata": {}, "code": 410}}\n'
    began = asyncio.get_running_loop().time()
    assert await until(pod.look_through_watch, pod.watched)
    assert asyncio.get_running_loop().time() - began <= 3.1 + 2 * POLL_INTERVAL


@virtual
async def test_a_deleted_object_leaves_the_watched_ones():
    pod = Pod(3.1)
    pod.event = b'{"type": "DELETED", "object": {"metadata": {"name": "web"}}}\n'

    async def is_gone():
        return not await pod.watched.documents()

    assert await until(is_gone, pod.watched, timeout=4)


@virtual
async def test_a_broken_watch_is_opened_again():
    pod = Pod(3.1, unavailable("away"))
    await until(pod.look, pod.watched)
    assert pod.looks[-1] == 3.1
    assert pod.watches == 2


@virtual
async def test_a_role_that_may_not_watch_polls():
    pod = Pod(3.1, StatusError(403, Reason.FORBIDDEN, "no"))
    await until(pod.look, pod.watched)
    assert pod.looks[-1] <= 3.1 + POLL_INTERVAL
    assert pod.watches == 1


@virtual
async def test_a_cancelled_task_can_wait_while_it_cleans_up():
    pod, results = Pod(3), []

    async def command():
        try:
            await until(pod.look, pod.watched)
        finally:
            results.append(await until(pod.look))

    task = asyncio.create_task(command())
    await asyncio.sleep(1)
    task.cancel()
    await asyncio.wait([task])
    assert results == ["ready"]
    assert task.cancelled()
    assert not pod.is_watched
