"""The group `batch`: Jobs and CronJobs."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from kybern.api.defaults import workloads as defaults
from kybern.api.kinds.kind import STATUS, Kind, Resource
from kybern.api.printers.base import AGE, NAME, NONE, Cell, Column, age, duration, number, table, wide
from kybern.api.printers.workloads import COLUMNS, cells
from kybern.api.validation import batch


def _state(it: Mapping[str, Any]) -> str:
    true = {c["type"] for c in (it.get("status") or {}).get("conditions") or () if c.get("status") == "True"}
    for condition, word in (("Complete", "Complete"), ("Failed", "Failed")):
        if condition in true:
            return word
    if "deletionTimestamp" in it["metadata"]:
        return "Terminating"
    for condition in ("Suspended", "FailureTarget", "SuccessCriteriaMet"):
        if condition in true:
            return condition
    return "Running"


def _job_row(it: Mapping[str, Any], now: datetime) -> tuple[Cell, ...]:
    spec, found = it.get("spec") or {}, it.get("status") or {}
    wanted, done = spec.get("completions"), found.get("succeeded", 0)
    if wanted is None:
        parallel = spec.get("parallelism", 1)
        wanted = f"1 of {parallel}" if parallel > 1 else "1"
    took = ""
    if found.get("startTime"):
        start = datetime.fromisoformat(found["startTime"])
        end = datetime.fromisoformat(found["completionTime"]) if found.get("completionTime") else now
        took = duration((end - start).total_seconds())
    return _state(it), f"{done}/{wanted}", took, *cells(spec.get("template") or {}, spec.get("selector"))


JOBS = Resource(
    "batch", "v1", "Job", "jobs", categories=("all",), status_isolated=True, has_generation=True,
    subresources=(STATUS,), selectable_fields=("status.successful",),
    definition=Kind(
        default=defaults.job, validate=batch.job, validate_new=batch.new_job,
        validate_change=batch.job_update, validate_status=batch.job_status,
        fields={"status.successful": lambda it: str((it.get("status") or {}).get("succeeded", 0))},
        printer=table(
            (NAME, Column("Status"), Column("Completions"), Column("Duration"), AGE, *COLUMNS), _job_row
        ),
    ),
)  # fmt: skip


def _cron_job_row(it: Mapping[str, Any], now: datetime) -> tuple[Cell, ...]:
    spec, found = it.get("spec") or {}, it.get("status") or {}
    last = found.get("lastScheduleTime")
    template = ((spec.get("jobTemplate") or {}).get("spec") or {}).get("template") or {}
    return (
        spec.get("schedule", ""),
        spec.get("timeZone") or NONE,
        str(bool(spec.get("suspend"))),
        len(found.get("active") or ()),
        age(datetime.fromisoformat(last), now) if last else NONE,
        *cells(template, None)[:2],
        NONE,
    )


CRON_JOBS = Resource(
    "batch", "v1", "CronJob", "cronjobs", short_names=("cj",), categories=("all",), status_isolated=True,
    has_generation=True, subresources=(STATUS,),
    definition=Kind(
        default=defaults.cron_job, validate=batch.cron_job,
        printer=table(
            (
                NAME, Column("Schedule"), Column("Timezone"), Column("Suspend"), number("Active"),
                Column("Last Schedule"), AGE, wide("Containers"), wide("Images"), wide("Selector"),
            ),
            _cron_job_row,
        ),
    ),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (CRON_JOBS, JOBS)
