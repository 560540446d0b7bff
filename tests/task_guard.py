"""Fails a test that leaves an asyncio task running, or in which a task or callback crashes unobserved.

pytest-asyncio, `run_virtual` and `asyncio.run` all use `asyncio.Runner`, which cancels what is left without a word. So
the guard wraps the runner: it sees every task of the runner's loop, and looks at them just before the loop is closed.
A loop that several tests share is checked when its scope ends.

A test that makes a supervised task crash on purpose asks for the fixture `crashes`.
"""

import asyncio
import traceback
import weakref

import pytest

# Steps of the loop in which tasks that were cancelled, or are about to return, may still end.
SETTLE_STEPS = 100
GRPC_TIMEOUT = 10.0

_leaks: list[str] = []
_crashes: list[tuple[str, BaseException | None]] = []
_tasks: "weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, weakref.WeakSet[asyncio.Task]]" = (
    weakref.WeakKeyDictionary()
)


def _watch(loop):
    created = _tasks[loop] = weakref.WeakSet()

    def factory(loop, coroutine, **options):
        task = asyncio.Task(coroutine, loop=loop, **options)
        created.add(task)
        return task

    def handler(loop, context):
        # grpcio has one poller for all loops, and hands it the late events of loops that earlier tests have closed.
        if not ("PollerCompletionQueue" in context["message"] and "loop is closed" in str(context.get("exception"))):
            _crashes.append((context["message"], context.get("exception")))
        loop.default_exception_handler(context)

    loop.set_task_factory(factory)
    loop.set_exception_handler(handler)


def _check(loop):
    # A stopped gRPC server does not wait for its calls' tasks: they end when grpcio's thread reports to the loop.
    if calls := [task for task in asyncio.all_tasks(loop) if "_cygrpc" in repr(task)]:
        loop.run_until_complete(asyncio.wait(calls, timeout=GRPC_TIMEOUT))
    for _ in range(SETTLE_STEPS):
        if not asyncio.all_tasks(loop):
            break
        loop.call_soon(loop.stop)
        loop.run_forever()
    for task in list(_tasks.pop(loop)):
        if not task.done():
            # One that is being cancelled has an owner who ended it; the runner waits for it.
            if not task.cancelling():
                _leaks.append(f"a task was left running: {task!r}")
        # asyncio's own mark of an exception that nobody has read; it has no public name.
        elif getattr(task, "_log_traceback"):  # noqa: B009
            _crashes.append((f"nobody read the exception of the task {task.get_name()}", task.exception()))


def pytest_configure(config):
    run, close = asyncio.Runner.run, asyncio.Runner.close
    loops: weakref.WeakKeyDictionary[asyncio.Runner, asyncio.AbstractEventLoop] = weakref.WeakKeyDictionary()

    def guarded_run(self, coroutine, **options):
        if self not in loops:
            loops[self] = self.get_loop()
            _watch(loops[self])
        return run(self, coroutine, **options)

    def guarded_close(self):
        try:
            if (loop := loops.pop(self, None)) is not None and not loop.is_closed():
                _check(loop)
        finally:
            close(self)

    patch = pytest.MonkeyPatch()
    patch.setattr(asyncio.Runner, "run", guarded_run)
    patch.setattr(asyncio.Runner, "close", guarded_close)
    config.add_cleanup(patch.undo)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown():
    try:
        result = yield
    finally:
        problems = _leaks + [
            f"{message}\n{''.join(traceback.format_exception(error)) if error else ''}" for message, error in _crashes
        ]
        _leaks.clear()
        _crashes.clear()
    if problems:
        pytest.fail("\n".join(problems[:10]), pytrace=False)
    return result


@pytest.fixture
def crashes():
    """A function that returns the exceptions of the crashes so far, which then do not fail the test."""

    def take():
        errors = [error for _, error in _crashes]
        _crashes.clear()
        return errors

    return take
