"""Describes what a project runs now, for its history, and puts an earlier deploy's pods in its place. Pure.

A deploy that has failed halfway has applied only some of its manifests. So its entry is corrected when it is left, or
a later rollback would bring pods that have never run.
"""

from __future__ import annotations

import copy
import re
from collections.abc import Collection, Mapping
from dataclasses import replace

from msgspec import json, structs

from cli.compose import naming
from cli.compose.cluster.history import Entry
from cli.compose.cluster.objects import (
    CLAIM,
    CRON_JOB,
    WORKLOADS,
    ObjectName,
    containers_of,
    name_of,
    references,
    replicas_of,
    services_of,
)
from cli.compose.cluster.revisions import Revision
from cli.compose.cluster.state import State
from cli.compose.convert.conversion import ConvertedProject, Workload
from cli.compose.convert.service.lost_variables import is_credential
from cli.compose.draft.kept_workloads import as_applied, last_applied
from cli.compose.notes import Note, Weight
from cli.compose.observe.dry_runs import is_part
from cli.compose.ownership import COPY, Document, role_of
from cli.compose.plan.changes import variables_of
from cli.shared.writers import is_stopped, replicas_before
from kybern.claims.users import has_ended
from kybern.formatting import several

_URL_WITH_PASSWORD = re.compile(r"://[^/@:]*:[^/@]+@")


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
    shared |= {name_of(each): last_applied(state, each) for each in owned if not role_of(each)}
    stamps = dict(current.stamps)
    for stored in (each for each in state.workloads if name_of(each) not in state.applied):
        name = name_of(stored)
        known = [(each, source) for source in (last, before) for each in source.workloads if has_pods_of(each, stored)]
        # If both deploys fit, one has only added fields, which the stored workload has.
        found = max(known, key=lambda pair: len(json.encode(pair[0].document)), default=None)
        if found is None or found[1] is not last:
            stamps.pop(name[1], None)
        workloads[name[1]] = found[0] if found else Workload(as_applied(stored, state.project), {})
        if found:
            shared |= {name_of(each): each for each in found[1].shared if name_of(each) in set(references(stored))}
    revision = revision_of(state, shared, list(workloads.values()))
    return replace(current, packed=revision.pack(), stamps=stamps) if workloads else current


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


def with_pods_of(
    target: Revision, present: Revision, state: State, names: Collection[str], *, keeps_secrets: bool
) -> tuple[ConvertedProject, frozenset[str]]:
    """Return the present project, with the target's pods for the named workloads, and the services that get those.

    All objects but those workloads, their scheduled tasks, their variables and their configs are marked as `kept`.
    With `keeps_secrets`, passwords stay as they are. One that was changed must not come back, or no longer works.
    """
    old, new = (each.as_project(state.project, state.namespace) for each in (target, present))
    earlier = {name_of(each.document)[1]: each for each in old.workloads if each.document["kind"] != "Job"}
    old_objects = {**state.owned, **{name_of(each): each for each in old.shared}}
    stored = {name_of(each)[1]: each for each in state.workloads}
    shared = {
        name_of(each): last_applied(state, state.owned[name_of(each)])
        for each in new.shared
        if name_of(each) in state.owned
    }
    kept, workloads, chosen, notes = set(shared), [], set[str](), list[Note]()
    for workload in new.workloads:
        name, services = name_of(workload.document)[1], services_of(workload.document)
        if name not in names or name not in earlier or services_of(earlier[name].document) != services:
            workloads += [workload] if name in stored else []
            continue
        document = _with_present_access(earlier[name].document, stored.get(name, workload.document), workload.document)
        secrets = _changed_secrets(document, workload.document, old_objects, state) if keeps_secrets else {}
        for service, entries in secrets.items():
            text = f"it keeps the present {several(list(entries))}, because a rollback changes no secret. `up -d` does"
            notes += [Note(service, "environment", text, Weight.DATA)] if entries else []
        for secret, data in _with_variables(document, secrets, old_objects, state).items():
            shared[secret] = {**shared.get(secret, old_objects[secret]), "data": data}
            kept.discard(secret)
        for each in old.shared:
            is_config = each["kind"] == "ConfigMap" or name_of(each)[1].endswith(naming.CONFIG_SUFFIX)
            is_variables = name_of(each)[1].endswith(naming.ENVIRONMENT_SUFFIX)
            is_due = is_config or name_of(each) not in shared or not (keeps_secrets or is_variables)
            if name_of(each) in set(references(document)) and is_due:
                shared[name_of(each)] = each
                kept.discard(name_of(each))
        # A scheduled task follows its service's image, unless it has been removed or suspended.
        jobs = (state.owned.get(name_of(each)) for each in earlier[name].cron_jobs)
        follows = [job is not None and (not is_stopped(job) or name_of(job)[1] in names) for job in jobs]
        tasks = [task for task, due in zip(earlier[name].tasks, follows, strict=True) if due]
        workloads.append(replace(earlier[name], document=dict(document), tasks=tasks))
        chosen |= services
    planned = {name_of(job) for each in workloads for job in each.cron_jobs}
    others = {name: as_applied(each, state.project) for name, each in state.owned.items() if name[0] == CRON_JOB}
    others = {name: each for name, each in others.items() if name not in planned}
    shared |= others
    converted = replace(
        new, shared=list(shared.values()), workloads=workloads, notes=notes, kept=frozenset({*kept, *others})
    )
    return converted, frozenset(chosen)


def _with_present_access(old: Document, stored: Document, present: Document) -> Document:
    """Return an earlier workload with the present number of pods, networks and ports of the node."""
    document = copy.deepcopy(dict(old))
    if replicas_of(old) is not None and replicas_of(stored) is not None:
        document["spec"]["replicas"] = replicas_of(stored) or replicas_before(stored) or replicas_of(present)
    template, now = document["spec"]["template"], present["spec"]["template"]
    template["metadata"]["labels"] = now["metadata"]["labels"]
    if template["spec"].get("hostNetwork") != now["spec"].get("hostNetwork"):
        # The sysctls in the security context depend on the network too.
        for key in ("hostNetwork", "dnsPolicy", "securityContext"):
            template["spec"].pop(key, None)
            template["spec"] |= {key: now["spec"][key]} if key in now["spec"] else {}
    ports_now = {each["name"]: each.get("ports", ()) for each in containers_of(present)}
    for container in containers_of(document):
        on_node = [port for port in ports_now[container["name"]] if "hostPort" in port]
        if on_node != [port for port in container.get("ports", ()) if "hostPort" in port]:
            container["ports"] = list(ports_now[container["name"]])
    return document


def _changed_secrets(
    old: Document, present: Document, old_objects: Mapping[ObjectName, Document], state: State
) -> dict[str, dict[str, Document]]:
    """Return by service and name the present `env` entries of the secret variables that an earlier workload lacks."""
    before = {each["name"]: variables_of(each, old_objects) for each in containers_of(old)}
    secrets = {}
    for container in containers_of(present):
        values = variables_of(container, state.owned)
        changed = (name for name, value in values.items() if value and value != before[container["name"]].get(name))
        names = {name for name in changed if is_credential(name) or _URL_WITH_PASSWORD.search(values[name])}
        secrets[container["name"]] = {each["name"]: each for each in container.get("env", ()) if each["name"] in names}
    return secrets


def _with_variables(
    old: Document,
    kept: Mapping[str, Mapping[str, Document]],
    old_objects: Mapping[ObjectName, Document],
    state: State,
) -> dict[ObjectName, dict[str, str]]:
    """Give an earlier workload the `kept` entries of `env`, in place. Return the data of its variables' Secrets."""
    secrets: dict[ObjectName, dict[str, str]] = {}
    for container in containers_of(old):
        entries, own = {each["name"]: each for each in container.get("env", ())}, kept.get(container["name"], {})
        if own:
            container["env"] = list((entries | dict(own)).values())
        for variable, entry in entries.items():
            source = entry.get("valueFrom", {}).get("secretKeyRef")
            if source and variable not in own and (name := ("Secret", source["name"])) in old_objects:
                # The present pods keep their keys, because they read them again if they restart.
                data = secrets.setdefault(name, dict(state.owned.get(name, {}).get("data", {})))
                data |= {key: text for key, text in old_objects[name].get("data", {}).items() if key == source["key"]}
    return secrets


def with_returned(present: Revision, converted: ConvertedProject, state: State) -> Revision:
    """Return the revision of a rollback: the present one, with the objects that `with_pods_of` has replaced."""
    shared = {name_of(each): each for each in (*present.shared, *converted.shared) if each["kind"] != CRON_JOB}
    workloads = {name_of(each.document)[1]: each for each in (*present.workloads, *converted.workloads)}
    return structs.replace(revision_of(state, shared, list(workloads.values())), record=present.record)
