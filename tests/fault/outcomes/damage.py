"""Faults of the processes, files and rules that are found on a lab's hosts. Nothing outside the lab is touched.

Each fault is a context manager that yields what it has done, and undoes it at its end.
"""

from __future__ import annotations

import contextlib
import os
import re
import resource
import signal
import threading
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import TypeVar

from lab.cluster import lifecycle
from lab.host import processes
from lab.host.network import UPLINK
from lab.host.processes import Process
from tests.fault.outcomes.prober import CommandError
from tests.fault.outcomes.world import World

T = TypeVar("T")
# A younger process is a command that is about to end.
_MIN_AGE = 3.0
_LIMITS = {"gets no new file descriptor": resource.RLIMIT_NOFILE, "cannot write to files": resource.RLIMIT_FSIZE}


@dataclass(frozen=True)
class Fault:
    text: str
    host: str = ""


def choose(random: Random, candidates: Mapping[str, T]) -> tuple[str, T]:
    """One candidate. Things that differ only in their IDs share one chance, and a seed finds its own on a new lab."""
    salt = random.random()
    name = min(candidates, key=lambda name: [Random(f"{salt}{one}").random() for one in (_without_ids(name), name)])
    return name, candidates[name]


def _without_ids(name: str) -> str:
    return re.sub(r"[0-9a-f-]{11,}|[A-Z0-9]{16}|(?<!\b[mn])\d+", "*", name)


@contextlib.contextmanager
def process_fault(world: World, random: Random) -> Iterator[Fault]:
    name, (host, process) = choose(random, dict(_processes(world)))
    way = random.choice(["is stopped", "is stopped", "is killed", "is killed and restarted", "is starved", *_LIMITS])
    if way in _LIMITS and Path(f"/proc/{process.pid}").stat().st_uid != 0:
        # Another user's limits need CAP_SYS_RESOURCE, which most containers lack.
        way = "is starved"
    with contextlib.ExitStack() as undo:
        undo.callback(lifecycle.start_host, world.lab, host)
        undo.callback(process.signal, signal.SIGCONT)
        if way in _LIMITS:
            undo.enter_context(_limited(world, host, process, _LIMITS[way]))
        elif way == "is starved":
            undo.enter_context(_starved(process))
        elif way == "is stopped":
            process.signal(signal.SIGSTOP)
        else:
            process.signal(signal.SIGKILL)
            processes.wait_ended([process], 10)
        if way == "is killed and restarted":
            # As systemd would. What is no daemon of the lab is left to whoever started it.
            lifecycle.start_host(world.lab, host)
        yield Fault(f"{name} {way}", host)


def lasting_processes(world: World, host: str = "") -> Iterator[tuple[Process, str]]:
    """The processes of a host or of the whole lab, oldest first, each with its program or Python module."""
    members = processes.of_host(world.lab.names, host) if host else processes.of_lab(world.lab.names)
    for process in sorted(members, key=lambda process: process.start):
        with contextlib.suppress(OSError):
            words = Path(f"/proc/{process.pid}/cmdline").read_text(errors="replace").split("\0")
            program = Path(f"/proc/{process.pid}/comm").read_text().strip()
            if process.age > _MIN_AGE:
                yield process, words[words.index("-m") + 1] if "-m" in words else program


def _processes(world: World) -> Iterator[tuple[str, tuple[str, Process]]]:
    """All that run outside containers. Those of one program are numbered by age."""
    for host in world.lab.hosts:
        programs = []
        for process, program in lasting_processes(world, host):
            with contextlib.suppress(OSError):
                if world.lab.names.cgroup(host) not in Path(f"/proc/{process.pid}/cgroup").read_text():
                    programs.append(program)
                    yield f"{host}: process {programs.count(program)} of {program}", (host, process)


@contextlib.contextmanager
def _limited(world: World, host: str, process: Process, limit: int) -> Iterator[None]:
    before = resource.prlimit(process.pid, limit)
    resource.prlimit(process.pid, limit, (0, before[1]))
    try:
        yield
    finally:
        # Its new children have inherited the limit.
        for one in processes.of_host(world.lab.names, host):
            with contextlib.suppress(ProcessLookupError, PermissionError):
                if resource.prlimit(one.pid, limit) == (0, before[1]):
                    resource.prlimit(one.pid, limit, before)


@contextlib.contextmanager
def _starved(process: Process) -> Iterator[None]:
    """Let it run for a hundredth of the time."""
    done = threading.Event()

    def throttle() -> None:
        while process.signal(signal.SIGSTOP) and not done.wait(2):
            process.signal(signal.SIGCONT)
            done.wait(0.02)

    thread = threading.Thread(target=throttle)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


@contextlib.contextmanager
def file_fault(world: World, random: Random) -> Iterator[Fault]:
    name, (host, file) = choose(random, dict(_files(world)))
    way = random.choice(["is deleted", "is emptied", "is overwritten"])
    # Many files are read only at a start.
    restarting = random.random() < 1 / 3
    content, mode = file.read_bytes(), file.stat().st_mode
    damaged = {"is deleted": None, "is emptied": b"", "is overwritten": random.randbytes(len(content))}[way]
    if damaged is None:
        file.unlink()
    else:
        file.write_bytes(damaged)
    if restarting:
        world.restart(host)
    yield Fault(f"{name} {way}{', and the daemons restart' * restarting}", host)
    if file.parent.exists() and (file.read_bytes() if file.exists() else None) == damaged:
        file.write_bytes(content)
        file.chmod(mode)
    lifecycle.start_host(world.lab, host)


def _files(world: World) -> Iterator[tuple[str, tuple[str, Path]]]:
    """Files with content in the lab's folders, except logs and what the runtime or the lab itself has written."""
    lab = world.lab
    for host in lab.hosts:
        data = [folder for folder in lab.data(host).iterdir() if folder.name not in ("log", "containerd", "docker")]
        for top in (lab.etc(host), lab.folder / "volumes" / host, *data, *(lab.run_folder / host).glob("cni*")):
            # Links are not followed: a pod's may lead anywhere.
            for file in (Path(folder, name) for folder, _, names in os.walk(top) for name in names):
                with contextlib.suppress(OSError):
                    if not file.is_symlink() and file.is_file() and file.stat().st_size:
                        yield f"{host}: {file.relative_to(top.parent)}", (host, file)


@contextlib.contextmanager
def network_fault(world: World, random: Random) -> Iterator[Fault]:
    host = random.choice(world.lab.file.nodes)
    # There are far more rules than links, so the sort of thing is chosen first.
    discover = random.choice([_rules, _chains, _links_and_routes])
    name, command = choose(random, dict(discover(world, host)))
    world.on(host, *command.split())
    yield Fault(f"{host}: {name}", host)
    # What was there may be out of date by now, so the agent has to write it.
    with contextlib.suppress(CommandError):
        if name in dict(discover(world, host)):
            return
    world.restart(host)


def _ruleset(world: World, host: str) -> Iterator[tuple[str, str, str, str]]:
    """The table, chain, text and handle of each rule. Those of iptables are among them."""
    table = chain = ""
    for line in world.on(host, "nft", "--handle", "--stateless", "list", "ruleset").splitlines():
        text, _, handle = line.strip().partition(" # handle ")
        if text.startswith("table "):
            table = text.removeprefix("table ").removesuffix(" {")
        elif text.startswith("chain "):
            chain = text.split()[1]
        elif handle and not text.endswith("{"):
            yield table, chain, text, handle


def _rules(world: World, host: str) -> Iterator[tuple[str, str]]:
    for table, chain, text, handle in _ruleset(world, host):
        yield f"the rule `{text}` of {table} {chain} is deleted", f"nft delete rule {table} {chain} handle {handle}"


def _chains(world: World, host: str) -> Iterator[tuple[str, str]]:
    for table, chain, _, _ in _ruleset(world, host):
        for command in ("nft flush ruleset", f"nft flush table {table}", f"nft flush chain {table} {chain}"):
            yield command, command


def _links_and_routes(world: World, host: str) -> Iterator[tuple[str, str]]:
    """What the lab has not made itself. The master has no agent, so its sysctls are the kernel's own."""
    commands = []
    for line in world.on(host, "ip", "-brief", "address").splitlines():
        link, _, *addresses = re.sub(r"@\S+", "", line).split()
        if link not in ("lo", UPLINK):
            commands += [f"ip link delete {link}", f"ip link set {link} down"]
            commands += [f"ip address delete {address} dev {link}" for address in addresses if "." in address]
    routes = world.on(host, "ip", "route").splitlines()
    commands += [f"ip route delete {route.partition(' proto ')[0]}" for route in routes if "default" not in route]
    ours, untouched = (world.on(one, "sysctl", "--ignore", "net").splitlines() for one in (host, "m1"))
    switched_on = [line.split()[0] for line in ours if line.endswith(" = 1") and f"{line[:-1]}0" in untouched]
    commands += [f"sysctl {name}=0" for name in switched_on]
    yield from ((command, command) for command in commands if str(world.lab.subnet.network) not in command)
