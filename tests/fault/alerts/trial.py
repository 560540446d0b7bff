"""Runs faults side by side, and judges the messages."""

from __future__ import annotations

import math
import re
import shlex
import time
from collections.abc import Collection, Mapping, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from dataclasses import dataclass, field

from lab.cluster import daemons
from tests.fault.alerts.catalogue.fault import EVERYTHING, SPARE, Fault
from tests.fault.alerts.site import Received, Site
from tests.fault.cluster.trial import say

# A late alert is still followed to its end.
_LATENESS, _RESOLVE_TIMEOUT = 30.0, 180.0
# More would time the machine, which carries all hosts.
_MAX_AT_ONCE = 8
_STARTS = re.compile(r"systemctl (start|restart)((?: kybern-\w+)+)")
# A lab's hosts have no systemd and share the machine's clock.
_NEEDS_SYSTEMD = re.compile(r"(systemctl|journalctl|timedatectl)\b")


@dataclass
class Result:
    """`command` is the suggested one; `typed` says whether the lab could run it. The times are monotonic."""

    fault: Fault
    began: float
    ended: float = math.inf
    seconds: float | None = None
    command: str = ""
    typed: bool = False
    problems: list[str] = field(default_factory=list)


def fits(fault: Fault, running: Collection[Fault]) -> bool:
    """Whether a fault and those that run leave each other alone."""
    return len(running) < _MAX_AT_ONCE and not any(_clash(fault, other) for other in running)


def _clash(one: Fault, other: Fault) -> bool:
    # Machines that fail alike would share a message.
    alike = bool(one.holds and other.holds) and one.reason == other.reason
    return alike or bool(one.holds & other.holds) or EVERYTHING in one.holds | other.holds


def is_about(fault: Fault, message: Received) -> bool:
    """Whether a message has the fault's reason and object."""
    return message.subject.startswith(f"{fault.reason} ") and fault.about in message.subject


def surplus(results: Sequence[Result], messages: Sequence[Received]) -> list[str]:
    """What is wrong with the messages as a whole: each fault has one alert, and nothing else has any."""
    alerts = [message for message in messages if not message.resolved]
    firsts = [next((a for a in alerts if r.began <= a.at <= r.ended and is_about(r.fault, a)), None) for r in results]
    further = [
        f"a further alert: {alert.title}: {alert.body.splitlines()[0]}" for alert in alerts if alert not in firsts
    ]
    return further + [f"a container's output in {m.title}" for m in messages if "private42" in m.body]


def run_all(site: Site, faults: Sequence[Fault]) -> list[Result]:
    """Each fault begins as soon as it fits. Those of the store go first, because they can only follow each other."""
    waiting = sorted(faults, key=lambda f: (EVERYTHING in f.holds, SPARE not in f.holds, -len(f.holds)))
    running: dict[Future[Result], Fault] = {}
    results, shown = [], len(site.inbox.messages())
    with ThreadPoolExecutor(_MAX_AT_ONCE) as threads:
        while waiting or running:
            if not running:
                site.cluster.repair()
            for fault in list(waiting):
                if fits(fault, running.values()):
                    waiting.remove(fault)
                    running[threads.submit(_run, site, fault)] = fault
            for done in wait(running, 1, FIRST_COMPLETED).done:
                del running[done]
                results.append(done.result())
            for message in site.inbox.messages()[shown:]:
                say(message.title, *(() if message.resolved else filter(None, message.body.splitlines())))
                shown += 1
    return results


def _run(site: Site, fault: Fault) -> Result:
    result = Result(fault, time.monotonic())
    say(f"{fault.name}: begins")
    try:
        _follow(site, fault, result)
        if not fault.holds:
            site.sh(f"kubectl delete namespace {fault.name} --wait=false")
    except Exception as error:
        result.problems.append(f"it cannot be carried out: {error!r}")
    result.ended = time.monotonic()
    say(f"{fault.name}: {'; '.join(result.problems) or 'ok'} (alert after {result.seconds} s)")
    return result


def _follow(site: Site, fault: Fault, result: Result) -> None:
    with fault.happening(site, fault.host or fault.name) as values:
        injected = time.monotonic()
        if (alert := _await(site, result, fault.deadline + _LATENESS, resolved=False)) is None:
            result.problems.append(f"no alert {fault.reason}")
            return
        result.seconds, result.command = round(alert.at - injected, 1), alert.command
        if result.seconds > fault.deadline:
            result.problems.append("the alert is late")
        if fault.says not in alert.body.splitlines()[0]:
            result.problems.append(f"the cause lacks {fault.says!r}")
        if _await(site, result, 0, resolved=True):
            result.problems.append("it resolves before the repair")
        _type(site, fault, values or {}, result)
        if fault.cured and not _await(site, result, _RESOLVE_TIMEOUT, resolved=True):
            result.problems.append("the suggested command does not end it")
    if not _await(site, result, _RESOLVE_TIMEOUT, resolved=True):
        result.problems.append("it does not resolve")


def _await(site: Site, result: Result, seconds: float, *, resolved: bool) -> Received | None:
    deadline = time.monotonic() + seconds
    while True:
        matching = (
            m for m in site.inbox.messages(result.began) if is_about(result.fault, m) and m.resolved == resolved
        )
        if (message := next(matching, None)) is not None or time.monotonic() >= deadline:
            return message
        time.sleep(0.5)


def _type(site: Site, fault: Fault, values: Mapping[str, str], result: Result) -> None:
    host = values.get("HOST", fault.host)
    command = result.command.replace("sudo ", "")
    for placeholder, value in values.items():
        command = command.replace(placeholder, value)
    if not command:
        result.problems.append("it suggests no command")
    for part in command.split(" && ") if command else ():
        if starts := _STARTS.fullmatch(part):
            for daemon in (unit.removeprefix("kybern-") for unit in starts[2].split()):
                (site.start if starts[1] == "start" else site.restart)(host, daemon)
        elif stops := re.fullmatch(r"systemctl stop kybern-(\w+)", part):
            site.stop(host, stops[1])
        elif _NEEDS_SYSTEMD.match(part):
            return
        elif problem := _failure(site, part, host, values.get("EDIT", "")):
            result.problems.append(f"`{part}` fails: {problem}")
    result.typed = bool(command)


def _failure(site: Site, command: str, host: str, edit: str) -> str:
    variables = {"KUBE_EDITOR": f"sed -i {shlex.quote(edit)}"}
    if host:
        variables["DOCKER_HOST"] = f"unix://{daemons.socket_path(site.lab, host, 'docker')}"
        command = command.replace("kybern store", f"kybern store --config {site.lab.etc(host)}/store.yaml")
        command = command.replace("kybern certs renew", f"kybern certs renew --dir {site.lab.etc(host)}")
    done = site.attempt(command, host, **variables)
    # These show the fault, and say by their exit code that there is one.
    if re.match(r"kybern (why|status|store .* status)", command) and done.returncode == 1 and done.stdout:
        return ""
    if command.startswith("docker pull") and done.stderr.startswith("Error response from daemon"):
        return ""
    return (done.stderr or done.stdout or "without a word").strip() if done.returncode else ""
