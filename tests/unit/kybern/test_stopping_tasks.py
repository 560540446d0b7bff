import asyncio

import pytest

from kybern.tasks import stop


async def _slow_to_end(then=None):
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(0.05)
        if then:
            raise then


async def test_a_timeout_of_the_caller_is_not_lost_while_a_task_ends():
    task = asyncio.create_task(_slow_to_end())
    await asyncio.sleep(0)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await stop(task)
    assert task.cancelled()


async def test_all_tasks_end_before_an_unexpected_error_is_raised():
    tasks = [asyncio.create_task(_slow_to_end(error)) for error in (ConnectionError(), KeyError(), None)]
    await asyncio.sleep(0)
    with pytest.raises(KeyError):
        await stop(*tasks, expected=(ConnectionError,))
    assert all(task.done() for task in tasks)
