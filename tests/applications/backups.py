"""Backs up WordPress and Redis with Sentinel under writes, on two nodes and with the default settings. Needs root.

WordPress has its database on the other node, and after each restore its uploads and their rows must agree. Redis runs
on a busy machine, and no pause may make Sentinel fail over.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeVar

import yaml

from kybern.backups.consistency import NOT_CONSISTENT, NOT_ONE_MOMENT
from kybern.errors import UserError
from lab.cluster.state import CONTAINERD, DOCKER
from lab.errors import LabError
from lab.paths import kybern_home
from lab.progress import require_root
from tests.applications import images
from tests.applications.catalog import APPLICATIONS, Application
from tests.applications.clients import RequestError, Writer
from tests.applications.sites import Cluster, CommandError, cluster, docker_host
from tests.waiting import eventually

T = TypeVar("T")

_START_TIMEOUT = 180
_MIN_WRITES = 3
_ROWS = "SELECT post_title FROM blog.wp_posts WHERE post_type = 'attachment'"
# It has many mappings, and keeps a processor busy for at most an hour.
_BYSTANDER = """
import mmap, os, time
maps = [mmap.mmap(-1, 4096, mmap.MAP_PRIVATE, 1 + n % 2 * 2) for n in range(10000)]
parent, end = os.getppid(), time.monotonic() + 3600
while os.getppid() == parent and time.monotonic() < end:
    pass
"""


def _soon(work: Callable[[], T], what: str) -> T:
    return eventually(work, what, timeout=_START_TIMEOUT, interval=1, retry_on=(RequestError, CommandError))


def _install(site: Cluster, application: Application, nodes: dict[str, str]) -> Writer:
    """Start an application, with some of its services on given nodes."""
    folder = site.terminal.folder
    shutil.copytree(Path(__file__).parent / "projects" / application.name, folder, dirs_exist_ok=True)
    project = yaml.safe_load((folder / "compose.yaml").read_text())
    for service, node in nodes.items():
        project["services"][service]["deploy"] = {"placement": {"constraints": [f"node.hostname == {node}"]}}
    (folder / "compose.yaml").write_text(yaml.safe_dump(project))
    site.terminal("sh", "-ec", f"git init --quiet; git add .\n{application.prepare}")
    (folder / ".env").write_text(f"TAG={images.OLD}\n")
    for image in application.services.values():
        site.load(image, images.OLD)
    options = application.follow_advice(site.preview(), folder) if application.follow_advice else []
    site.compose("up", "--detach", "--wait", *options)

    def set_up() -> Writer:
        application.client.set_up(site.address)
        return Writer(application.client, site.address)

    return _soon(set_up, "it is installed")


def _back_up(site: Cluster, writer: Writer) -> tuple[float, list[str]]:
    """Back up once the writer gets answers. Return the longest pause, and the marks that the command has printed."""
    wanted = len(writer.acknowledged) + _MIN_WRITES
    _soon(lambda: len(writer.acknowledged) >= wanted, "it acknowledges writes")
    said = site.back_up()
    pause = max(map(float, re.findall(r"paused for ([\d.]+) s", said)), default=0.0)
    return pause, [mark for mark in (NOT_CONSISTENT, NOT_ONE_MOMENT) if mark in said]


def wordpress(site: Cluster, count: int) -> Iterator[tuple[str, list[str]]]:
    """Yield a summary and the faults of each restored backup."""
    writer = _install(site, APPLICATIONS["wordpress"], {"web": "n1", "db": "n2"})

    def uploads(service: str, *command: str) -> set[int]:
        listed = _soon(lambda: site.compose("exec", "-T", service, *command), f"{service} lists its uploads")
        return set(map(int, re.findall(r"(\d+)\.txt", listed)))

    for _ in range(count):
        first, earlier = writer.current + 1, len(writer.acknowledged)
        with writer.running():
            pause, faults = _back_up(site, writer)
        site.restore()
        rows = uploads("db", "mariadb", "--host=127.0.0.1", "--user=blog", "--password=secret", f"--execute={_ROWS}")
        files = uploads("web", "find", "wp-content/uploads")
        acknowledged = writer.acknowledged[earlier:]
        # The file comes before the row, and only the last upload can have been under way.
        if torn := (rows - files) | (files & set(acknowledged)) - rows - {max(files)}:
            faults.append(f"only the file or the row of {sorted(torn)}")
        if lost := set(acknowledged[:_MIN_WRITES]) - rows:
            faults.append(f"lost {sorted(lost)}")
        new_files, new_rows = (sum(number >= first for number in each) for each in (files, rows))
        yield f"paused for {pause:.1f} s; {new_files} new files, {new_rows} new rows", faults


def redis(site: Cluster, count: int) -> Iterator[tuple[str, list[str]]]:
    """Yield a summary and the faults of each backup."""
    application = APPLICATIONS["redis"]
    writer = _install(site, application, {"web": "n1", "redis-1": "n1", "redis-2": "n2"})

    def state() -> dict[str, str]:
        lines = site.compose("exec", "-T", "sentinel-1", "redis-cli", "-p", "26379", "sentinel", "master", "shop")
        return dict(zip(lines.splitlines()[::2], lines.splitlines()[1::2], strict=True))

    _soon(lambda: "0" not in map(state().get, ("num-slaves", "num-other-sentinels")), "Sentinel could fail over")
    epoch = state()["config-epoch"]
    with writer.running(), contextlib.ExitStack() as stack:
        for _ in os.sched_getaffinity(0):
            stack.callback(stack.enter_context(subprocess.Popen([sys.executable, "-ISc", _BYSTANDER])).kill)
        for _ in range(count):
            pause, faults = _back_up(site, writer)
            before, epoch, acknowledged = epoch, state()["config-epoch"], set(writer.acknowledged)
            if epoch != before:
                faults.append("Sentinel has failed over")
            if lost := acknowledged - _soon(lambda: application.client.read(site.address), "it lists its writes"):
                faults.append(f"lost {len(lost)} writes")
            yield f"paused for {pause:.1f} s at a load of {os.getloadavg()[0]:.0f}; {len(acknowledged)} writes", faults


_PLAYS = {"wordpress": wordpress, "redis": redis}


def play(name: str, runtime: str, count: int) -> int:
    """Returns the number of backups with faults."""
    log, faulty = kybern_home() / "applications" / f"backups-{name}-{runtime}.log", 0
    log.parent.mkdir(parents=True, exist_ok=True)
    print(f"backups of {name} on {runtime}; the transcript is {log}", flush=True)
    with (
        log.open("w") as transcript,
        # `up` looks for data in the user's Docker. Compose itself is not run.
        docker_host(name, Path("docker-compose"), transcript) as home,
        cluster(home, runtime, nodes=2) as site,
    ):
        try:
            for number, (summary, faults) in enumerate(_PLAYS[name](site, count), 1):
                print(f"    {number}: {summary}", *faults, sep="; FAULT: ", flush=True)
                faulty += bool(faults)
        finally:
            site.describe()
    return faulty


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.applications.backups", description=__doc__)
    add = parser.add_argument
    add("--only", choices=_PLAYS, help="one application (default: both)")
    add("--count", type=int, default=20, help="backups of each (default: %(default)s)")
    add("--runtime", choices=(CONTAINERD, DOCKER), default=CONTAINERD, help="the nodes' (default: %(default)s)")
    options = parser.parse_args()
    # So that the labs are taken down.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        require_root("this suite", os.geteuid())
        faulty = sum(play(name, options.runtime, options.count) for name in _PLAYS if options.only in (None, name))
    except (UserError, LabError, CommandError, RequestError, AssertionError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    print(f"backups with faults on {options.runtime}: {faulty}")
    return 1 if faulty else 0


if __name__ == "__main__":
    sys.exit(main())
