"""Stand-ins for processes and threads. `stand_ins.py` has those that replace the product's own functions."""

import asyncio
import contextvars
import os

_PROCESS = contextvars.ContextVar["Process"]("process")


class Process:
    """The tasks of a daemon. Once it is killed, its `finally` blocks reach neither the disk nor the API."""

    def __init__(self, on_call):
        self.alive = True
        self.on_call = on_call
        self._tasks = []
        # These include the tasks that the daemon's own code has started.
        self.all_tasks = []

    def start(self, work):
        context = contextvars.copy_context()
        context.run(_PROCESS.set, self)
        self._tasks.append(asyncio.create_task(work, context=context))
        return self._tasks[-1]

    async def kill(self):
        """Raises the error of a task that has crashed."""
        self.alive = False
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if orphans := [task for task in self.all_tasks if task.cancel()]:
            await asyncio.wait(orphans)
        for task in self._tasks:
            if not task.cancelled():
                task.result()


def assign_tasks_to_processes():
    """Make each new task of this loop belong to the process that starts it, so that it ends when that is killed."""
    loop = asyncio.get_running_loop()
    inner = loop.get_task_factory()

    def factory(loop, work, **options):
        task = inner(loop, work, **options) if inner else asyncio.Task(work, loop=loop, **options)
        context = options.get("context")
        if (process := _PROCESS.get(None) if context is None else context.get(_PROCESS)) is not None:
            process.all_tasks.append(task)
        return task

    loop.set_task_factory(factory)


async def system_call():
    """The moment before a daemon uses its disk or the API. A fault can strike at each of these."""
    process = _PROCESS.get(None)
    if process is not None and process.on_call():
        # The scenario needs a few turns of the loop to act.
        await asyncio.sleep(0.001)
    if process is not None and not process.alive:
        raise asyncio.CancelledError


async def blocking(work):
    await system_call()
    return work()


def names_in(directory):
    """What a directory has; nothing if it is missing."""
    try:
        return sorted(os.listdir(directory))  # noqa: PTH208
    except (FileNotFoundError, NotADirectoryError):
        return []
