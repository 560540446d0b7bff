"""`kybern-lab up`: hosts, configuration, daemons. Running it again starts any stopped daemons."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import sys
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from ipaddress import IPv4Network
from pathlib import Path

import msgspec

from kybern.host import example_images
from kybern.process import decoding
from lab.cluster import daemons, filesystem, provision, state, teardown
from lab.cluster.state import DOCKER, KNOWN_RUNTIMES, KNOWN_STORES, KYBERN_STORE, Claim, Lab, LabFile
from lab.errors import LabError
from lab.host import network, processes
from lab.host.names import Names
from lab.progress import Progress

# The pseudo-host for processes that run directly on the machine.
MACHINE = "machine"
BALANCER = "balancer"
MAX_MASTERS = 9
MAX_NODES = 50
DEFAULT_HOST_COUNTS = (3, 2)


def up(
    names: Names,
    masters: int | None,
    nodes: int | None,
    progress: Progress,
    store: str = "",
    runtime: str = "",
    restore: Sequence[str] = (),
    settings: Sequence[str] = (),
) -> Lab:
    """Bring a lab up, or start its stopped daemons.

    `store` selects the masters' store and `runtime` the nodes' container runtime. Omitted options come from the running
    lab, or else the defaults. With `restore`, the arguments of `kybern backup restore`, a new lab comes from a backup.
    `settings` are the cluster settings of a new lab, each as FIELD=VALUE.

    Raises:
        LabError: when the name is taken by another checkout's lab, or something does not start.
    """
    if restore and (masters not in (None, 1) or store not in ("", KYBERN_STORE)):
        raise LabError("--from-backup makes one master, on Kybern's store")
    masters, nodes = host_counts(names, 1 if restore else masters, nodes)
    if not (1 <= masters <= MAX_MASTERS and 0 <= nodes <= MAX_NODES):
        raise LabError(f"a lab has 1 to {MAX_MASTERS} masters and 0 to {MAX_NODES} nodes")
    if store and store not in KNOWN_STORES:
        raise LabError(f"--store {store}: must be {' or '.join(KNOWN_STORES)}")
    if runtime and runtime not in KNOWN_RUNTIMES:
        raise LabError(f"--runtime {runtime}: must be {' or '.join(KNOWN_RUNTIMES)}")
    hosts = ([f"m{n + 1}" for n in range(masters)], [f"n{n + 1}" for n in range(nodes)])
    file = LabFile(names.lab, "", *hosts, store, runtime)
    lab = _existing(names, file, progress)
    if lab is not None and restore:
        raise LabError(f"the lab {names.lab} is up", "--from-backup needs empty hosts: choose another name with --name")
    if settings and (lab is not None or restore):
        raise LabError("--set is only for a new, empty cluster", "`kybern config set` changes a cluster that exists")
    if lab is None:
        with progress.step(f"{masters + nodes} hosts"):
            file = msgspec.structs.replace(file, store=store or KYBERN_STORE, runtime=runtime or DOCKER)
            lab = create_hosts(names, file)
        first_command = "backup restore" if restore else "init"
        with progress.step(f"certificates and configuration (kybern {first_command}, kybern join)"):
            provision.provision(lab, restore, settings)
        lab.save()  # last: a lab that has this file is complete
    _start(lab, progress)
    return lab


def host_counts(names: Names, masters: int | None, nodes: int | None) -> tuple[int, int]:
    """The numbers of masters and nodes: as requested, else as running, else the defaults."""
    defaults = DEFAULT_HOST_COUNTS
    with contextlib.suppress(LabError):
        file = state.open_lab(names).file
        defaults = (len(file.masters), len(file.nodes))
    return defaults[0] if masters is None else masters, defaults[1] if nodes is None else nodes


def _existing(names: Names, requested: LabFile, progress: Progress) -> Lab | None:
    """Return the lab if it is up; otherwise remove any remains."""
    folder = state.folder_of(names.lab)
    claim = state.claims().get(names.lab)
    if claim is not None and claim.folder != str(folder):
        raise LabError(
            f"a lab named {names.lab} already exists in {claim.folder}",
            "choose another name with --name, or take that one down there",
        )
    if not teardown.leftovers(names, folder):
        return None
    try:
        lab = state.open_lab(names)
        routers = map(names.router, lab.file.behind_nat)
        complete = {names.switch, *map(names.namespace, lab.hosts), *routers} == set(network.namespaces(names))
    except LabError:
        complete = False
    if not complete:
        with progress.step("removing what is left of an earlier lab"):
            teardown.remove(names, folder, progress.say)
        return None
    if (lab.file.masters, lab.file.nodes) != (requested.masters, requested.nodes):
        raise LabError(
            f"the lab {names.lab} is up, with {len(lab.file.masters)} masters and {len(lab.file.nodes)} nodes",
            "take it down first, or choose another name with --name",
        )
    for requested_value, actual_value in ((requested.store, lab.file.store), (requested.runtime, lab.file.runtime)):
        if requested_value and actual_value != requested_value:
            raise LabError(
                f"the lab {names.lab} is up, and runs on {actual_value}",
                "take it down first, or choose another name with --name",
            )
    return lab


def create_hosts(names: Names, file: LabFile) -> Lab:
    """Claim a free network, and make the hosts with their file systems. No daemon is configured or started."""
    with state.locked():
        reserved = [*network.networks_in_use(), *(IPv4Network(c.network) for c in state.claims().values())]
        subnet = network.free_subnet(reserved)
        folder = state.folder_of(names.lab)
        state.claim(names, Claim(str(folder), str(subnet.network)))
    lab = Lab(names, folder, msgspec.structs.replace(file, network=str(subnet.network)))
    lab.folder.mkdir(parents=True, exist_ok=True)
    network.create(names, subnet, lab.hosts)
    filesystem.prepare(lab)
    for host in lab.hosts:
        filesystem.create(lab, host)
    return lab


def _start(lab: Lab, progress: Progress) -> None:
    """Start the daemons in dependency order, independent ones in parallel."""
    masters, nodes = lab.file.masters, lab.file.nodes
    with progress.step(f"stores and {'Docker engines' if lab.file.runtime == DOCKER else lab.file.runtime}"):
        stores = [partial(_ensure, lab, m, "store") for m in masters]
        _run_parallel([*stores, *(partial(start_runtime, lab, n) for n in nodes)])
    with progress.step("masters"):
        ensure_balancer(lab)
        _run_parallel(partial(_ensure, lab, m, "master") for m in masters)
    if nodes:
        with progress.step("nodes"):
            _run_parallel(partial(_ensure, lab, n, "node") for n in nodes)


def start_host(lab: Lab, host: str) -> None:
    """Start a host's stopped daemons. Waits for the runtime only: the others serve when their peers let them.

    Raises:
        LabError: when the runtime does not start.
    """
    for daemon in daemons.daemons_of(lab, host):
        process = lab.process(host, daemon)
        if process is None or not process.state:
            daemons.start(lab, host, daemon)
        if daemon in KNOWN_RUNTIMES:
            daemons.wait_ready(lab, host, daemon)


def start_runtime(lab: Lab, node: str) -> None:
    """Start a node's container runtime, and give it the example images.

    Raises:
        LabError: when it does not start.
    """
    if lab.file.runtime == DOCKER:
        _ensure(lab, node, "containerd")
    _ensure(lab, node, lab.file.runtime)
    example_images.load_into(daemons.socket_path(lab, node, lab.file.runtime))


def _ensure(lab: Lab, host: str, daemon: str) -> None:
    process = lab.process(host, daemon)
    if process is None or not process.state:
        daemons.start(lab, host, daemon)
    daemons.wait_ready(lab, host, daemon)


def ensure_balancer(lab: Lab) -> None:
    """Start the balancer when it is not running.

    Raises:
        LabError: when it does not start.
    """
    from lab.cluster.load_balancer import Config  # noqa: PLC0415 - aiohttp loads slowly, and only `up` needs it

    running = lab.process(MACHINE, BALANCER)
    if running is not None and running.state:
        return
    files = lab.admin_files()
    backends = {m: lab.subnet.host(m) for m in lab.file.masters}
    config = Config(lab.subnet.machine, [6443, 6444], backends, 6443, files["ca"], files["cert"], files["key"])
    path, ready = lab.folder / "balancer.json", lab.ready_file(MACHINE, BALANCER)
    path.write_bytes(msgspec.json.encode(config, enc_hook=str))
    ready.parent.mkdir(parents=True, exist_ok=True)
    ready.unlink(missing_ok=True)
    command = [sys.executable, "-m", "lab.cluster.load_balancer", str(path)]
    environment = {"KYBERN_READY_FILE": str(ready)}
    process = processes.start(lab.names, command, lab.log(MACHINE, BALANCER), environment=environment)
    lab.remember(MACHINE, BALANCER, process)
    daemons.wait_ready(lab, MACHINE, BALANCER)


def remove_balancer(lab: Lab) -> None:
    """Point the lab's kubeconfig at the first master, and stop the balancer.

    Real clusters have no such process, so a benchmark must count neither its copies of the data nor its health checks.
    """
    balancer, master = (f"https://{host}:" for host in (lab.subnet.machine, lab.subnet.host(lab.file.masters[0])))
    lab.kubeconfig.write_text(lab.kubeconfig.read_text().replace(balancer, master))
    daemons.stop(lab, MACHINE, BALANCER, signal.SIGKILL, 5.0)


def _run_parallel(actions: Iterable[Callable[[], None]]) -> None:
    """Run all in parallel; raise the first error once all have finished."""
    # Benchmarks and long suites get here without a command line.
    decoding.guard_msgspec()
    with ThreadPoolExecutor(16) as pool:
        futures = [pool.submit(action) for action in actions]
    for future in futures:
        future.result()


def down(names: Names, progress: Progress) -> teardown.Removed:
    """Take a lab down, whatever is left of it.

    If the variable KYBERN_LAB_KEEP_LOGS names a folder, the logs of the daemons are copied there first.

    Raises:
        LabError: when it belongs to another checkout that is still there, or something cannot be removed.
    """
    folder = state.folder_of(names.lab)
    claim = state.claims().get(names.lab)
    if claim is not None and claim.folder != str(folder) and Path(claim.folder).exists():
        raise LabError(f"the lab {names.lab} belongs to {claim.folder}", "take it down there")
    with progress.step(f"taking the lab {names.lab} down"):
        if kept := os.environ.get("KYBERN_LAB_KEEP_LOGS"):
            _keep_logs(folder, Path(kept) / names.lab, progress)
        removed = teardown.remove(names, folder, progress.say)
        state.release(names)
    return removed


def _keep_logs(folder: Path, target: Path, progress: Progress) -> None:
    """Copy the logs of a lab's daemons. A failure must not keep the lab up."""
    try:
        for log in folder.glob("hosts/*/log/*.log"):
            target.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(log, target / f"{log.parents[1].name}-{log.name}")
    except OSError as error:
        progress.say(f"the logs cannot be kept: {error}")
