"""Which requests are repeated, and for how long, on virtual time."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from cli.shared.reporting import only_notices
from cli.shared.retrying import API_TIMEOUT, RetryingClient, retried
from kybern.api.errors import StatusError, not_found, unavailable
from tests.virtual_time import virtual

AWAY = unavailable("away")
MISSING = not_found("pods", "", "web")


async def seconds_to_fail(call):
    began = asyncio.get_running_loop().time()
    with pytest.raises(StatusError):
        await call
    return asyncio.get_running_loop().time() - began


@pytest.mark.parametrize(("failures", "said"), [(4, []), (50, ["waiting: away"])])
@virtual
async def test_only_a_longer_outage_is_reported_and_only_once(failures, said):
    lines: list[str] = []
    assert await retried(AsyncMock(side_effect=[*[AWAY] * failures, "answer"]), only_notices(lines.append)) == "answer"
    assert lines == said


@pytest.mark.parametrize(("code", "seconds"), [(500, 12), (429, 12), (403, 0), (409, 0)])
@virtual
async def test_only_transient_failures_are_repeated_until_the_patience_ends(code, seconds):
    call = AsyncMock(side_effect=StatusError(code, "", "no"))
    assert await seconds_to_fail(retried(call, patience=10, every=3)) == pytest.approx(seconds)


@virtual
async def test_a_caller_can_choose_other_failures():
    with pytest.raises(StatusError, match="away"):
        await retried(AsyncMock(side_effect=[MISSING, AWAY, "answer"]), when=lambda error: error.code == 404)


@virtual
async def test_a_client_is_patient_only_about_objects_and_with_an_api_that_has_answered():
    api = Mock(ask=AsyncMock(side_effect=AWAY))
    client = RetryingClient(api, Mock())
    assert await seconds_to_fail(client.ask("GET", "/api", {})) < 2
    api.ask.side_effect = None
    await client.ask("GET", "/api", {})
    api.ask.side_effect = AWAY
    assert await seconds_to_fail(client.ask("GET", "/kybern/trash", {})) < 2
    assert await seconds_to_fail(client.ask("GET", "/api", {})) >= API_TIMEOUT
    assert await seconds_to_fail(client.ask("GET", "/api", {})) < 2
