"""One fault test on a running lab: start the workloads, keep them busy under faults, let the cluster recover, check."""

from __future__ import annotations

import json
import random
import time
from collections import Counter
from collections.abc import Iterable, Sequence
from concurrent.futures import FIRST_EXCEPTION, Future, ThreadPoolExecutor, wait
from dataclasses import asdict
from datetime import datetime
from pathlib import Path
from typing import Any

from kybern.document import Document
from tests.fault.cluster import workloads
from tests.fault.cluster.checker import Violation, check, explained
from tests.fault.cluster.history import DATABASE, WEB, Container, History, Loss, uptime
from tests.fault.cluster.hosts import Hosts
from tests.fault.cluster.nemesis import Nemesis
from tests.fault.cluster.plan import Fault
from tests.fault.cluster.watcher import Watcher, revision_of
from tests.lab.cluster.clusters import Cluster

# Seconds between two looks at the Jobs, and between two deletions of a database's pod.
_TICK, _DELETION_INTERVAL = 4.0, 25.0
_START_TIMEOUT = 300.0
_MARKS = "/api/v1/namespaces/default/configmaps"


def say(text: str, *details: object) -> None:
    """Print progress with the two clocks that the records and the daemons' logs use."""
    print(f"{time.strftime('%H:%M:%S')} {uptime():.1f} {text}", *details, sep="\n  ", flush=True)


class Trial:
    """The workloads on a cluster, and what is known of them."""

    def __init__(self, cluster: Cluster, witness: Path, seed: int) -> None:
        self._cluster, self._witness = cluster, witness
        self._hosts = Hosts(cluster.lab, witness)
        self._nemesis = Nemesis(cluster, self._hosts, say)
        self._chance = random.Random(seed)
        self._jobs: dict[str, int] = {}
        self._job_results: dict[str, str] = {}
        self._deleted: set[str] = set()
        self._next_deletion = 0.0
        self._marked: list[tuple[float, float]] = []
        self._losses: list[tuple[str, float]] = []
        self._watchers = [Watcher(cluster.lab, _MARKS, first) for first in range(len(self._hosts.masters))]
        self._background: list[Future[None]] = []

    def run(self, plan: Sequence[Sequence[Fault]], recovery_timeout: float) -> dict[str, Any]:
        """Do it all, and return a summary with the `violations`. It ends early if the cluster does not recover."""
        self._start()
        watchers = [*self._watchers, Watcher(self._cluster.lab, "/api/v1/nodes", 0, self._note_loss)]
        recoveries = []
        with ThreadPoolExecutor(len(watchers) + len(self._hosts.of) + 2) as pool:
            try:
                self._background = [pool.submit(self._sample), *(pool.submit(watcher.run) for watcher in watchers)]
                for number, faults in enumerate(plan, 1):
                    self._strike(pool, faults)
                    say(f"round {number}/{len(plan)}: all faults are undone; waiting for the cluster to recover")
                    healed = uptime()
                    history, violations = self._recover(healed + recovery_timeout)
                    recoveries.append(round(uptime() - healed))
                    (self._witness / "history.json").write_text(json.dumps(asdict(history), default=_plain))
                    say(f"round {number}/{len(plan)}: {len(violations)} violations so far", *violations[:10])
                    if any(violation.transient for violation in violations):
                        break
            finally:
                self._nemesis.stop.set()
                for watcher in watchers:
                    watcher.stop()
        return {
            "faults": dict(Counter(outage.fault.kind for outage in history.outages)),
            "container_runs": len(history.runs),
            "acknowledged_writes": sum(len(run.acknowledged) for run in history.runs),
            "jobs": len(history.jobs),
            "deleted_database_pods": len(history.deleted),
            "replaced_web_pods": len({r.pod_uid for r in history.runs if r.role == WEB}) - history.replicas[WEB],
            "marks": len(history.marked),
            "lost_nodes": len(history.losses),
            "lost_for_lack_of_cpu": sum(loss.starved and not explained(history, loss) for loss in history.losses),
            "recovery_seconds": recoveries,
            "violations": [*map(str, violations), *(f"crash: {crash}" for crash in self._nemesis.crashes)],
        }

    def _start(self) -> None:
        cluster, nodes = self._cluster, self._hosts.nodes
        for node in nodes:
            self._hosts.mount_witness(node)
        cluster.until(lambda: len(cluster.ready_nodes()) == len(nodes), "nodes are ready", _START_TIMEOUT)
        manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": workloads.services(nodes)})
        cluster.until(lambda: cluster.attempt("apply", "--validate=false", "-f-", stdin=manifest), "applied")
        self._tend_jobs(create=True)
        desired = Counter(workloads.replicas(nodes))
        cluster.until(lambda: Counter(r.role for r in self._hosts.runs()) >= desired, "pods run", _START_TIMEOUT)

    def _strike(self, pool: ThreadPoolExecutor, faults: Sequence[Fault]) -> None:
        """Keep the cluster busy during one round."""
        strikes = [pool.submit(self._nemesis.strike, name, faults, uptime()) for name in {f.host for f in faults}]
        while not all(strike.done() for strike in strikes):
            self._tend_jobs(create=True)
            self._delete_a_database_pod()
            self._mark()
            _raise_errors(wait(strikes, _TICK, FIRST_EXCEPTION).done)
        _raise_errors([*strikes, *self._background])

    def _recover(self, deadline: float) -> tuple[History, list[Violation]]:
        """Observe until nothing is left that time could mend, or until the deadline."""
        while True:
            for name in self._hosts.of:
                self._nemesis.restart_crashed(name)
            history = self._observe()
            violations = check(history)
            waiting = [violation for violation in violations if violation.transient]
            if not waiting or uptime() > deadline:
                return history, violations
            say(f"waiting for {len(waiting)}, such as {waiting[0]}")
            time.sleep(_TICK / 2)

    def _observe(self) -> History:
        hosts, nemesis = self._hosts, self._nemesis
        self._tend_jobs(create=False)
        marks = self._list("configmaps") if self._mark() else None
        observed = uptime()
        pods = self._list("pods") or ()
        ready = [pod for pod in pods if "deletionTimestamp" not in pod["metadata"] and _holds(pod, "Ready")]
        containers = [Container(n, uid, id_) for n in hosts.nodes for id_, uid in hosts.containers(hosts.of[n]).items()]
        # Time for every running container to leave a record.
        time.sleep(1.5)
        runs = hosts.runs()
        replicas = workloads.replicas(hosts.nodes)
        # After the records, so that every acknowledged row was written before its volume is read.
        databases = [f"{DATABASE}-{ordinal}" for ordinal in range(replicas[DATABASE])]
        texts = {name: self._cluster.attempt("exec", name, "--", "cat", "/data/rows") for name in databases}
        return History(
            runs=runs,
            observed=observed,
            reboots=nemesis.reboots,
            runtime_kills=nemesis.runtime_kills,
            deleted=frozenset(self._deleted),
            replicas=replicas,
            jobs=self._jobs,
            job_results=self._job_results,
            ready=frozenset(pod["metadata"]["uid"] for pod in ready),
            rows={name: frozenset(text.split()) for name, text in texts.items() if text is not None},
            containers=frozenset(containers),
            reported=frozenset(_reported(pod) for pod in pods if pod["status"]["phase"] not in ("Succeeded", "Failed")),
            masters=hosts.masters,
            outages=nemesis.outages,
            restores=nemesis.restores,
            twins=nemesis.twins,
            losses=[Loss(node, moment, hosts.starved(node, moment)) for node, moment in self._losses],
            marked=self._marked,
            marks=None if marks is None else {mark["metadata"]["name"]: revision_of(mark) for mark in marks},
            watchers=[watcher.seen() for watcher in self._watchers],
        )

    def _sample(self) -> None:
        while not self._nemesis.stop.wait(1):
            self._hosts.sample_delays()

    def _note_loss(self, old: Document, new: Document) -> None:
        before, after = _condition(old, "Ready"), _condition(new, "Ready")
        if after.get("status") == "Unknown" != before.get("status"):
            # The watch may be late.
            age = time.time() - datetime.fromisoformat(after["lastTransitionTime"]).timestamp()
            self._losses.append((new["metadata"]["name"], uptime() - age))

    def _mark(self) -> bool:
        """Give the watchers something to see."""
        began = uptime()
        mark = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": f"mark-{began:.1f}"}}
        created = self._cluster.attempt("create", f"--raw={_MARKS}", "-f-", stdin=json.dumps(mark)) is not None
        if created:
            self._marked.append((began, uptime()))
        return created

    def _tend_jobs(self, *, create: bool) -> None:
        """Note and delete the Jobs that have ended, and keep a plain and an indexed one going."""
        listed = self._list("jobs")
        if listed is None:
            return
        for job in listed:
            name = job["metadata"]["name"]
            # A restore may bring a Job back that must then end again. A failure is never forgotten.
            if self._job_results.get(name) == "Complete":
                del self._job_results[name]
            for result in ("Complete", "Failed"):
                if _holds(job, result):
                    self._job_results.setdefault(name, result)
                    self._delete("/apis/batch/v1/namespaces/default/jobs", job, "resourceVersion")
        for indexes in (1, workloads.INDEXES):
            if create and all(name in self._job_results for name, size in self._jobs.items() if size == indexes):
                self._jobs[f"job-{len(self._jobs)}"] = indexes
        # A creation that failed may have happened all the same, so it is repeated under the same name.
        for name in self._jobs.keys() - self._job_results.keys() - {job["metadata"]["name"] for job in listed}:
            manifest = json.dumps(workloads.job(name, self._jobs[name]))
            self._cluster.attempt("create", "--validate=false", "-f-", stdin=manifest)

    def _delete_a_database_pod(self) -> None:
        """As an administrator might, wherever it runs: its successor must wait for it, and find its rows."""
        if uptime() < self._next_deletion:
            return
        self._next_deletion = uptime() + _DELETION_INTERVAL
        if pods := self._list("pods", f"--selector=role={DATABASE}"):
            pod = self._chance.choice(pods)
            self._deleted.add(pod["metadata"]["uid"])
            self._delete("/api/v1/namespaces/default/pods", pod, "uid")

    def _delete(self, path: str, document: Document, unchanged: str) -> None:
        metadata = document["metadata"]
        options = {"propagationPolicy": "Background", "preconditions": {unchanged: metadata[unchanged]}}
        body = json.dumps({"kind": "DeleteOptions", **options})
        self._cluster.attempt("delete", f"--raw={path}/{metadata['name']}", "-f-", stdin=body)

    def _list(self, *words: str) -> list[Document] | None:
        text = self._cluster.attempt("get", *words, "--output=json")
        return None if text is None else list(json.loads(text)["items"])


def _plain(value: Any) -> object:
    return list(value) if isinstance(value, frozenset) else asdict(value)


def _raise_errors(futures: Iterable[Future[None]]) -> None:
    for future in futures:
        if future.done():
            future.result()


def _reported(pod: Document) -> Container:
    running = [each for each in pod["status"].get("containerStatuses", ()) if "running" in each["state"]]
    id_ = running[0]["containerID"].partition("://")[2] if running and pod["status"]["phase"] == "Running" else ""
    return Container(pod["spec"].get("nodeName", "no node"), pod["metadata"]["uid"], id_)


def _condition(document: Document, kind: str) -> Document:
    return next((each for each in document.get("status", {}).get("conditions", ()) if each["type"] == kind), {})


def _holds(document: Document, condition: str) -> bool:
    return _condition(document, condition).get("status") == "True"
