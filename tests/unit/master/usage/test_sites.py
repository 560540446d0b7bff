"""Nodes' counters become the requests of sites, and histories survive a restart."""

from __future__ import annotations

import asyncio
from pathlib import Path
from random import Random

import pytest

from kybern import atomic_file
from kybern.clock import LoopClock
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.sites import Counts, Site, total
from master.usage.history import TIERS, Subject
from master.usage.saving import DAILY_BYTES, MIN_INTERVAL, HistoryFile
from master.usage.scraper import Scraper
from master.usage.sites import SiteTraffic
from node.proxy.ingress.metrics import as_message
from tests.virtual_time import virtual

SHOP = Site("Ingress", "shop", "web", "u1")
NOON = 1_800_000_000


def stats(successes: int, epoch: str = "first") -> pb.ProxyStats:
    return as_message(epoch, {SHOP: Counts(successes=successes, seconds=successes * 0.02)})


def test_counters_of_nodes_add_up_through_restarts_and_silences() -> None:
    traffic = SiteTraffic()

    def requests(node: str, reading: pb.ProxyStats, at: int) -> int:
        traffic.take(node, reading, NOON + at)
        return total(sample.counts for sample in traffic.recent(SHOP, NOON + at)).requests

    assert requests("n1", stats(1000), 0) == 0, "this master does not know when those came"
    assert requests("n2", pb.ProxyStats(), 1) == 0
    assert requests("n1", stats(1010), 15) == 10
    assert requests("n2", stats(5), 16) == 15
    assert requests("n2", stats(7, "restarted"), 31) == 22
    assert requests("n1", stats(9000), 250) == 22
    assert requests("n1", stats(9001), 340) == 1


def test_the_sites_of_one_tenant_neither_outgrow_a_message_nor_push_anothers_out() -> None:
    big = 2**40
    many = (Site("Ingress", namespace * 63, f"{n:0253}", "u" * 36) for namespace in "ab" for n in range(7000))
    message = as_message("first", dict.fromkeys((*many, SHOP), Counts(big, big, big, big, big, 1.5)))
    # gRPC refuses more than 4 MiB, and the usage of the node's pods is in the same message.
    assert message.ByteSize() < 2 * 2**20
    assert SHOP.name in {site.name for site in message.sites}


def test_history_has_rates_and_a_gap_for_no_data() -> None:
    traffic = SiteTraffic()
    for step in range(13):
        traffic.take("n1", stats(30 * min(step, 7)), NOON + 15 * step)
    (series,) = traffic.history.series([SHOP], TIERS["1h"])
    assert series.values["requests"][-4:] == [None, pytest.approx(1.5, rel=1e-3), pytest.approx(2, rel=1e-3), 0]
    assert series.values["responseSeconds"][-2] == pytest.approx(0.04, rel=1e-3)


def _scraper(clock: LoopClock, pods: int = 0) -> Scraper:
    """With a day of random usage."""
    scraper, rng, now = Scraper(dict, clock), Random(1), clock.now().timestamp()
    for minutes in (*range(1440, 60, -15), *range(60, 0, -1)) if pods else ():
        uses = [(Subject("shop", f"web-{n}"), [rng.random(), rng.random() * 1e9, None, None]) for n in range(pods)]
        scraper.history.record(uses, now - 60 * minutes)
        scraper.sites.history.record([(SHOP, [rng.random(), 0, 0, 0])], now - 60 * minutes)
    return scraper


async def _run(file: HistoryFile, seconds: float) -> None:
    task = asyncio.create_task(file.run())
    await asyncio.sleep(seconds)
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


@virtual
async def test_history_survives_a_restart_but_not_another_cluster_or_damage(tmp_path: Path) -> None:
    clock, path = LoopClock(), tmp_path / "history"
    before = _scraper(clock, pods=2)
    await _run(HistoryFile(path, "ours", before, clock), 1)
    await asyncio.sleep(600)

    async def restarted(cluster: str) -> Scraper:
        scraper = _scraper(clock)
        await HistoryFile(path, cluster, scraper, clock).load()
        return scraper

    after, pod, now = await restarted("ours"), Subject("shop", "web-1"), clock.now().timestamp()
    before.history.advance(now)
    before.sites.history.advance(now)
    for tier in TIERS.values():
        assert after.history.series([pod], tier) == before.history.series([pod], tier) != []
        assert after.sites.history.series([SHOP], tier) == before.sites.history.series([SHOP], tier) != []
    after.history.record([(Subject("shop", "new"), [1, 1, 1, 1])], now)
    assert after.history.series([pod], TIERS["1h"]) == before.history.series([pod], TIERS["1h"])
    assert not (await restarted("theirs")).history.subjects()
    path.write_bytes(path.read_bytes()[:-9])
    assert not (await restarted("ours")).history.subjects()


@pytest.mark.parametrize(("pods", "fewest"), [(0, 0), (5, 24), (300, 2)])
@virtual
async def test_idle_writes_stay_within_their_budget(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, pods: int, fewest: int
) -> None:
    written: list[int] = []
    monkeypatch.setattr(atomic_file, "write", lambda _, data: written.append(len(data)))
    clock = LoopClock()
    await _run(HistoryFile(tmp_path / "history", "ours", _scraper(clock, pods), clock), 24.5 * MIN_INTERVAL)
    while_running = written[:-1]
    assert len(while_running) >= fewest
    assert sum(while_running) <= DAILY_BYTES
    assert bool(written) == bool(pods)
