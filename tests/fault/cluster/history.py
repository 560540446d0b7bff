"""What happened in a fault test: what the containers recorded, what was done to them, and how the cluster ended up.

Times are seconds of the machine's uptime. A host is a machine of the lab; a node has another host after a twin.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from tests.fault.cluster.plan import Fault

# The roles of pods; workloads.py says what each is.
DATABASE, MEMBER, RECREATE, BARE, JOB, WEB = "database", "member", "recreate", "bare", "job", "web"


def uptime() -> float:
    """The clock that containers read in /proc/uptime."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


@dataclass(frozen=True, slots=True)
class Run:
    """One start of a container, from its first record to its last."""

    role: str
    # The pod's name; JOB/INDEX for a Job; one name for all pods of the Recreate Deployment.
    identity: str
    pod_uid: str
    host: str
    start: float
    last: float
    # Whether it got SIGTERM, and whether it finished its work.
    terminated: bool = False
    done: bool = False
    # Rows that it wrote to its volume and synced.
    acknowledged: Sequence[str] = ()

    def __str__(self) -> str:
        return f"pod {self.pod_uid[:8]} on {self.host} from {self.start:.1f} to {self.last:.1f}"


@dataclass(frozen=True, slots=True)
class Reboot:
    """A host lost power at some moment between `start` and `end`."""

    host: str
    start: float
    end: float


@dataclass(frozen=True, slots=True)
class Outage:
    """A fault as it took place, until it was undone and the daemons served."""

    fault: Fault
    start: float
    end: float
    # The host of the lab that it hit. After a twin, that is not the name of the Node, which the fault has.
    host: str = ""


@dataclass(frozen=True, slots=True)
class Restore:
    """The store was restored. `kept` has the UIDs of the pods that the backup is known to have, on their nodes."""

    start: float
    end: float
    kept: frozenset[str]


@dataclass(frozen=True, slots=True)
class Twin:
    """Two hosts were one node, until one of them was switched off for good."""

    node: str
    hosts: tuple[str, str]
    start: float
    end: float
    # Those that ran pods in the end, and whether the operator could learn of the other.
    running: frozenset[str]
    told: bool
    # False if the second host ran no pods although the first was cut off.
    took_over: bool = True
    # Whether the second host was a copy that started beside the first.
    clone: bool = False


@dataclass(frozen=True, slots=True)
class Loss:
    """A node was declared lost. `starved`: its agent had spent most of the time before that waiting for a CPU."""

    node: str
    time: float
    starved: bool = False


@dataclass(frozen=True, slots=True)
class Silence:
    """An open watch of the marks brought nothing."""

    master: str
    start: float
    end: float


@dataclass(frozen=True, slots=True)
class Watched:
    """What a client has seen that lists and watches the marks, which are ConfigMaps that the test keeps creating."""

    name: str
    # The revision of each mark in its cache.
    marks: Mapping[str, int]
    # Descriptions of revisions that were lower than an earlier one.
    falls: Sequence[str] = ()
    silences: Sequence[Silence] = ()


@dataclass(frozen=True, slots=True)
class Container:
    """A container that runs, according to the kernel or to the API."""

    node: str
    pod_uid: str
    id: str


@dataclass(frozen=True, slots=True)
class History:
    """Everything that the checker needs."""

    runs: Sequence[Run]
    # A run with a record after this time still runs. All faults were undone before it.
    observed: float
    reboots: Sequence[Reboot] = ()
    # The host and the time of each kill of Docker or containerd.
    runtime_kills: Sequence[tuple[str, float]] = ()
    # UIDs of the pods that the test itself deleted.
    deleted: frozenset[str] = frozenset()
    # How many pods of each role must run.
    replicas: Mapping[str, int] = field(default_factory=dict)
    # The number of indexes of every Job that was created, and how those ended that did: Complete or Failed.
    jobs: Mapping[str, int] = field(default_factory=dict)
    job_results: Mapping[str, str] = field(default_factory=dict)
    # UIDs of the pods that the API has as ready and not being deleted.
    ready: frozenset[str] = frozenset()
    # The rows in each database's volume; a database that could not be read is missing.
    rows: Mapping[str, frozenset[str]] = field(default_factory=dict)
    # What runs, and what the API says about each pod that has not ended; there, `id` is empty unless it says Running.
    containers: frozenset[Container] = frozenset()
    reported: frozenset[Container] = frozenset()
    masters: Sequence[str] = ()
    outages: Sequence[Outage] = ()
    restores: Sequence[Restore] = ()
    twins: Sequence[Twin] = ()
    losses: Sequence[Loss] = ()
    # Between which times each mark was created, and the revision of each that the API has; None if it gave no answer.
    marked: Sequence[tuple[float, float]] = ()
    marks: Mapping[str, int] | None = field(default_factory=dict)
    watchers: Sequence[Watched] = ()


def parse_run(text: str, host: str) -> Run | None:
    """The run in a file of recorder.sh; None while it has no whole line."""
    records = [line.split() for line in text.split("\n")[:-1]]
    if not records:
        return None
    start, _, role, identity, pod_uid = records[0]
    events = {record[1] for record in records}
    rows = [record[2] for record in records if record[1] == "ack"]
    last = float(records[-1][0])
    return Run(role, identity, pod_uid, host, float(start), last, "term" in events, "done" in events, rows)
