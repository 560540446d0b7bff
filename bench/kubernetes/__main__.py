"""Kybern's control plane beside Kubernetes' own, in one run, with the same client and the same objects.

Each has one store member with fsync and one master, and runs in a network namespace with only loopback. The output is a
line of JSON for each figure, then a table of medians. Without Kubernetes' programs, only Kybern is measured.
With `--baseline`, the Kybern of another checkout is measured too.

- `idle`: an empty control plane
- `disk`: the bytes and fsyncs that it writes while idle; needs strace
- `writes`: creating, reading and changing pods; applying a Deployment beside them
- `reads`: gets of those pods, by the CPU time of the busiest process, which bounds their rate given enough cores
- `lists`: heavy reads of those pods, and how long a small request waits meanwhile
- `custom`: large CustomResourceDefinitions and their objects
- `delete`: deleting all those pods in one request while a Service selects them, if it is named
- `nodes`: idle hollow nodes (`bench/kubernetes/hollow_nodes.py`), and the loss of one
- `rollout`: Deployments of 100 pods with a Service each, on those nodes
- `restart`: killing the API server after that, if it is named; with `--masters 3`, the leader's machine, for good

    python -m bench.kubernetes [PART...] [--kubernetes FOLDER] [--nodes 500] [--pods 10000] [--rounds 3]
"""

from __future__ import annotations

import argparse
import asyncio
import compileall
import contextlib
import itertools
import math
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from pathlib import Path

import aiohttp
import msgspec
import uvloop
import yaml

from bench import plain_errors, require
from bench.kubernetes.plane import APPLY, MERGE, Plane, RequestError
from kybern.document import Document
from kybern.errors import UserError
from master.leader_election import ELECTION
from tests.compare import control_planes

TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io"
PODS = "/api/v1/namespaces/default/pods"
# The parts that share a control plane.
GROUPS = (("idle", "disk", "writes", "reads", "lists", "custom", "delete"), ("nodes", "rollout", "restart"))
ONLY_IF_NAMED = ("delete", "restart")
NODES_PER_PROCESS, REPLICAS = 1000, 100
_SETTLING_SECONDS = 45
# Seconds between two reports of a long rollout.
PROGRESS_INTERVAL = 60
# With their default Leases they exit in the middle of the rollout on two cores, and there would be nothing to compare.
KUBERNETES_FLAGS = dict.fromkeys(
    (control_planes.CONTROLLER_MANAGER, control_planes.SCHEDULER),
    ("--leader-elect-lease-duration=150s", "--leader-elect-renew-deadline=120s"),
)

Figures = dict[str, dict[str, list[float]]]
Options = argparse.Namespace


def template(app: str) -> Document:
    """An ordinary pod."""
    container = {
        "name": "web", "image": "example.test/shop/web:1.4.2", "ports": [{"name": "http", "containerPort": 8080}],
        "env": [{"name": f"SETTING_{n}", "value": f"value-{n}"} for n in range(8)],
        "resources": {"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"memory": "128Mi"}},
        "readinessProbe": {"httpGet": {"path": "/ready", "port": "http"}},
    }  # fmt: skip
    return {"metadata": {"labels": {"app": app, "tier": "web"}}, "spec": {"containers": [container]}}


def deployment(name: str, replicas: int, **metadata: object) -> Document:
    """A Deployment of such pods."""
    spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template(name)}
    return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name, **metadata}, "spec": spec}


def chosen(options: Options, row: str) -> bool:
    """Whether `--rows` asks for a row."""
    return not options.rows or any(text in row for text in options.rows)


def masters(options: Options) -> list[str]:
    """The masters' addresses. Several find each other in an EndpointSlice, which lists no loopback address."""
    return ["127.0.0.1"] if options.masters == 1 else [f"198.51.100.{1 + n}" for n in range(options.masters)]


async def idle(plane: Plane, options: Options) -> None:
    """An empty control plane."""
    await asyncio.sleep(options.seconds / 2)
    await plane.idle("idle", options.seconds)
    plane.say("idle: MB", plane.megabytes())


async def disk(plane: Plane, options: Options) -> None:
    """What an empty control plane writes."""
    # The store writes a snapshot within half a minute of its first start, which is not part of an idle day.
    await asyncio.sleep(_SETTLING_SECONDS)
    await plane.idle_disk("idle", options.disk_seconds)


async def create_pods(plane: Plane, options: Options, row: str) -> None:
    """Pods that no scheduler takes."""

    def create(number: int) -> Awaitable[bytes]:
        pod = template(f"app-{number % 100}")
        pod["metadata"]["name"], pod["spec"]["schedulerName"] = f"loose-{number}", "nobody"
        return plane.call("POST", PODS, pod)

    await plane.many(row, options.pods, create)


async def writes(plane: Plane, options: Options) -> None:
    """Requests for single objects."""
    count = options.pods
    await create_pods(plane, options, "create a pod")

    def label(n: int) -> Awaitable[bytes]:
        return plane.call("PATCH", f"{PODS}/loose-{n % count}", {"metadata": {"labels": {"n": f"x{n}"}}}, MERGE)

    def apply(n: int) -> Awaitable[bytes]:
        path = f"/apis/apps/v1/namespaces/default/deployments/a-{n % 20}?fieldManager=me"
        return plane.call("PATCH", path, deployment(f"a-{n % 20}", 0, annotations={"n": str(n)}), APPLY)

    rows: list[tuple[str, int, Callable[[int], Awaitable[bytes]], int]] = [
        ("get a pod", min(3000, count), lambda n: plane.call("GET", f"{PODS}/loose-{n % count}"), 32),
        ("label a pod", min(2000, count), label, 32),
        ("apply a Deployment", min(200, count // 4 + 1), apply, 1),
        ("list by label", 50, lambda n: plane.call("GET", f"{PODS}?labelSelector=app%3Dapp-{n}"), 1),
    ]
    for row in rows:
        if chosen(options, row[0]):
            await plane.many(*row)
    plane.say("with the pods: MB", plane.megabytes())


async def reads(plane: Plane, options: Options) -> None:
    """Gets over enough connections to spread evenly."""
    if "writes" not in options.parts:
        await create_pods(plane, options, "")
    count, before = min(10_000, 10 * options.pods), plane.cpu_by_process()
    await plane.many("", count, lambda n: plane.call("GET", f"{PODS}/loose-{n % options.pods}"), 128)
    busiest = max(seconds - before.get(pid, 0.0) for pid, seconds in plane.cpu_by_process().items())
    plane.say("get a pod: ms of CPU of the busiest process", busiest / count * 1000)


async def kubectl(plane: Plane, *words: str) -> None:
    """Run kubectl."""
    own = f"--kubeconfig={plane.control.kubeconfig}", f"--cache-dir={plane.control.folder / 'cache'}"
    process = await asyncio.create_subprocess_exec("kubectl", *own, *words, stdout=asyncio.subprocess.DEVNULL)
    if await process.wait():
        raise RequestError(f"kubectl {' '.join(words)} failed")


async def initial_events(plane: Plane, count: int) -> None:
    """Watch the pods until each has been sent."""
    async with plane.http.get(f"{PODS}?watch=1", raise_for_status=True) as response:
        async for data in response.content.iter_any():
            if (count := count - data.count(b"\n")) <= 0:
                return
            await asyncio.sleep(0)
    raise RequestError(f"the watch has ended {count} pods early")


async def lists(plane: Plane, options: Options) -> None:
    """Heavy reads."""
    if not {"writes", "reads"} & set(options.parts):
        await create_pods(plane, options, "")
    before = plane.megabytes()
    rows: dict[str, Callable[[], Awaitable[None]]] = {
        "list all pods": lambda: plane.drain(PODS),
        "list by field": lambda: plane.drain(f"{PODS}?fieldSelector=status.phase%3DFailed"),
        "watch all pods": lambda: initial_events(plane, options.pods),
        "table of all pods": lambda: plane.drain(PODS, TABLE),
        "all pods as YAML": lambda: plane.drain(PODS, "application/yaml"),
        "kubectl get pods": lambda: kubectl(plane, "get", "pods"),
    }
    for row, work in rows.items():
        if chosen(options, row):
            await plane.repeated(row, work)
    plane.say("memory after the lists: % of before", plane.megabytes() / before * 100)


def definition(number: int) -> Document:
    """A definition of 500 KB, like the largest ones of well-known operators."""
    text = {"type": "string", "description": "What this setting does, and when to change it. " * 4}
    section = {"type": "object", "properties": {f"field{n}": text for n in range(40)}}
    spec = {"type": "object", "properties": {f"section{n}": section for n in range(50)}}
    schema = {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}
    return {
        "metadata": {"name": f"things{number}.example.test"},
        "spec": {
            "group": "example.test", "scope": "Namespaced",
            "names": {"plural": f"things{number}", "kind": f"Thing{number}"},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        },
    }  # fmt: skip


async def custom(plane: Plane, options: Options) -> None:
    """Custom resources."""
    path = "/apis/example.test/v1/namespaces/default/things0"

    def define(n: int) -> Awaitable[bytes]:
        return plane.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition(n))

    def create(n: int) -> Awaitable[bytes]:
        spec = {f"section{s}": {f"field{f}": "value" for f in range(5)} for s in range(6)}
        thing = {"apiVersion": "example.test/v1", "kind": "Thing0", "metadata": {"name": f"t-{n}"}, "spec": spec}
        return plane.call("POST", path, thing)

    await plane.beside("ten large definitions", plane.many("", 10, define, 1))
    # kube-apiserver delays creates for a definition that is less than five seconds old.
    await asyncio.sleep(6)
    await plane.beside("OpenAPI v2 after that", plane.drain("/openapi/v2"))
    await plane.many("create a custom object", min(1000, options.pods), create)
    plane.say("with the definitions: MB", plane.megabytes())


async def delete(plane: Plane, options: Options) -> None:
    """A heavy write, which also keeps the controllers busy."""
    if not {"writes", "reads", "lists"} & set(options.parts):
        await create_pods(plane, options, "")
    service = {"metadata": {"name": "all"}, "spec": {"selector": {"tier": "web"}, "ports": [{"port": 80}]}}
    await plane.call("POST", "/api/v1/namespaces/default/services", service)
    await plane.beside("delete all pods", plane.drain(PODS, method="DELETE"))


class Cluster:
    """The processes of the hollow nodes, and the nodes that the control plane has declared lost."""

    def __init__(self, plane: Plane) -> None:
        self._plane = plane
        self.processes: list[asyncio.subprocess.Process] = []
        self.lost: set[str] = set()
        self.silenced: set[str] = set()

    async def join(self, options: Options) -> None:
        """Start the nodes, a process at a time, and then their watches."""
        control = self._plane.control
        url = [f"--url={control.url}"] if self._plane.name == "kubernetes" else []
        for first in range(0, options.nodes, NODES_PER_PROCESS):
            count = min(NODES_PER_PROCESS, options.nodes - first)
            self.processes.append(await asyncio.create_subprocess_exec(
                sys.executable, "-m", "bench.kubernetes.hollow_nodes", control.folder,
                f"--first={first}", f"--count={count}",
                f"--nodes={options.nodes}", f"--proxies={options.proxies}", *url, "--masters", *masters(options),
                stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE,
            ))  # fmt: skip
            await self.tell(self.processes[-1], "")
        for process in self.processes:
            await self.tell(process, "watch\n")

    async def tell(self, process: asyncio.subprocess.Process, command: str) -> bytes:
        """Give a process a command, and return its answer."""
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(command.encode())
        if not (answer := await process.stdout.readline()):
            raise RequestError("a process of hollow nodes has exited")
        return answer

    async def watch(self) -> None:
        """Note every node that is declared lost, until cancelled."""
        while True:
            with contextlib.suppress(aiohttp.ClientError):
                async with self._plane.http.get("/api/v1/nodes?watch=1") as response:
                    async for line in response.content:
                        if b'"status":"Unknown"' in line:
                            self.lost.add(msgspec.json.decode(line)["object"]["metadata"]["name"])
            await asyncio.sleep(1)


@contextlib.asynccontextmanager
async def hollow_nodes(plane: Plane, options: Options) -> AsyncIterator[Cluster]:
    """Within the block, the control plane has its nodes."""
    cluster = Cluster(plane)
    watching = asyncio.create_task(cluster.watch())
    try:
        await cluster.join(options)
        yield cluster
    finally:
        watching.cancel()
        for process in cluster.processes:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.communicate()


async def nodes(plane: Plane, options: Options) -> None:
    """Idle nodes."""
    await asyncio.sleep(options.seconds)
    await plane.idle("idle nodes", options.seconds)
    plane.say("idle nodes: MB", plane.megabytes())


async def lose_node(plane: Plane, cluster: Cluster) -> None:
    """Silence a node."""
    began = time.monotonic()
    await cluster.tell(cluster.processes[0], "lose\n")
    cluster.silenced.add("n0")
    while "n0" not in cluster.lost and time.monotonic() - began < 120:  # noqa: ASYNC110 - a set has no event
        await asyncio.sleep(0.05)
    plane.say("a lost node is noticed: s", time.monotonic() - began)


async def roll_out(plane: Plane, namespace: str, count: int) -> None:
    """Create Deployments with a Service each in a new namespace, and wait until their pods are available."""
    deployments = f"/apis/apps/v1/namespaces/{namespace}/deployments"

    async def deploy(n: int) -> None:
        service = {"metadata": {"name": f"d{n}"}, "spec": {"selector": {"app": f"d{n}"}, "ports": [{"port": 80}]}}
        await plane.call("POST", f"/api/v1/namespaces/{namespace}/services", service)
        await plane.call("POST", deployments, deployment(f"d{n}", REPLICAS))

    await plane.call("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
    await plane.many("", count, deploy, 8)
    for look in itertools.count(1):
        items = msgspec.json.decode(await plane.call("GET", deployments))["items"]
        available = sum(item.get("status", {}).get("availableReplicas", 0) for item in items)
        if available == count * REPLICAS:
            return
        if any(process.returncode is not None for process in plane.control.processes):
            raise RequestError("a process of the control plane has exited; --logs keeps its log")
        interval = max(0.5, count / 200)
        if look % round(PROGRESS_INTERVAL / interval + 0.5) == 0:
            print(f"{plane.name}: {available} pods are available, {plane.megabytes():.0f} MB", file=sys.stderr)
        await asyncio.sleep(interval)


async def rollout(plane: Plane, options: Options) -> None:
    """From Deployments to available pods."""
    count = max(1, options.pods // REPLICAS)
    cpu = plane.cpu()
    await plane.beside("Deployments to available", asyncio.wait_for(roll_out(plane, "shop", count), options.timeout))
    plane.say("Deployments to available: ms of CPU a pod", (plane.cpu() - cpu) / (count * REPLICAS) * 1000)
    await plane.beside("table of the running pods", plane.drain("/api/v1/pods", TABLE))
    plane.say("with nodes and pods: MB", plane.megabytes())


async def restart_api(plane: Plane) -> float:
    """Kill the process that serves the API and start it again; returns the seconds until it serves."""
    old = plane.control.processes.pop(1)
    command = Path(f"/proc/{old.pid}/cmdline").read_text().split("\0")[:-1]  # noqa: ASYNC240 - it is in memory
    old.kill()
    await old.wait()
    began = time.monotonic()
    await plane.control.start("restarted", *command)
    plane.control.processes.insert(1, plane.control.processes.pop())
    await plane.control.answers("/readyz")
    return time.monotonic() - began


async def set_api_workers(plane: Plane, options: Options) -> None:
    """Restart Kybern's master with that setting, and give its workers time to start."""
    file = plane.control.folder / "etc/master.yaml"
    file.write_text(yaml.safe_dump({**yaml.safe_load(file.read_text()), "api_workers": options.api_workers}))
    await restart_api(plane)
    plane.by_process = True
    await asyncio.sleep(options.seconds / 2)


async def leader(http: aiohttp.ClientSession) -> int:
    """The index of Kybern's leading master."""
    async with http.get(f"/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/{ELECTION.name}") as response:
        holder = re.match(r"m(\d+)", (await response.json()).get("spec", {}).get("holderIdentity", ""))
    if holder is None:
        raise RequestError("no master leads")
    return int(holder[1]) - 1


async def lose_leader(plane: Plane, options: Options) -> None:
    """Kill the leading master and its store member."""
    index = await leader(plane.http)
    if f"//{masters(options)[index]}:" in plane.control.url:
        raise RequestError("the master that the benchmark talks to has become the leader")
    for _ in ("store", "master"):
        process = plane.control.processes.pop(2 * index)
        process.kill()
        await process.wait()


async def restart(plane: Plane, options: Options) -> None:
    """A restart, and one more Deployment, which needs the controllers and a hundred nodes' watches."""
    began = time.monotonic()
    if options.masters > 1:
        await lose_leader(plane, options)
        await plane.control.answers("/api/v1/namespaces/default")
    else:
        plane.say("restart, until it serves: s", await restart_api(plane))
    await asyncio.wait_for(roll_out(plane, "restarted", 1), options.timeout)
    plane.say("restart, until a new Deployment is available: s", time.monotonic() - began)
    # A node that it wrongly takes for lost would show now.
    await asyncio.sleep(options.seconds)


async def run_part(plane: Plane, part: Callable[[Plane, Options], Awaitable[None]], options: Options) -> None:
    """Run one part; if it fails, the others still run."""
    try:
        await part(plane, options)
    except (RequestError, TimeoutError, aiohttp.ClientError) as error:
        print(f"{plane.name} did not finish {part.__name__}: {error!r:.300}", file=sys.stderr)


async def run_parts(plane: Plane, parts: Sequence[str], options: Options) -> None:
    """Run some parts of one group."""
    table = {part.__name__: part for part in (idle, disk, writes, reads, lists, custom, delete, nodes, rollout)}
    async with contextlib.AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(hollow_nodes(plane, options)) if parts[0] in GROUPS[1] else None
        for part in (part for part in parts if part != "restart"):
            await run_part(plane, table[part], options)
            if cluster is not None and part == "nodes" and chosen(options, "a lost node is noticed"):
                await lose_node(plane, cluster)
        if cluster is not None:
            plane.say("healthy nodes declared lost", len(cluster.lost - cluster.silenced))
            if "restart" in parts:
                before = len(cluster.lost)
                await run_part(plane, restart, options)
                plane.say("restart: healthy nodes declared lost", len(cluster.lost) - before)
                expired = [int(await cluster.tell(process, "count\n")) for process in cluster.processes]
                plane.say("restart: expired watches of Nodes", sum(expired))
    logs = "".join(log.read_text() for log in plane.control.folder.glob("*.log")).lower()
    lost = logs.count("could not renew kube-system/") + logs.count("leaderelection lost")
    plane.say(f"{'+'.join(parts)}: leadership lost", lost)


@contextlib.asynccontextmanager
async def follower_session(
    control: control_planes.ControlPlane, options: Options
) -> AsyncIterator[aiohttp.ClientSession]:
    """A client of the only master, or of one that does not lead."""
    if options.masters > 1:
        async with control.session() as http:
            control.url = f"https://{masters(options)[await leader(http) - 1]}:6443"
        await control.answers("/readyz")
    async with control.session() as http:
        yield http


async def measure(name: str, parts: Sequence[str], options: Options, figures: Figures) -> None:
    """Start a control plane, and run some parts on it."""
    with tempfile.TemporaryDirectory() as temporary:
        folder, began = Path(temporary), time.monotonic()
        if name != "kubernetes":
            first, *others = masters(options)
            source = options.baseline if name == "baseline" else None
            init = ["--pod-cidr", "10.128.0.0/10"]
            starting = control_planes.kybern(folder, address=first, others=others, source=source, init=init)
        else:
            starting = control_planes.kubernetes(options.kubernetes, folder, flags=KUBERNETES_FLAGS)
        try:
            async with starting as control, follower_session(control, options) as http:
                plane = Plane(name, control, http, figures)
                plane.repeats = options.repeats
                plane.say("start, with certificates: s", time.monotonic() - began)
                if name != "kubernetes" and options.api_workers is not None:
                    await set_api_workers(plane, options)
                await run_parts(plane, parts, options)
        finally:
            for log in folder.glob("*.log") if options.logs else ():  # noqa: ASYNC240 - nothing else runs
                shutil.copy(log, options.logs / log.name)


def print_table(figures: Figures, peers: Sequence[str]) -> None:
    """The medians, and Kybern's ratio to each peer."""
    print(f"\n{'less is better':66}{'Kybern':>10}" + "".join(f"{peer.title():>12}{'ratio':>8}" for peer in peers))
    for row, values in figures.items():
        ours, *others = (statistics.median(values.get(name, [math.nan])) for name in ("kybern", *peers))
        columns = (f"{theirs:12.2f}{ours / theirs if theirs else math.nan:8.2f}" for theirs in others)
        print(f"{row:66}{ours:10.2f}{''.join(columns)}")


def warn_of_old_etcd(tools: Path) -> None:
    """kube-apiserver serves consistent lists from its watch cache only with etcd 3.4.31, 3.5.13 or later."""
    program = tools / "etcd" if (tools / "etcd").exists() else "etcd"
    text = subprocess.run([program, "--version"], capture_output=True, text=True, check=True).stdout.split()[2]
    version = tuple(int(part) for part in text.partition("-")[0].split("."))
    if version < (3, 4, 31) or (3, 5) <= version < (3, 5, 13):
        print(f"etcd {text} slows Kubernetes' lists down; put 3.5.13 or later into {tools}", file=sys.stderr)


def check(options: Options, parser: argparse.ArgumentParser) -> None:
    """Refuse now what would fail only after minutes."""
    if "disk" in options.parts:
        require("strace")
    if "lists" in options.parts:
        require("kubectl")
    if options.logs and not options.logs.is_dir():
        parser.error(f"--logs: there is no folder {options.logs}")
    if options.baseline and not (options.baseline / "kybern/pb").is_dir():
        parser.error(f"--baseline: {options.baseline} is not a checkout in which `make proto` has run")
    if options.repeats < 1:
        parser.error("--repeats must be at least 1")
    if options.masters > 1 and options.only != "kybern":
        parser.error("--masters above 1 needs --only kybern")


def main() -> None:
    """Measure, and print the table."""
    known = [part for group in GROUPS for part in group]
    parser = argparse.ArgumentParser(
        prog="python -m bench.kubernetes", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "parts", nargs="*", default=[part for part in known if part not in ONLY_IF_NAMED], metavar="PART"
    )
    parser.add_argument("--kubernetes", type=Path, help="the folder of its programs; default: from conda-forge")
    parser.add_argument("--only", choices=["kybern", "kubernetes"])
    parser.add_argument("--nodes", type=int, default=500)
    parser.add_argument("--masters", type=int, choices=[1, 3, 5], default=1, help="several need --only kybern")
    parser.add_argument("--proxies", type=int, default=10, help="how many nodes follow the rollout's EndpointSlices")
    parser.add_argument("--pods", type=int, default=10_000)
    parser.add_argument("--api-workers", type=int, help="the setting of Kybern's master")
    parser.add_argument("--rounds", type=int, default=1, help="how often each control plane is started")
    parser.add_argument("--repeats", type=int, default=5, help="measurements of each request within a round")
    parser.add_argument("--baseline", type=lambda text: Path(text).resolve(), help="another checkout to compare with")
    parser.add_argument("--rows", nargs="+", help="of the optional rows, only those with one of these texts")
    parser.add_argument("--seconds", type=float, default=20, help="for each measurement of idle use")
    parser.add_argument("--disk-seconds", type=float, default=240, help="for the measurement of idle writes")
    parser.add_argument("--timeout", type=float, default=1800, help="seconds for the rollout")
    parser.add_argument("--logs", type=Path, help="an existing folder for the daemons' logs")
    options = parser.parse_args()
    if unknown := set(options.parts) - set(known):
        parser.error(f"there is no part {min(unknown)!r}; there are {', '.join(known)}")
    check(options, parser)
    names = [options.only] if options.only else ["kybern", "kubernetes"]
    try:
        if "kubernetes" in names:
            options.kubernetes = control_planes.programs(options.kubernetes)
    except UserError as error:
        if options.only or options.kubernetes:
            parser.error(str(error))
        print(f"measuring only Kybern: {error}", file=sys.stderr)
        names = ["kybern"]
    names += ["baseline"] if options.baseline else []
    control_planes.isolate()
    for address in masters(options) if options.masters > 1 else ():
        subprocess.run(["/sbin/ip", "address", "add", f"{address}/32", "dev", "lo"], check=True)
    if "kubernetes" in names:
        warn_of_old_etcd(options.kubernetes)
    # As pip does. With PYTHONDONTWRITEBYTECODE, each start would compile the source, which also takes memory.
    for root in filter(None, (control_planes.ROOT, options.baseline)):
        for package in ("kybern", "master", "store"):
            compileall.compile_dir(root / package, quiet=1)
    figures: Figures = {}
    for group in GROUPS * options.rounds:
        for name in names if (parts := [part for part in group if part in options.parts]) else ():
            uvloop.run(measure(name, parts, options, figures))
    print_table(figures, [name for name in names if name != "kybern"])


if __name__ == "__main__":
    with plain_errors():
        main()
