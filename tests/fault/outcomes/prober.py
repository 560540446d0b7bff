"""Says what works, as a user would find out: with sockets and kubectl. It imports nothing of the product."""

from __future__ import annotations

import contextlib
import http.client
import json
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from typing import Any

from tests.fault.outcomes.verdict import Outage, subjects_of_host

Document = dict[str, Any]
# A Service with one dead pod of two passes so many requests once in 64 rounds.
_REQUESTS = 6
# Seconds that a Job may take, and that may pass between two Jobs of a CronJob.
_JOB_TIMEOUT, _CRON_TIMEOUT = 20.0, 80.0


class CommandError(Exception):
    """A command has failed or has not ended."""


class Prober:
    """Watches one fault, which is on `host` if that is given. `nodes` has the address of each node."""

    def __init__(self, kubectl: Callable[..., str], nodes: Mapping[str, str], host: str = "") -> None:
        self._kubectl, self._nodes = kubectl, nodes
        # A request crosses hosts, so a finding about the host that has the fault explains it wherever it began.
        self._cause = subjects_of_host(host) if host else ()
        self._new = ""
        self.pod_count = 0

    def outages(self, *, changing: bool) -> list[Outage]:
        """What does not work now. With `changing`, new pods and a new site must work too.

        Those are made only once all else works, because a change may repair what a quiet cluster would leave broken.
        """
        outages = self._visit_all(list(self._visits()))
        try:
            kinds = "deployments,statefulsets,daemonsets,cronjobs,jobs,pods"
            objects = json.loads(self._kubectl("get", kinds, "--output=json"))["items"]
            self.pod_count = sum(one["kind"] == "Pod" for one in objects)
            outages += workload_outages(objects, len(self._nodes), time.time())
            if changing and not self._new and not outages:
                name = f"new-{time.monotonic_ns() // 10**6:x}"
                self._kubectl("create", "--validate=false", "-f-", stdin=json.dumps(_new_site(name, list(self._nodes))))
                self._new = name
            return outages + (self._new_outages(objects) if self._new else [])
        except CommandError as error:
            return [*outages, Outage("the API", str(error), subjects_of_host("m1"))]

    def _visits(self) -> Iterator[tuple[str, str, tuple[str, ...], tuple[int, str, str]]]:
        for node in self._nodes:
            yield node, "the site", ("ingress/web",), (80, "web.test", "/")
            yield node, "the published port", ("service/web",), (8000, "", "/")
            yield node, "the node port", ("service/web",), (30080, "", "/")
            yield node, "a Service by name from a pod", ("service/web", "daemonset/asker"), (8081, "", "/cgi-bin/ask")
            yield node, "writing to the claim", ("service/db", "statefulset/db"), (30081, "", "/cgi-bin/write")

    def _visit_all(self, visits: Sequence[tuple[str, str, tuple[str, ...], tuple[int, str, str]]]) -> list[Outage]:
        with ThreadPoolExecutor(len(visits)) as pool:
            errors = list(pool.map(lambda visit: _error_of(self._nodes[visit[0]], *visit[3]), visits))
        return [
            Outage(f"{what} on {node}", error, (*subjects, f"node/{node}", *self._cause))
            for (node, what, subjects, _), error in zip(visits, errors, strict=True)
            if error
        ]

    def _new_outages(self, objects: Sequence[Document]) -> list[Outage]:
        pods = {one["metadata"]["name"]: one.get("status", {}) for one in objects if one["kind"] == "Pod"}
        outages = []
        for node in self._nodes:
            status = pods.get(f"{self._new}-{node}", {})
            if not _holds(status, "Ready"):
                subjects = (f"pod/{self._new}-{node}", f"node/{node}", *self._cause)
                outages.append(Outage(f"a new pod on {node}", status.get("phase", "absent"), subjects))
        site = (f"ingress/{self._new}",), (80, f"{self._new}.test", "/")
        return outages or self._visit_all([(node, "a new site", *site) for node in self._nodes])


def workload_outages(objects: Sequence[Document], node_count: int, now: float) -> Iterator[Outage]:
    """The workloads that are short of ready pods, and the Jobs and CronJobs that do not get their work done."""
    for one in objects:
        kind, name, status = one["kind"], one["metadata"]["name"], one.get("status", {})
        subjects, error = [f"{kind.lower()}/{name}", f"pod/{name}-"], ""
        if kind == "CronJob":
            subjects.append(f"job/{name}-")
            jobs = [job for job in objects if job["kind"] == "Job" and job["metadata"]["name"].startswith(f"{name}-")]
            last = max(jobs, key=lambda job: job["metadata"]["name"], default=one)
            age = now - datetime.fromisoformat(last["metadata"]["creationTimestamp"]).timestamp()
            # A run in progress passes only if an earlier one has shown that the CronJob can succeed.
            in_progress = age < _JOB_TIMEOUT and "lastSuccessfulTime" in status
            if age > _CRON_TIMEOUT or (jobs and not in_progress and not _holds(last["status"], "Complete")):
                error = f"no run has succeeded for {age:.0f} s"
        elif kind == "Job":
            error = "" if one["metadata"].get("ownerReferences") or _holds(status, "Complete") else "not complete"
        elif kind != "Pod":
            # A DaemonSet may choose its nodes.
            wanted = one["spec"].get("replicas", status.get("desiredNumberScheduled", node_count))
            ready = status.get("readyReplicas", status.get("numberReady", 0))
            error = (
                f"{ready} of {wanted} pods are ready" if ready < wanted or "observedGeneration" not in status else ""
            )
        if error:
            yield Outage(subjects[0], error, tuple(subjects))


def _holds(status: Document, condition: str) -> bool:
    return any(one["type"] == condition and one["status"] == "True" for one in status.get("conditions", ()))


def _error_of(address: str, port: int, host: str, path: str) -> str:
    """Why a page does not come; empty if it does."""
    for _ in range(_REQUESTS if path == "/" else 1):
        with contextlib.closing(http.client.HTTPConnection(address, port, timeout=3)) as connection:
            try:
                connection.request("GET", path, headers={"Host": host or address})
                answer = connection.getresponse()
                body = answer.read()
            except (OSError, http.client.HTTPException) as error:
                return repr(error)
        if answer.status != http.HTTPStatus.OK or not body.startswith(b"hello"):
            return f"{answer.status} {body[:60]!r}"
    return ""


def _new_site(name: str, nodes: Sequence[str]) -> Document:
    """A pod on each node, and a site in front of them."""

    def document(version: str, kind: str, suffix: str, **spec: object) -> Document:
        metadata = {"name": name + suffix, "labels": {"passing": name}}
        return {"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec}

    pod = {"containers": [{"name": "main", "image": "kybern/hello:1"}], "terminationGracePeriodSeconds": 1}
    path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": name, "port": {"number": 8080}}}}
    items = [
        *(document("v1", "Pod", f"-{node}", nodeSelector={"kubernetes.io/hostname": node}, **pod) for node in nodes),
        document("v1", "Service", "", selector={"passing": name}, ports=[{"port": 8080}]),
        document("networking.k8s.io/v1", "Ingress", "", rules=[{"host": f"{name}.test", "http": {"paths": [path]}}]),
    ]
    return {"apiVersion": "v1", "kind": "List", "items": items}
