"""The tests' own polling: a wait that could not fail would let every caller pass."""

from __future__ import annotations

import asyncio

import pytest

from tests.waiting import eventually, eventually_async


def test_eventually_returns_the_first_true_result() -> None:
    assert eventually(iter([None, "", "ready"]).__next__, interval=0) == "ready"


def test_eventually_times_out_with_its_description() -> None:
    with pytest.raises(AssertionError, match="not within 0 s: the pod runs"):
        eventually(lambda: False, lambda: "the pod runs", timeout=0)


def test_eventually_retries_only_the_named_exceptions() -> None:
    with pytest.raises(AssertionError, match="invalid literal"):
        eventually(lambda: int("x"), timeout=0, retry_on=(ValueError,))
    with pytest.raises(ValueError, match="invalid literal"):
        eventually(lambda: int("x"), retry_on=(OSError,))


async def test_eventually_async_awaits_results_and_retries_exceptions() -> None:
    texts = iter(["x", "0", "7"])
    assert await eventually_async(lambda: asyncio.sleep(0, int(next(texts))), interval=0, retry_on=(ValueError,)) == 7
    assert await eventually_async(iter([0, 3]).__next__, interval=0) == 3


async def test_eventually_async_times_out_on_a_false_or_hanging_condition() -> None:
    with pytest.raises(AssertionError, match="the pod runs"):
        await eventually_async(lambda: False, "the pod runs", timeout=0.01)
    with pytest.raises(AssertionError, match="the pod runs"):
        await eventually_async(asyncio.Event().wait, "the pod runs", timeout=0.01)


async def test_eventually_async_passes_on_a_timeout_error_of_the_condition() -> None:
    async def request() -> bool:
        raise TimeoutError("the request's own")

    with pytest.raises(TimeoutError, match="request's own"):
        await eventually_async(request)
