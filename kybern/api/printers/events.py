"""Events."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

import msgspec

from kybern.api.printers.base import Cell, Column, age, printer, wide
from kybern.api.types.base import View
from kybern.api.types.cluster import Event


class _Source(View):
    component: str = ""
    host: str = ""


class _Series(View):
    count: int = 0
    last_observed_time: datetime | None = None


class _Event(Event):
    source: _Source = msgspec.field(default_factory=_Source)
    series: _Series | None = None
    reporting_component: str = ""


def _event(event: _Event, now: datetime) -> Sequence[Cell]:
    first = event.first_timestamp or event.event_time
    last = event.last_timestamp or first
    count = event.count or 1
    if event.series is not None:
        last = event.series.last_observed_time or last
        count = event.series.count
    target = event.involved_object
    return (
        age(last, now),
        event.type,
        event.reason,
        f"{target.kind.lower()}/{target.name}" if target.name else target.kind.lower(),
        target.field_path,
        _source(event),
        event.message.strip(),
        age(first, now),
        count,
        event.name,
    )


def _source(event: _Event) -> str:
    component = event.source.component or event.reporting_component
    host = event.source.host or event.reporting_instance
    return f"{component}, {host}" if host else component


EVENTS = printer(
    _Event,
    (
        Column("Last Seen"), Column("Type"), Column("Reason"), Column("Object"), wide("Subobject"), wide("Source"),
        Column("Message"), wide("First Seen"), wide("Count"), Column("Name", format="name", priority=1),
    ),
    _event,
)  # fmt: skip
