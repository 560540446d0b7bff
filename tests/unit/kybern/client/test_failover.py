"""When a command gives up on a master, and which one it turns to, on virtual time."""

from __future__ import annotations

import asyncio
import math
from dataclasses import dataclass, replace

import pytest

from kybern.api.wellknown import HEADER_MASTERS, HEADER_RESTORE, NOT_RESTORED
from kybern.client._failover import Attempt, Effect, Failover, NoAnswerError, NoMasterError
from kybern.client.kubeconfig import Access
from tests.virtual_time import virtual


@dataclass
class Master:
    # Seconds until it has taken a connection, answered a probe, and answered a request.
    connects: float = 0.0
    probed: float = 0.01
    answers: float = 0.01
    is_ready: bool = True
    restore: str | None = NOT_RESTORED


def off() -> Master:
    return Master(math.inf, math.inf, math.inf)


def dying() -> Master:
    """It has taken the request."""
    return Master(0, math.inf, math.inf)


class Cluster:
    """The masters m1, m2 and so on, of which the kubeconfig has the first `named`."""

    def __init__(self, *masters: Master, named: int = 3, insecure: bool = False) -> None:
        self.masters = {f"https://m{number}": master for number, master in enumerate(masters, 1)}
        urls = list(self.masters)[:named]
        self.access = Access(urls[0], masters=tuple(zip(urls, urls, strict=True)), insecure=insecure)
        self.failover = Failover(self.access, self.probe)
        self.probed: list[str] = []
        self.received: list[str] = []

    async def probe(self, server: str) -> tuple[bool, dict[str, str]]:
        self.probed.append(server[-2:])
        await pass_time((master := self.masters[server]).probed, server)
        return master.is_ready, {} if master.restore is None else {HEADER_RESTORE: master.restore}

    async def send(self, attempt: Attempt) -> str:
        await pass_time((master := self.masters[attempt.server]).connects, attempt.server)
        attempt.is_sent = True
        self.received.append(attempt.server[-2:])
        await asyncio.sleep(min(master.answers, 1e6))
        return attempt.server[-2:]

    async def ask(self, effect: Effect = Effect.READ) -> str:
        return await self.failover.run(self.send, effect)


async def pass_time(seconds: float, server: str) -> None:
    await asyncio.sleep(min(seconds, 10))
    if seconds > 10:
        raise NoAnswerError(f"{server} cannot be reached")


@virtual
async def test_a_master_that_answers_at_once_gets_no_probe():
    cluster = Cluster(Master(), Master())
    assert (await cluster.ask(), cluster.probed) == ("m1", [])


@pytest.mark.parametrize("effect", Effect)
@virtual
async def test_a_machine_that_is_off_costs_less_than_two_seconds(effect):
    cluster = Cluster(off(), off(), Master())
    async with asyncio.timeout(2):
        assert await cluster.ask(effect) == "m3"


@virtual
async def test_a_further_client_of_the_command_does_not_wait_again():
    cluster = Cluster(off(), Master())
    await cluster.ask()
    assert Failover(replace(cluster.access, direct=True), cluster.probe).known.current == "https://m2"


@virtual
async def test_requests_share_their_probes():
    cluster = Cluster(off(), Master())
    await asyncio.gather(*(cluster.ask() for _ in range(20)))
    assert cluster.probed == ["m1", "m2"]


@virtual
async def test_a_read_whose_answer_is_lost_is_repeated():
    assert await Cluster(dying(), Master()).ask() == "m2"


@virtual
async def test_a_write_whose_answer_is_lost_is_given_up_and_not_repeated():
    cluster = Cluster(dying(), Master())
    with pytest.raises(NoAnswerError, match="may have taken effect"):
        async with asyncio.timeout(7):
            await cluster.ask(Effect.WRITE)
    assert cluster.received == ["m1"]


@pytest.mark.parametrize(
    "masters",
    [
        pytest.param((Master(answers=50), Master()), id="slow request"),
        pytest.param((Master(probed=3, answers=50), Master()), id="busy master"),
        pytest.param((Master(probed=math.inf, answers=50), off()), id="own network away"),
    ],
)
@virtual
async def test_a_write_is_not_given_up_on_time_alone(masters):
    assert await Cluster(*masters).ask(Effect.WRITE) == "m1"


@virtual
async def test_a_stream_ends_with_its_master():
    with pytest.raises(NoAnswerError):
        await Cluster(dying(), Master()).failover.read("https://m1", asyncio.sleep(60))


@virtual
async def test_a_master_that_is_ready_is_preferred():
    assert await Cluster(off(), Master(is_ready=False), Master(probed=0.5)).ask() == "m3"


@virtual
async def test_without_a_majority_the_last_master_is_asked():
    async with asyncio.timeout(3):
        assert await Cluster(off(), off(), Master(is_ready=False)).ask() == "m3"


@virtual
async def test_a_restored_copy_at_the_address_of_a_master_gets_no_request():
    cluster = Cluster(off(), Master(restore="drill"))
    with pytest.raises(NoMasterError) as raised:
        await cluster.ask()
    assert cluster.received == []
    assert "belongs to another cluster" in raised.value.failures[-1].message


@virtual
async def test_a_kubeconfig_that_does_not_name_the_restore_is_told_the_remedy():
    with pytest.raises(NoMasterError) as raised:
        await Cluster(off(), Master(restore="copy")).ask()
    assert "get a new kubeconfig" in raised.value.failures[-1].message


@virtual
async def test_a_restored_cluster_does_not_turn_to_its_original():
    cluster = Cluster(off(), Master(), Master(probed=0.5, restore="copy"))
    cluster.failover.known.noted_restore_id = "copy"
    assert await cluster.ask() == "m3"


@virtual
async def test_a_master_that_only_the_cluster_has_named_is_used():
    cluster = Cluster(off(), Master(), named=1)
    cluster.failover.learn({HEADER_RESTORE: NOT_RESTORED, HEADER_MASTERS: "m1 m2"})
    assert await cluster.ask() == "m2"


@pytest.mark.parametrize(("restore", "insecure"), [(None, False), (NOT_RESTORED, True)])
@virtual
async def test_such_a_master_must_prove_its_cluster(restore, insecure):
    cluster = Cluster(off(), Master(restore=restore), named=1, insecure=insecure)
    cluster.failover.learn({HEADER_RESTORE: NOT_RESTORED, HEADER_MASTERS: "m1 m2"})
    with pytest.raises(NoMasterError):
        await cluster.ask()
