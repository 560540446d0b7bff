"""Deploys WordPress again and again under requests through the Ingress, and reports those that fail. Needs root."""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

import yaml

from kybern.errors import UserError
from lab.cluster.state import CONTAINERD, DOCKER
from lab.errors import LabError
from lab.paths import kybern_home
from lab.progress import require_root
from tests.applications import images
from tests.applications.catalog import APPLICATIONS
from tests.applications.clients import RequestError, WordPress
from tests.applications.sites import Cluster, CommandError, cluster, docker_host
from tests.applications.visitors import Visitors
from tests.waiting import eventually

_ORDERS = ("stop-first", "start-first")
_CLIENT = WordPress(port=80, host="blog.test")
_INSTALL_TIMEOUT = 180


class Blog:
    """The project `wordpress` with a host name. Like the official image, it has no health check."""

    def __init__(self, site: Cluster) -> None:
        self._site = site
        self._release = 0

    def install(self, order: str) -> Visitors:
        site = self._site
        shutil.copytree(Path(__file__).parent / "projects" / "wordpress", site.terminal.folder, dirs_exist_ok=True)
        site.terminal("sh", "-ec", f"git init --quiet; git add .\n{APPLICATIONS['wordpress'].prepare}")
        (site.terminal.folder / ".env").write_text(f"TAG={images.OLD}\n")
        site.load(images.MARIADB, images.OLD)
        for tag in (images.OLD, images.NEW):
            site.load(images.WORDPRESS, tag)
        self.deploy(order)

        def set_up() -> Visitors:
            _CLIENT.set_up(site.address)
            return Visitors(_CLIENT, site.address)

        return eventually(set_up, "it is installed", timeout=_INSTALL_TIMEOUT, interval=1, retry_on=(RequestError,))

    def deploy(self, order: str) -> None:
        """Each release has another image than the last, so it also has its backups."""
        self._write_release(order)
        self._site.compose("up", "--detach", "--wait")
        running = self._site.compose("exec", "-T", "web", "printenv", "RELEASE").strip()
        assert running == str(self._release), f"release {running} still runs"

    def crash(self) -> None:
        """Deploy a release that ends before it listens, and go back."""
        self._write_release("start-first", command=["sh", "-c", "sleep 2; exit 1"])
        self._site.compose("up", "--detach", "--wait", "--wait-timeout=30", check=False)
        restarts = self._site.kubectl("get", "pods", "--output=jsonpath={..restartCount}").split()
        assert any(map(int, restarts)), "the release has not crashed"
        self._site.compose("up", "--detach", "--wait", "--rollback")

    def _write_release(self, order: str, **fields: object) -> None:
        self._release += 1
        web = {
            "image": images.WORDPRESS.reference(images.OLD if self._release % 2 else images.NEW),
            "environment": {"RELEASE": str(self._release)},
            "x-kybern": {"https": _CLIENT.host},
            # The other order is the default.
            **({"deploy": {"update_config": {"order": order}}} if order == "start-first" else {}),
            **fields,
        }
        (self._site.terminal.folder / "compose.override.yaml").write_text(yaml.safe_dump({"services": {"web": web}}))


def play(site: Cluster, orders: list[str], count: int) -> int:
    """Returns the number of failed requests and lost uploads."""
    blog, faults = Blog(site), 0
    visitors = blog.install(orders[0])
    steps: list[tuple[str, Callable[[], None]]] = []
    for order in orders:
        if steps:
            steps.append((f"change to {order}", partial(blog.deploy, order)))
        steps += [(f"{order} {number + 1}", partial(blog.deploy, order)) for number in range(count)]
        if order == "start-first":
            steps.append(("crashing release", blog.crash))
    for name, step in steps:
        with visitors.running():
            step()
        errors, durations = visitors.errors, visitors.durations
        summary = f"{name}: {len(errors)} of {len(durations)} requests failed; the slowest took {max(durations):.1f} s"
        print(f"    {summary}", flush=True)
        print(f"# {summary}", *errors, sep="\n", file=site.terminal.transcript, flush=True)
        faults += len(errors)
    lost = visitors.uploaded - _CLIENT.read(site.address)
    print(f"    {len(lost)} of {len(visitors.uploaded)} uploads are lost")
    return faults + len(lost)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.applications.deploys", description=__doc__)
    add = parser.add_argument
    add("--order", choices=_ORDERS, action="append", help="may be repeated (default: both)")
    add("--count", type=int, default=10, help="deploys in each order (default: %(default)s)")
    add("--runtime", choices=(CONTAINERD, DOCKER), default=CONTAINERD, help="the node's (default: %(default)s)")
    options = parser.parse_args()
    # So that the labs are taken down.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    log = kybern_home() / "applications" / f"deploys-{options.runtime}.log"
    try:
        require_root("this suite", os.geteuid())
        log.parent.mkdir(parents=True, exist_ok=True)
        print(f"deploys on {options.runtime}; the transcript is {log}", flush=True)
        with (
            log.open("w") as transcript,
            # `up` looks for data in the user's Docker. Compose itself is not run.
            docker_host("blog", Path("docker-compose"), transcript) as home,
            cluster(home, options.runtime) as site,
        ):
            try:
                faults = play(site, options.order or list(_ORDERS), options.count)
            finally:
                site.describe()
    except (UserError, LabError, CommandError, RequestError, AssertionError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    print(f"faults of the deploys on {options.runtime}: {faults}")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
