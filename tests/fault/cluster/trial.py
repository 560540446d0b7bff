"""One fault test on a running lab: start the workloads, keep them busy under faults, let the cluster recover, check."""

from __future__ import annotations

import json
import random
import subprocess
import time
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from dataclasses import replace
from pathlib import Path
from typing import Any

from kybern.document import Document
from tests.fault.cluster import workloads
from tests.fault.cluster.checker import Violation, check
from tests.fault.cluster.history import DATABASE, WEB, History, Run, parse_run
from tests.fault.cluster.nemesis import Nemesis, mount_witness, uptime
from tests.fault.cluster.plan import Fault
from tests.lab.cluster.clusters import Cluster

# Seconds between two looks at the Jobs, and between two deletions of a database's pod.
_TICK, _DELETION_INTERVAL = 4.0, 25.0
_START_TIMEOUT = 300.0


def say(text: str) -> None:
    """Print progress with the two clocks that the records and the daemons' logs use."""
    print(f"{time.strftime('%H:%M:%S')} {uptime():.1f} {text}", flush=True)


class Trial:
    """The workloads on a cluster, and what is known of them."""

    def __init__(self, cluster: Cluster, witness: Path, seed: int) -> None:
        self._cluster, self._witness, self._lab = cluster, witness, cluster.lab
        self._chance = random.Random(seed)
        self._jobs: dict[str, int] = {}
        self._job_results: dict[str, str] = {}
        self._deleted: set[str] = set()
        self._next_deletion = 0.0

    def run(self, plan: Sequence[Fault], recovery_timeout: float) -> dict[str, Any]:
        """Do it all, and return a summary with the `violations`."""
        self._start()
        nemesis = Nemesis(self._lab, plan, self._witness, say)
        with ThreadPoolExecutor(len(self._lab.hosts)) as pool:
            strikes = [pool.submit(nemesis.strike, host) for host in self._lab.hosts]
            try:
                while not all(strike.done() for strike in strikes):
                    self._tend_jobs(create=True)
                    self._delete_a_database_pod()
                    for strike in wait(strikes, _TICK, FIRST_EXCEPTION).done:
                        strike.result()
            finally:
                nemesis.stop.set()
        for strike in strikes:
            strike.result()
        say("all faults are undone; waiting for the cluster to recover")
        healed = uptime()
        history, violations = self._recover(nemesis, healed + recovery_timeout)
        return {
            "faults": dict(Counter(fault.kind for fault in nemesis.done)),
            "container_runs": len(history.runs),
            "acknowledged_writes": sum(len(run.acknowledged) for run in history.runs),
            "jobs": len(history.jobs),
            "deleted_database_pods": len(history.deleted),
            "replaced_web_pods": len({r.pod_uid for r in history.runs if r.role == WEB}) - history.replicas[WEB],
            "recovery_seconds": round(uptime() - healed),
            "violations": [*map(str, violations), *(f"crash: {crash}" for crash in nemesis.crashes)],
        }

    def _start(self) -> None:
        nodes = self._lab.file.nodes
        for node in nodes:
            mount_witness(self._lab, node, self._witness)
        self._cluster.until(lambda: len(self._cluster.ready_nodes()) == len(nodes), "nodes are ready", _START_TIMEOUT)
        manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": workloads.services(nodes)})
        self._cluster.until(lambda: self._kubectl("apply", "--validate=false", "-f-", stdin=manifest), "applied")
        self._tend_jobs(create=True)
        desired = Counter(workloads.replicas(nodes))
        self._cluster.until(lambda: Counter(r.role for r in self._runs()) >= desired, "pods run", _START_TIMEOUT)

    def _recover(self, nemesis: Nemesis, deadline: float) -> tuple[History, list[Violation]]:
        """Observe until nothing is left that time could mend, or until the deadline."""
        while True:
            for host in self._lab.hosts:
                nemesis.restart_crashed(host)
            history = replace(self._observe(), reboots=nemesis.reboots)
            violations = check(history)
            waiting = [violation for violation in violations if violation.transient]
            if not waiting or uptime() > deadline:
                return history, violations
            say(f"waiting for {len(waiting)}, such as {waiting[0]}")
            time.sleep(_TICK)

    def _observe(self) -> History:
        self._tend_jobs(create=False)
        observed = uptime()
        pods = [pod for pod in self._list("pods") or () if "deletionTimestamp" not in pod["metadata"]]
        ready = frozenset(pod["metadata"]["uid"] for pod in pods if _holds(pod, "Ready"))
        # Time for every running container to leave a record.
        time.sleep(1.5)
        runs = self._runs()
        replicas = workloads.replicas(self._lab.file.nodes)
        # After the records, so that every acknowledged row was written before its volume is read.
        databases = [f"{DATABASE}-{ordinal}" for ordinal in range(replicas[DATABASE])]
        texts = {name: self._kubectl("exec", name, "--", "cat", "/data/rows") for name in databases}
        rows = {name: frozenset(text.split()) for name, text in texts.items() if text is not None}
        deleted = frozenset(self._deleted)
        return History(runs, observed, (), deleted, replicas, self._jobs, self._job_results, ready, rows)

    def _runs(self) -> list[Run]:
        return [run for path in self._witness.glob("*.log") if (run := parse_run(path.read_text()))]

    def _tend_jobs(self, *, create: bool) -> None:
        """Note and delete the Jobs that have ended, and keep a plain and an indexed one going."""
        listed = self._list("jobs")
        if listed is None:
            return
        for job in listed:
            name = job["metadata"]["name"]
            for result in ("Complete", "Failed"):
                if _holds(job, result):
                    self._job_results[name] = result
                    self._kubectl("delete", "job", name, "--wait=false")
        for indexes in (1, workloads.INDEXES):
            if create and all(name in self._job_results for name, size in self._jobs.items() if size == indexes):
                self._jobs[f"job-{len(self._jobs)}"] = indexes
        # A creation that failed may have happened all the same, so it is repeated under the same name.
        for name in self._jobs.keys() - self._job_results.keys() - {job["metadata"]["name"] for job in listed}:
            self._kubectl("create", "--validate=false", "-f-", stdin=json.dumps(workloads.job(name, self._jobs[name])))

    def _delete_a_database_pod(self) -> None:
        """As an administrator might, wherever it runs: its successor must wait for it, and find its rows."""
        if uptime() < self._next_deletion:
            return
        self._next_deletion = uptime() + _DELETION_INTERVAL
        if pods := self._list("pods", f"--selector=role={DATABASE}"):
            metadata = self._chance.choice(pods)["metadata"]
            self._deleted.add(metadata["uid"])
            options = json.dumps({"kind": "DeleteOptions", "preconditions": {"uid": metadata["uid"]}})
            self._kubectl("delete", f"--raw=/api/v1/namespaces/default/pods/{metadata['name']}", "-f-", stdin=options)

    def _list(self, *words: str) -> list[Document] | None:
        text = self._kubectl("get", *words, "--output=json")
        return None if text is None else list(json.loads(text)["items"])

    def _kubectl(self, *words: str, stdin: str = "") -> str | None:
        """Standard output, or None if it fails, as it may while masters are away."""
        try:
            done = self._cluster.try_kubectl("--request-timeout=10s", *words, stdin=stdin, timeout=30)
        except subprocess.TimeoutExpired:
            return None
        return done.stdout if done.returncode == 0 else None


def _holds(document: Document, condition: str) -> bool:
    conditions = document.get("status", {}).get("conditions", ())
    return any(each["type"] == condition and each["status"] == "True" for each in conditions)
