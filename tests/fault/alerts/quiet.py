"""Ordinary work on a cluster, which must send nothing.

A lab has no systemd. Its daemons get a `systemctl` that answers as systemd does in a shutdown or a restart, and the
upgrade is the restarts of `kybern cluster upgrade` in their order, without another version.
"""

from __future__ import annotations

import contextlib
import itertools
import time
from collections.abc import Iterator

from lab.cluster import daemons, faults
from tests.fault.alerts.site import Site, deployment, shell
from tests.fault.alerts.visitors import ERROR, PAGE, application, open_sites, visiting
from tests.fault.cluster.trial import say

SYSTEMCTL = """#!/bin/sh
case $1 in
is-system-running) [ -e /run/stopping ] && echo stopping ;;
list-jobs) [ -e /run/restarting ] && echo "1 $3 restart running" ;;
esac
"""
_NAMESPACE = "quiet"
# Longer than any alert waits.
_SECONDS_OFF, _AFTERMATH = 100.0, 120.0
_MAX_HEARTBEAT_GAP = 150.0
# Longer than a site that fails from its first request on takes to be alerted.
_SECONDS_VISITED = 240.0


def _rollout(site: Site, turn: int) -> None:
    """Of pods that take a while to become ready."""
    probe = {"exec": {"command": ["cat", "/dev/shm/ready"]}, "periodSeconds": 2}
    container = shell(f"sleep 15; echo {turn} >/dev/shm/ready; exec sleep 86400", readinessProbe=probe)
    site.apply(_NAMESPACE, deployment(container, 4, nodeSelector={}))
    site.rolled_out(_NAMESPACE)


def _jobs(site: Site, turn: int) -> None:
    """One that succeeds at once, and one that does at its second attempt."""
    mount = {"volumeMounts": [{"name": "shared", "mountPath": "/shared"}]}
    for name, script in (("plain", "sleep 5"), ("retried", f"! mkdir /shared/job-{turn}")):
        pod = {
            "restartPolicy": "Never",
            "containers": [{"name": "c", **shell(script, **mount)}],
            "volumes": [{"name": "shared", "hostPath": {"path": str(site.folder)}}],
        }
        job = {"metadata": {"name": f"{name}-{turn}"}, "spec": {"template": {"spec": pod}}}
        site.apply(_NAMESPACE, {"apiVersion": "batch/v1", "kind": "Job", **job})
    site.sh(f"kubectl -n {_NAMESPACE} wait --for=condition=Complete jobs --all --timeout=200s")


def _visitors(site: Site, turn: int) -> None:
    """A scanner, a quiet site whose few requests all fail, and a busy site through two rollouts with a gap."""
    namespace = f"visited-{turn}"
    open_sites(site, namespace, "scanned", "quiet", "busy")
    end = time.monotonic() + _SECONDS_VISITED
    with (
        visiting(site, "scanned", "/wp-login.php", 0.2) as scanned,
        visiting(site, "quiet", ERROR, 30) as quiet,
        visiting(site, "busy", PAGE, 0.5) as busy,
    ):
        for delay in (15, 16):
            site.apply(namespace, application(delay))
            site.rolled_out(namespace)
        time.sleep(max(0, end - time.monotonic()))
    say(f"statuses: scanned {dict(scanned)}, quiet {dict(quiet)}, busy {dict(busy)}")
    assert all((scanned[404], quiet[500], 0 < busy[200] < busy.total())), "the visitors have not got those answers"
    site.sh(f"kubectl delete namespace {namespace}")


def _drain(site: Site, turn: int) -> None:
    """The node is switched off while it is empty."""
    node = site.lab.file.nodes[turn % len(site.lab.file.nodes)]
    site.sh(f"kubectl drain {node} --ignore-daemonsets --delete-emptydir-data")
    _power_cycle(site, node)
    site.sh(f"kubectl uncordon {node}")


def _reboot_node(site: Site, turn: int) -> None:
    _reboot(site, site.lab.file.nodes[(turn + 1) % len(site.lab.file.nodes)])


def _reboot_master(site: Site, turn: int) -> None:
    _reboot(site, site.lab.file.masters[turn % len(site.lab.file.masters)])


def _reboot(site: Site, host: str) -> None:
    site.sh("touch /run/stopping", host)
    site.stop(host, *reversed(_own_daemons(site, host)))
    _power_cycle(site, host)


def _power_cycle(site: Site, host: str) -> None:
    faults.power_off(site.lab, host)
    time.sleep(_SECONDS_OFF)
    if host in site.lab.file.masters:
        site.inbox.listen(host)
    faults.power_on(site.lab, host)
    for daemon in _own_daemons(site, host):
        daemons.wait_ready(site.lab, host, daemon)


def _upgrade(site: Site, _: int) -> None:
    for host in site.lab.hosts:
        with _restarting(site, host):
            for daemon in _own_daemons(site, host):
                site.restart(host, daemon)


@contextlib.contextmanager
def _restarting(site: Site, host: str) -> Iterator[None]:
    site.sh("touch /run/restarting", host)
    yield
    site.sh("rm /run/restarting", host)


def _own_daemons(site: Site, host: str) -> tuple[str, ...]:
    return daemons.MASTER_DAEMONS if host in site.lab.file.masters else ("node",)


def run_quietly(site: Site, seconds: float) -> list[str]:
    """Repeat all kinds of work for so long, and each at least once; returns what is wrong."""
    began = time.monotonic()
    for turn in itertools.count():
        for work in (_rollout, _jobs, _visitors, _drain, _reboot_node, _reboot_master, _upgrade):
            if turn and time.monotonic() - began > seconds:
                time.sleep(_AFTERMATH)
                return _problems(site, began)
            say(f"{work.__name__.strip('_')} {turn}; {len(site.inbox.messages(began))} messages so far")
            work(site, turn)
    raise AssertionError


def _problems(site: Site, began: float) -> list[str]:
    problems = [f"{message.title}: {message.body.splitlines()[0]}" for message in site.inbox.messages(began)]
    # Silence proves nothing if nobody was looking.
    beats = [began, *(at for at in site.inbox.heartbeats() if at > began), time.monotonic()]
    gap = max(later - earlier for earlier, later in itertools.pairwise(beats))
    return problems + [f"no heartbeat for {gap:.0f} s"] * (gap > _MAX_HEARTBEAT_GAP)
