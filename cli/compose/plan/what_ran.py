"""Describes what a project runs now, for its history. Pure.

A deploy that has failed halfway has applied only some of its manifests. So its entry is corrected when it is left, or
a later rollback would bring pods that have never run.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from msgspec import json

from cli.compose.cluster.history import Entry
from cli.compose.cluster.objects import (
    CLAIM,
    CRON_JOB,
    WORKLOADS,
    ObjectName,
    name_of,
    references,
)
from cli.compose.cluster.revisions import Revision
from cli.compose.cluster.state import State
from cli.compose.convert.converted import Workload
from cli.compose.draft.kept_workloads import as_applied, last_applied
from cli.compose.observe.dry_runs import is_part
from cli.compose.ownership import COPY, Document, role_of
from cli.shared.writers import is_stopped
from kybern.claims.users import has_ended


def running(state: State) -> set[str]:
    """Return the names of the workloads that are no tasks, and have neither been stopped nor finished."""
    servers = (each for each in state.workloads if each["kind"] != "Job")
    return {name_of(each)[1] for each in servers if not is_stopped(each) and not has_ended(each)}


def present_entry(state: State) -> Entry:
    """Return the current deploy with the workloads that the cluster has, and the variables and files of those."""
    current = state.history.current
    last, before = (
        (each.revision or Revision([], [], state.record, [])).as_project(state.project, state.namespace)
        for each in (current, state.history.previous)
    )
    workloads = {name_of(each.document)[1]: each for each in last.workloads}
    shared = {name_of(each): each for each in last.shared}
    owned = (each for name, each in state.owned.items() if name[0] not in (*WORKLOADS, CRON_JOB, CLAIM))
    present = {name_of(each): last_applied(state, each) for each in owned if not role_of(each)}
    # Variables and configs go with their workload's manifest. A `run` or a failed deploy may have written others.
    mounted = set(references([each.document for each in last.workloads]))
    shared |= {name: each for name, each in present.items() if name not in mounted or name not in shared}
    stamps = dict(current.stamps)
    # An unfinished deploy may never have created a workload. What last ran under that name is the deploy's before it.
    absent = workloads.keys() - {name_of(each)[1] for each in state.workloads}
    for service in sorted(absent) if state.history.unfinished and not current.is_down else ():
        stamps.pop(service, None)
        del workloads[service]
        for each in (each for each in before.workloads if name_of(each.document)[1] == service):
            workloads[service] = each
            shared |= {name_of(one): one for one in before.shared if name_of(one) in set(references(each.document))}
    for stored in (each for each in state.workloads if name_of(each) not in state.applied):
        name = name_of(stored)
        known = [(each, source) for source in (last, before) for each in source.workloads if has_pods_of(each, stored)]
        known = [] if state.is_copied else known
        # If both deploys fit, one has only added fields, which the stored workload has.
        found = max(known, key=lambda pair: len(json.encode(pair[0].document)), default=None)
        if found is None or found[1] is not last:
            stamps.pop(name[1], None)
        workloads[name[1]] = found[0] if found else _as_stored(stored, workloads.get(name[1]), state)
        objects = {name_of(each): each for each in found[1].shared} if found else present
        shared |= {each: objects[each] for each in references(stored) if each in objects}
    revision = revision_of(state, shared, list(workloads.values()))
    return replace(current, packed=revision.pack(), stamps=stamps) if workloads else current


def _as_stored(stored: Document, recorded: Workload | None, state: State) -> Workload:
    document = as_applied(stored, state.project)
    return replace(recorded, document=document) if recorded else Workload(document, {})


def has_pods_of(workload: Workload, stored: Document) -> bool:
    """Return whether a stored workload has all that a manifest asks for its pods."""
    document = workload.document
    return name_of(document) == name_of(stored) and is_part(document["spec"]["template"], stored["spec"]["template"])


def revision_of(state: State, shared: Mapping[ObjectName, Document], workloads: list[Workload]) -> Revision:
    """Return the revision of these objects. It needs the claims and copies of files that they mount."""
    mounted = set(references([each.document for each in workloads]))
    needs = {name for name in mounted if name in state.owned and role_of(state.owned[name]) == COPY}
    needs |= {name for name in mounted if name[0] == CLAIM}
    return Revision(list(map(dict, shared.values())), workloads, state.record, sorted(needs))
