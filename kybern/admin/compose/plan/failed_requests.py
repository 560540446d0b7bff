"""Foresees the updates that fail requests to a site, so that the command says so before it changes anything. Pure.

The Ingress proxy holds the requests of the service that has the host. It cannot hold those that this service passes on
to another, nor send them to two ports at once.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from kybern.admin.compose.cluster.objects import name_of
from kybern.admin.compose.cluster.state import State
from kybern.admin.compose.convert.conversion import ConvertedProject
from kybern.admin.compose.convert.https.ingresses import backend_of, place_of, ports_of
from kybern.admin.compose.draft import keeping
from kybern.admin.compose.ownership import Document
from kybern.admin.writers import is_stopped
from kybern.api.helpers.ingress_annotations import in_maintenance


def foresee(converted: ConvertedProject, state: State, changed: Collection[str]) -> Iterator[str]:
    """Yield a sentence with the cure for each such update among the `changed` workloads."""
    running = {name_of(each)[1]: each for each in state.workloads if not is_stopped(each)}
    routes = [each for each in converted.shared if each["kind"] == "Ingress" and name_of(each) in state.owned]
    hosts = {
        backend_of(route): place_of(route).host
        for route in routes
        if backend_of(route) in running and not in_maintenance(route["metadata"].get("annotations", {}))
    }
    for service in (service for service in hosts if service in changed):
        old, new = ports_of((state.owned[name_of(each)] for each in routes), service), ports_of(routes, service)
        if old and old.isdisjoint(new):
            yield (
                f"requests to {hosts[service]} fail until {service} is ready on its new port. To avoid that, first "
                "apply a release that listens on both ports"
            )
    # Dependents come after their dependencies, so one pass from the end finds all that a site needs.
    needed_by = dict(hosts)
    for workload in reversed(converted.workloads):
        if (name := name_of(workload.document)[1]) not in needed_by:
            continue
        needed_by = dict.fromkeys(workload.after, needed_by[name]) | needed_by
        if (
            name in changed
            and name in running
            and name not in hosts
            and _stops_first(workload.document, running[name], state)
        ):
            yield (
                f"{name} stops before its successor starts, so requests to {needed_by[name]} that need it fail "
                "meanwhile. If two containers can share its files, as with uploads but no database, add "
                "`deploy: {update_config: {order: start-first}}`. Otherwise set the site's `maintenance` first"
            )


def _stops_first(new: Document, present: Document, state: State) -> bool:
    """Whether an update leaves a service without any pod for a while."""
    if new["spec"]["template"] == keeping.last_applied(state, present)["spec"]["template"]:
        return False
    is_single = new["kind"] == "StatefulSet" and new["spec"]["replicas"] == 1
    return bool(is_single or new["spec"].get("strategy", {}).get("type") == "Recreate")
