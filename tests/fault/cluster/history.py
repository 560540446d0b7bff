"""What happened in a fault test: what the containers recorded, what was done to them, and how the cluster ended up.

Times are seconds of the machine's uptime.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

# The roles of pods; workloads.py says what each is.
DATABASE, MEMBER, RECREATE, BARE, JOB, WEB = "database", "member", "recreate", "bare", "job", "web"


@dataclass(frozen=True, slots=True)
class Run:
    """One start of a container, from its first record to its last."""

    role: str
    # The pod's name; JOB/INDEX for a Job; one name for all pods of the Recreate Deployment.
    identity: str
    pod_uid: str
    node: str
    start: float
    last: float
    # Whether it got SIGTERM, and whether it finished its work.
    terminated: bool = False
    done: bool = False
    # Rows that it wrote to its volume and synced.
    acknowledged: Sequence[str] = ()

    def __str__(self) -> str:
        return f"pod {self.pod_uid[:8]} on {self.node} from {self.start:.1f} to {self.last:.1f}"


@dataclass(frozen=True, slots=True)
class Reboot:
    """A host lost power at some moment between `start` and `end`."""

    host: str
    start: float
    end: float


@dataclass(frozen=True, slots=True)
class History:
    """Everything that the checker needs."""

    runs: Sequence[Run]
    # A run with a record after this time still runs. All faults were undone before it.
    observed: float
    reboots: Sequence[Reboot] = ()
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


def parse_run(text: str) -> Run | None:
    """The run in a file of recorder.sh; None while it has no whole line."""
    records = [line.split() for line in text.split("\n")[:-1]]
    if not records:
        return None
    start, _, role, identity, pod_uid, node = records[0]
    events = {record[1] for record in records}
    rows = [record[2] for record in records if record[1] == "ack"]
    last = float(records[-1][0])
    return Run(role, identity, pod_uid, node, float(start), last, "term" in events, "done" in events, rows)
