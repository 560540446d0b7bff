"""Plays the seeds from FIRST to LAST on a lab of one master and one node, several at a time. It needs root."""

import argparse
import asyncio
import os
import sys
import tempfile
import traceback
from pathlib import Path

import aiohttp

from kybern.client.kubeconfig import read_access
from kybern.client.objects import ObjectsClient
from lab.cluster import state
from lab.host.names import Names
from tests.lab.labs import PATIENT, LabCommand
from tests.lab.promises.images import Images
from tests.lab.promises.packets import TENANT
from tests.lab.promises.terminal import Terminal
from tests.lab.promises.world import LabWorld, Shared
from tests.property.master.promises import histories
from tests.property.master.promises.judge import Judge
from tests.property.master.promises.tally import Tally


async def _prepare(terminal, backups):
    backups.mkdir()
    # Each history restores its own backup of the cluster, so those of the others must not push it out.
    settings = (f"destination={backups}", "schedule=never", "keep_last=1000")
    for line in (
        f"kybern config set {' '.join(f'volume_backup.{each}' for each in settings)}",
        f"kubectl create namespace {TENANT}",
        f"kubectl -n {TENANT} wait serviceaccount/default --for=create --timeout=120s",
        f"kubectl -n {TENANT} run probe --image=kybern/hello:1",
        f"kubectl -n {TENANT} wait pod/probe --for=condition=Ready --timeout=120s",
    ):
        await terminal.must(line)


async def _play(shared, seed, folder, length, tally):
    folder.mkdir(parents=True)
    world = LabWorld(shared, seed, folder)
    judge = Judge(world)
    try:
        await histories.play(seed, world, judge, length)
    except Exception as error:
        world.tell(traceback.format_exc())
        judge.violations.append(f"crash: {error!r:.200}")
    await world.clean_up()
    tally.add(seed, judge.done, judge.violations)
    print(f"seed {seed}: {'; '.join(judge.violations) or 'ok'}", flush=True)


async def _play_all(lab, options, stories, scratch):
    tally, terminal, places = Tally(), Terminal(lab, scratch), asyncio.Semaphore(options.at_once)
    await _prepare(terminal, scratch / "backups")

    async def play(seed):
        async with places:
            await _play(shared, seed, stories / str(seed), options.length, tally)

    # A connection that stayed open would outlive a rule that closes its port.
    connector = aiohttp.TCPConnector(force_close=True, limit=0)
    async with (
        ObjectsClient(read_access([lab.kubeconfig])) as api,
        aiohttp.ClientSession(connector=connector) as session,
    ):
        shared = Shared(lab, api, session, terminal, Images(terminal, scratch))
        await asyncio.gather(*map(play, range(options.first, options.last + 1)))
    return tally


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("first", type=int)
    parser.add_argument("last", type=int)
    parser.add_argument("--length", type=int, default=5, help="the operations of a history after its first `up`")
    parser.add_argument("--at-once", type=int, default=10, help="how many histories run side by side")
    parser.add_argument("--runtime", default="containerd")
    options = parser.parse_args()
    command, stories = LabCommand(f"p{os.getpid()}"), Path(tempfile.mkdtemp(prefix="kybern-promises-"))
    print(f"Each history's story is in {stories}/SEED/story.", flush=True)
    with tempfile.TemporaryDirectory(prefix="kybern-") as scratch:
        try:
            command("up", "--masters", "1", "--nodes", "1", "--runtime", options.runtime, *PATIENT, timeout=600)
            tally = asyncio.run(_play_all(state.open_lab(Names(command.name)), options, stories, Path(scratch)))
        finally:
            command("down")
    tally.print()
    print(f"{tally.played} histories; {len(tally.failed)} failed")
    return int(bool(tally.failed))


if __name__ == "__main__":
    sys.exit(main())
