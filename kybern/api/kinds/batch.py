"""The group `batch`: Jobs and CronJobs."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from kybern.api.defaults import workloads as defaults
from kybern.api.kind import STATUS, Kind, Resource
from kybern.api.kinds.validators import batch
from kybern.api.printers.base import AGE, NAME, NONE, Cell, Column, age, flag, number, table, wide
from kybern.api.printers.workloads import COLUMNS, cells
from kybern.duration import format_age


def _state(obj: Mapping[str, Any]) -> str:
    true = {c["type"] for c in (obj.get("status") or {}).get("conditions") or () if c.get("status") == "True"}
    for condition, word in (("Complete", "Complete"), ("Failed", "Failed")):
        if condition in true:
            return word
    if "deletionTimestamp" in obj["metadata"]:
        return "Terminating"
    for condition in ("Suspended", "FailureTarget", "SuccessCriteriaMet"):
        if condition in true:
            return condition
    return "Running"


def _job_row(obj: Mapping[str, Any], now: datetime) -> tuple[Cell, ...]:
    spec, status = obj.get("spec") or {}, obj.get("status") or {}
    completions, succeeded = spec.get("completions"), status.get("succeeded", 0)
    if completions is None:
        parallel = spec.get("parallelism", 1)
        completions = f"1 of {parallel}" if parallel > 1 else "1"
    took = ""
    if status.get("startTime"):
        start = datetime.fromisoformat(status["startTime"])
        end = datetime.fromisoformat(status["completionTime"]) if status.get("completionTime") else now
        took = format_age((end - start).total_seconds())
    return _state(obj), f"{succeeded}/{completions}", took, *cells(spec.get("template") or {}, spec.get("selector"))


JOBS = Resource(
    "batch", "v1", "Job", "jobs", categories=("all",), status_isolated=True, has_generation=True,
    subresources=(STATUS,), selectable_fields=("status.successful",),
    definition=Kind(
        default=defaults.job, validate=batch.job, validate_new=batch.new_job,
        validate_change=batch.job_update, validate_status=batch.job_status, propagation="Orphan",
        fields={"status.successful": lambda obj: str((obj.get("status") or {}).get("succeeded", 0))},
        printer=table(
            (NAME, Column("Status"), Column("Completions"), Column("Duration"), AGE, *COLUMNS), _job_row
        ),
    ),
)  # fmt: skip


def _cron_job_row(obj: Mapping[str, Any], now: datetime) -> tuple[Cell, ...]:
    spec, status = obj.get("spec") or {}, obj.get("status") or {}
    last = status.get("lastScheduleTime")
    template = ((spec.get("jobTemplate") or {}).get("spec") or {}).get("template") or {}
    return (
        spec.get("schedule", ""),
        spec.get("timeZone") or NONE,
        str(bool(spec.get("suspend"))),
        len(status.get("active") or ()),
        age(datetime.fromisoformat(last), now) if last else NONE,
        *cells(template, None)[:2],
        NONE,
    )


CRON_JOBS = Resource(
    "batch", "v1", "CronJob", "cronjobs", short_names=("cj",), categories=("all",), status_isolated=True,
    has_generation=True, subresources=(STATUS,),
    definition=Kind(
        default=defaults.cron_job, validate=batch.cron_job,
        validate_new=lambda new, out: batch.cron_schedule(new, {}, out), validate_change=batch.cron_schedule,
        printer=table(
            (
                NAME, Column("Schedule"), Column("Timezone"), flag("Suspend"), number("Active"),
                Column("Last Schedule"), AGE, wide("Containers"), wide("Images"), wide("Selector"),
            ),
            _cron_job_row,
        ),
    ),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (CRON_JOBS, JOBS)
