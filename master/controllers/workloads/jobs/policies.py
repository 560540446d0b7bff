"""Evaluates a Job's pod failure policy and success policy."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping, Set
from typing import Any

from kybern.api.types import Pod
from kybern.api.types.workloads import Job
from master.controllers.workloads.jobs import indexes


def on_failure(job: Job, pod: Pod) -> tuple[str, str]:
    """The action for a failed pod (`FailJob`, `FailIndex`, `Ignore`, `Count`) and why."""
    for number, rule in enumerate((job.spec.pod_failure_policy or {}).get("rules") or ()):
        codes, patterns = rule.get("onExitCodes"), rule.get("onPodConditions") or ()
        if codes and (exited := _exit(pod, codes)):
            return rule["action"], f"{exited} matching {rule['action']} rule at index {number}"
        for condition in patterns:
            present = pod.condition(condition.get("type", ""))
            if present is not None and present.status == condition.get("status", "True"):
                text = f"Pod {pod.namespace}/{pod.name} has condition {present.type}"
                return rule["action"], f"{text} matching {rule['action']} rule at index {number}"
    return "Count", ""


def _exit(pod: Pod, codes: Mapping[str, Any]) -> str:
    named, values = codes.get("containerName"), codes.get("values") or ()
    for status in (*pod.status.init_container_statuses, *pod.status.container_statuses):
        ended = status.state.terminated
        if ended is None or not ended.exit_code or (named and status.name != named):
            continue
        if (ended.exit_code in values) == (codes.get("operator") == "In"):
            return f"Container {status.name} for pod {pod.namespace}/{pod.name} failed with exit code {ended.exit_code}"
    return ""


def success_rule(job: Job, done: Set[int]) -> int | None:
    """The position of the first rule of the success policy that the finished indexes satisfy, if any."""
    rules = (job.spec.success_policy or {}).get("rules") or ()
    ordered = sorted(done) if rules else []
    for number, rule in enumerate(rules if ordered else ()):
        succeeded, needed = len(ordered), rule.get("succeededCount")
        if named := rule.get("succeededIndexes"):
            # Validation keeps the parts from overlapping.
            parts = indexes.ranges(named, job.spec.completions or 0)
            succeeded = sum(bisect_left(ordered, p.stop) - bisect_left(ordered, p.start) for p in parts)
            needed = needed or sum(map(len, parts))
        if needed and succeeded >= needed:
            return number
    return None
