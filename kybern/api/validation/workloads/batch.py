"""Rules for Jobs and CronJobs."""

from __future__ import annotations

import re
from collections.abc import Mapping
from itertools import pairwise
from typing import Any
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from kybern.api.field_errors import (
    IMMUTABLE,
    Causes,
    forbidden,
    in_range,
    invalid,
    non_negative,
    not_supported,
    one_of,
    required,
    too_long,
)
from kybern.api.helpers import schedules
from kybern.api.syntax import names
from kybern.api.validation import selectors
from kybern.api.validation.pod import pods
from kybern.api.validation.workloads.apps import matches

_MODES = frozenset({"NonIndexed", "Indexed"})
_REPLACEMENT = frozenset({"TerminatingOrFailed", "Failed"})
_ACTIONS = frozenset({"FailJob", "FailIndex", "Ignore", "Count"})
_CONCURRENCY = frozenset({"Allow", "Forbid", "Replace"})
_COUNTS = (
    "parallelism", "completions", "activeDeadlineSeconds", "backoffLimit", "ttlSecondsAfterFinished",
    "backoffLimitPerIndex", "maxFailedIndexes",
)  # fmt: skip
# A CronJob's Jobs are named after it, with eleven characters more.
_MAX_CRON_JOB_NAME_LENGTH = 52
# The maximum parallelism of an indexed Job with more than 100,000 indexes.
_MAX_INDEXED_PARALLELISM = 100_000


def job(document: Mapping[str, Any], out: Causes) -> None:
    """Validate a Job."""
    spec = document.get("spec") or {}
    _job_spec(spec, "spec", out)
    if spec.get("selector") is None and spec.get("manualSelector"):
        out.append(required("spec.selector"))
    selectors.validate(spec.get("selector"), "spec.selector", out)


def _own_pods(document: Mapping[str, Any], out: Causes) -> None:
    spec = document.get("spec") or {}
    labels = spec.get("template", {}).get("metadata", {}).get("labels") or {}
    if spec.get("selector") and not matches(spec["selector"], labels):
        out.append(invalid("spec.template.metadata.labels", labels, "`selector` does not match template `labels`"))


def new_job(document: Mapping[str, Any], out: Causes) -> None:
    """Reject a Job that could not create or recognize its pods."""
    _own_pods(document, out)
    spec, name = document.get("spec") or {}, document["metadata"].get("name") or ""
    if spec.get("completionMode") == "Indexed" and spec.get("completions"):
        hostname = f"{name}-{spec['completions'] - 1}"
        out += [invalid("metadata.name", name, f"the hostname {hostname} {text}") for text in names.label(hostname)]


def _job_spec(spec: Mapping[str, Any], path: str, out: Causes) -> None:
    for field in _COUNTS:
        non_negative(f"{path}.{field}", spec.get(field), out)
    one_of(f"{path}.completionMode", spec.get("completionMode"), _MODES, out, needed=False)
    one_of(f"{path}.podReplacementPolicy", spec.get("podReplacementPolicy"), _REPLACEMENT, out, needed=False)
    indexed = spec.get("completionMode") == "Indexed"
    if indexed and spec.get("completions") is None:
        out.append(required(f"{path}.completions", "when completion mode is Indexed"))
    if indexed and (spec.get("parallelism") or 0) > _MAX_INDEXED_PARALLELISM:
        detail = f"must be less than or equal to {_MAX_INDEXED_PARALLELISM} when completion mode is Indexed"
        out.append(invalid(f"{path}.parallelism", spec["parallelism"], detail))
    if not indexed:
        for field in ("backoffLimitPerIndex", "maxFailedIndexes", "successPolicy"):
            if spec.get(field) is not None:
                out.append(invalid(f"{path}.{field}", spec[field], "requires indexed completion mode"))
    _failure_policy(spec, path, out)
    _success_policy(spec, path, out)
    template = spec.get("template")
    if not template:
        out.append(required(f"{path}.template"))
        return
    pods.validate_template(template, f"{path}.template", out)
    policy = (template.get("spec") or {}).get("restartPolicy")
    if policy == "Always":
        out.append(not_supported(f"{path}.template.spec.restartPolicy", policy, ["OnFailure", "Never"]))
    if spec.get("podFailurePolicy") and policy != "Never":
        detail = "only 'Never' is supported when podFailurePolicy is specified"
        out.append(invalid(f"{path}.template.spec.restartPolicy", policy, detail))


def _failure_policy(spec: Mapping[str, Any], path: str, out: Causes) -> None:
    per_index, policy = spec.get("backoffLimitPerIndex") is not None, spec.get("podFailurePolicy")
    if spec.get("maxFailedIndexes") is not None and not per_index:
        out.append(required(f"{path}.backoffLimitPerIndex", "when maxFailedIndexes is specified"))
    if policy and spec.get("podReplacementPolicy") == "TerminatingOrFailed":
        out.append(not_supported(f"{path}.podReplacementPolicy", "TerminatingOrFailed", ["Failed"]))
    pod = (spec.get("template") or {}).get("spec") or {}
    containers = {c.get("name") for field in ("containers", "initContainers") for c in pod.get(field) or ()}
    for index, rule in enumerate((policy or {}).get("rules") or ()):
        at, codes = f"{path}.podFailurePolicy.rules[{index}]", rule.get("onExitCodes")
        one_of(f"{at}.action", rule.get("action"), _ACTIONS, out)
        if rule.get("action") == "FailIndex" and not per_index:
            out.append(invalid(f"{at}.action", "FailIndex", "requires backoffLimitPerIndex"))
        if bool(codes) == bool(rule.get("onPodConditions")):
            out.append(invalid(at, dict(rule), "specifying one of OnExitCodes and OnPodConditions is required"))
        if not codes:
            continue
        one_of(f"{at}.onExitCodes.operator", codes.get("operator"), frozenset({"In", "NotIn"}), out)
        if "containerName" in codes and codes["containerName"] not in containers:
            out.append(
                invalid(f"{at}.onExitCodes.containerName", codes["containerName"], "the template has no such container")
            )
        if not codes.get("values"):
            out.append(required(f"{at}.onExitCodes.values"))
        elif codes.get("operator") == "In" and 0 in codes["values"]:
            out.append(invalid(f"{at}.onExitCodes.values", 0, "must not be 0 for the In operator"))


def _success_policy(spec: Mapping[str, Any], path: str, out: Causes) -> None:
    total = spec.get("completions") or 0
    for index, rule in enumerate((spec.get("successPolicy") or {}).get("rules") or ()):
        at, text = f"{path}.successPolicy.rules[{index}]", rule.get("succeededIndexes")
        if text is None and "succeededCount" not in rule:
            out.append(required(at, "one of succeededCount and succeededIndexes must be specified"))
        in_range(f"{at}.succeededCount", rule.get("succeededCount", 0), 0, total, out)
        if text and not _are_indexes(text, total):
            detail = f"must be increasing indexes below {total}, such as 0,2-4"
            out.append(invalid(f"{at}.succeededIndexes", text, detail))
        elif text and rule.get("succeededCount", 0) > _count(text):
            out.append(
                invalid(f"{at}.succeededCount", rule["succeededCount"], "exceeds the number of succeededIndexes")
            )


def _count(indexes: str) -> int:
    ranges = (part.split("-") for part in indexes.split(","))
    return sum(int(ends[-1]) - int(ends[0]) + 1 for ends in ranges)


def _are_indexes(text: str, below: int) -> bool:
    if not all(re.fullmatch(r"[0-9]{1,10}(-[0-9]{1,10})?", part) for part in text.split(",")):
        return False
    return all(a < b for a, b in pairwise([*map(int, re.split("[,-]", text)), below]))


_IMMUTABLE_FIELDS = (
    "completions", "selector", "template", "completionMode", "podFailurePolicy", "backoffLimitPerIndex",
    "successPolicy", "managedBy",
)  # fmt: skip
_SCHEDULING = ("nodeSelector", "tolerations", "schedulingGates", "affinity")


def job_update(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Reject changes to a Job's pod template, except for scheduling constraints and resources while it is suspended."""
    now, then = new.get("spec") or {}, old.get("spec") or {}
    for field in _IMMUTABLE_FIELDS:
        before, after = then.get(field), now.get(field)
        if field == "template" and then.get("suspend"):
            before, after = _without_scheduling(before), _without_scheduling(after)
            if _is_at_rest(old.get("status") or {}):
                before, after = _without_resources(before), _without_resources(after)
        if field == "completions" and now.get("completionMode") == "Indexed" and after == now.get("parallelism"):
            # An elastic indexed Job changes both together.
            continue
        if before != after:
            out.append(invalid(f"spec.{field}", now.get(field), IMMUTABLE))
    if then.get("suspend") and now.get("template") != then.get("template"):
        _own_pods(new, out)


def _without_scheduling(template: Mapping[str, Any] | None) -> Any:
    if not template:
        return template
    spec = {k: v for k, v in (template.get("spec") or {}).items() if k not in _SCHEDULING}
    return {"spec": spec}


def _is_at_rest(status: Mapping[str, Any]) -> bool:
    """Whether a suspended Job has no pods, and has either never started or been seen as suspended."""
    seen = any(c.get("type") == "Suspended" and c.get("status") == "True" for c in status.get("conditions") or ())
    return not status.get("active") and (seen or not status.get("startTime"))


def _without_resources(template: Mapping[str, Any] | None) -> Any:
    if not template:
        return template
    spec = dict(template["spec"])
    for field in ("containers", "initContainers"):
        spec[field] = [{**container, "resources": None} for container in spec.get(field) or ()]
    return {"spec": spec}


def job_status(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Validate a Job's status."""
    status, before = new.get("status") or {}, old.get("status") or {}
    for field in ("active", "succeeded", "failed", "ready", "terminating"):
        non_negative(f"status.{field}", status.get(field), out)
    kinds = {c.get("type") for c in status.get("conditions") or () if c.get("status") == "True"}
    if {"Complete", "Failed"} <= kinds:
        out.append(invalid("status.conditions", sorted(map(str, kinds)), "cannot set Complete=True and Failed=True"))
    if before.get("startTime") not in (None, status.get("startTime")) and not (new.get("spec") or {}).get("suspend"):
        out.append(required("status.startTime", "startTime cannot be removed or changed for unsuspended job"))
    # Errors that the stored status has pass, since a change of the spec can cause them.
    stored = _progress_errors(new.get("spec") or {}, before)
    out += [cause for cause in _progress_errors(new.get("spec") or {}, status) if cause not in stored]


def _progress_errors(spec: Mapping[str, Any], status: Mapping[str, Any]) -> Causes:
    out: Causes = []
    if status.get("ready", 0) > max(status.get("active", 0), 0):
        out.append(invalid("status.ready", status["ready"], "cannot set more ready pods than active"))
    complete = any(c.get("type") == "Complete" and c.get("status") == "True" for c in status.get("conditions") or ())
    if status.get("completionTime") and not complete:
        out.append(invalid("status.completionTime", status["completionTime"], "requires the condition Complete=True"))
    seen = set()
    for field, uids in (status.get("uncountedTerminatedPods") or {}).items():
        for index, uid in enumerate(uids or ()):
            if not uid or uid in seen:
                out.append(invalid(f"status.uncountedTerminatedPods.{field}[{index}]", uid, "must be a unique uid"))
            seen.add(uid)
    if status.get("completedIndexes") and spec.get("completionMode") != "Indexed":
        out.append(invalid("status.completedIndexes", status["completedIndexes"], "requires completionMode: Indexed"))
    if "failedIndexes" in status and "backoffLimitPerIndex" not in spec:
        out.append(invalid("status.failedIndexes", status["failedIndexes"], "requires backoffLimitPerIndex"))
    for field in ("completedIndexes", "failedIndexes"):
        if status.get(field) and not _are_indexes(status[field], total := spec.get("completions") or 0):
            out.append(invalid(f"status.{field}", status[field], f"must be increasing indexes below {total}"))
    return out


def cron_job(document: Mapping[str, Any], out: Causes) -> None:
    """Validate a CronJob."""
    spec, name = document.get("spec") or {}, (document.get("metadata") or {}).get("name") or ""
    if len(name) > _MAX_CRON_JOB_NAME_LENGTH:
        out.append(too_long("metadata.name", _MAX_CRON_JOB_NAME_LENGTH))
    schedule = spec.get("schedule") or ""
    if not schedule:
        out.append(required("spec.schedule"))
    elif "TZ" in schedule:
        out.append(forbidden("spec.schedule", "cannot use TZ or CRON_TZ in schedule, use timeZone field instead"))
    if "timeZone" in spec and not _is_zone(spec["timeZone"]):
        out.append(invalid("spec.timeZone", spec["timeZone"], f"unknown time zone {spec['timeZone']}"))
    one_of("spec.concurrencyPolicy", spec.get("concurrencyPolicy"), _CONCURRENCY, out)
    for field in ("startingDeadlineSeconds", "successfulJobsHistoryLimit", "failedJobsHistoryLimit"):
        non_negative(f"spec.{field}", spec.get(field), out)
    _job_spec((spec.get("jobTemplate") or {}).get("spec") or {}, "spec.jobTemplate.spec", out)


def cron_schedule(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Validate a CronJob's schedule, if it is new or changed."""
    schedule, before = ((document.get("spec") or {}).get("schedule") or "" for document in (new, old))
    if not schedule or schedule == before or "TZ" in schedule:
        return
    if len(schedule) > schedules.MAX_LENGTH:
        out.append(too_long("spec.schedule", schedules.MAX_LENGTH))
    elif wrong := schedules.check_standard(schedule):
        out.append(invalid("spec.schedule", schedule, wrong))


def _is_zone(name: str) -> bool:
    try:
        ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        return False
    return name != "Local"
