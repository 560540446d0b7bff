"""Puts an earlier deploy's pods into the project as it is now, for a rollback. Pure.

All that says who may reach a service stays as it is, so a rollback opens nothing.
"""

from __future__ import annotations

import copy
import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace

from msgspec import structs

from cli.compose import naming
from cli.compose.cluster.objects import (
    CRON_JOB,
    ObjectName,
    containers_of,
    name_of,
    references,
    replicas_of,
    selected_by,
    services_of,
)
from cli.compose.cluster.revisions import Revision
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.https.ingresses import routes_in
from cli.compose.convert.service.lost_variables import is_credential
from cli.compose.draft.kept_workloads import as_applied, last_applied
from cli.compose.notes import Note, Weight
from cli.compose.ownership import Document
from cli.compose.plan.changes import variables_of
from cli.compose.plan.what_ran import revision_of
from cli.shared.writers import is_stopped, replicas_before
from kybern.api.records.compose import isolation
from kybern.claims.folders import folders_in, mounts_of
from kybern.formatting import several

_URL_WITH_PASSWORD = re.compile(r"://[^/@:]*:[^/@]+@")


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
        if any(each["metadata"].get("namespace") != state.namespace for each in target.documents):
            _spare_original(document, stored.get(name, workload.document))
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
        if _runs_alike(document, shared, workload.document, state):
            document["spec"]["template"] = copy.deepcopy(workload.document["spec"]["template"])
        # A scheduled task follows its service's image, unless it has been removed or suspended.
        jobs = (state.owned.get(name_of(each)) for each in earlier[name].cron_jobs)
        follows = [job is not None and (not is_stopped(job) or name_of(job)[1] in names) for job in jobs]
        tasks = [task for task, due in zip(earlier[name].tasks, follows, strict=True) if due]
        workloads.append(replace(earlier[name], document=dict(document), tasks=tasks))
        chosen |= services
        retargeted = {name_of(each): dict(each) for each in _retargeted(document, old.shared, shared)}
        shared |= retargeted
        kept -= retargeted.keys()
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
    template["metadata"]["labels"] = now["metadata"].get("labels", {})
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
    # A port that was only published or closed since is no reason to replace the pods.
    return (
        {**document, "spec": {**document["spec"], "template": copy.deepcopy(now)}}
        if _without_ports(template) == _without_ports(now)
        else document
    )


def _runs_alike(old: Document, shared: Mapping[ObjectName, Document], present: Document, state: State) -> bool:
    """Return whether two workloads' pods differ at most in the digest of their variables and files.

    That is so if a deploy has changed nothing but secrets, which a rollback keeps. The earlier digest would then
    replace the pods by equal ones.
    """

    def without_digest(workload: Document) -> Document:
        template = workload["spec"]["template"]
        annotations = {**template["metadata"].get("annotations", {}), naming.CONTENTS: ""}
        return {**template, "metadata": {**template["metadata"], "annotations": annotations}}

    return without_digest(old) == without_digest(present) and all(
        shared[name].get(field) == state.owned.get(name, {}).get(field)
        for name in shared.keys() & set(references(old))
        for field in ("data", "binaryData")
    )


def _spare_original(old: Document, present: Document) -> None:
    """Let a workload from another namespace's deploy only read the folders that the present one does not write to."""
    written = {each.place for each in folders_in([present]) if each.writes}
    spared = {each.volume for each in folders_in([old]) if each.writes and each.place not in written}
    for mount in (each for each in mounts_of(old["spec"]["template"]["spec"]) if each["name"] in spared):
        mount["readOnly"] = True


def _without_ports(template: Document) -> Document:
    containers = [{**each, "ports": None} for each in template["spec"]["containers"]]
    return {**template, "spec": {**template["spec"], "containers": containers}}


def _retargeted(
    workload: Document, old: Collection[Document], shared: Mapping[ObjectName, Document]
) -> Iterator[Document]:
    """Yield the sites and published ports whose port the earlier workload lacks, leading to the port that it had."""
    name = name_of(workload)[1]
    listening = {port["containerPort"] for each in containers_of(workload) for port in each.get("ports", ())}
    of_sites = {route.place: route.port for route in routes_in(old) if route.service == name}
    for route in routes_in(shared.values()):
        if (
            route.service == name
            and route.port not in listening
            and of_sites.get(route.place, route.port) != route.port
        ):
            ingress = copy.deepcopy(dict(shared["Ingress", route.name]))
            for path in ingress["spec"]["rules"][0]["http"]["paths"]:
                path["backend"]["service"]["port"] = {"number": of_sites[route.place]}
            yield ingress
    before = {name_of(each): each["spec"].get("ports", ()) for each in old if selected_by(each) == name}
    services = [copy.deepcopy(dict(shared[each])) for each in before if each in shared]
    for service in services:
        targets = {port["port"]: port["targetPort"] for port in before[name_of(service)] if "targetPort" in port}
        for port in service["spec"].get("ports", ()):
            if port["port"] in targets and port.get("targetPort") not in listening:
                port["targetPort"] = targets[port["port"]]
    if changed := [each for each in services if each != shared[name_of(each)]]:
        yield from changed
        objects = {**shared, **{name_of(each): each for each in changed}}
        yield from isolation.published_policies([*objects.values(), workload])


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
