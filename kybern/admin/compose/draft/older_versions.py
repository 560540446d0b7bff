"""Notes about what a project lacks on nodes with an older Kybern, and which older versions may still deploy it. Pure.

Pods and Ingresses ask for parts of Docker's behaviour through annotations, which an older node ignores. For each such
group of annotations, `observe/observation.py` passes the nodes that lack it to a function like `ignored_extras`.

The *rules* are the version number of the conversion. `plan/up.py` stores the result of `rules_needed` with the project,
and a client with older rules then refuses to deploy it, because it would convert the services back.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from kybern.admin.compose import inspected
from kybern.admin.compose.cluster.objects import CLAIM, containers_of, references
from kybern.admin.compose.cluster.state import State
from kybern.admin.compose.convert.conversion import ConvertedProject
from kybern.admin.compose.convert.https.ingresses import has_stated_guard
from kybern.admin.compose.convert.service import anonymous
from kybern.admin.compose.convert.storage.copies import without_attributes
from kybern.admin.compose.mounted import COPY_PREFIX, RULES, Record
from kybern.admin.compose.notes import Note, Weight
from kybern.admin.compose.ownership import Document
from kybern.api.records.compose import docker_extras, docker_network, finished_pods, like_docker
from kybern.api.records.ingress import ingress_annotations
from kybern.formatting import several

# Legacy (0.5.0): the number of its conversion rules. It may go on deploying a project without variables, because it
# keeps the pods of unchanged services.
RULES_OF_0_5 = 2
# Legacy (0.4.0): its nodes ignore these annotations. Each is listed with its key in `x-kybern.https`.
_NEWER_SITE_KEYS = {
    ingress_annotations.MAINTENANCE: "maintenance",
    ingress_annotations.ERROR_PAGE: "error_page",
    ingress_annotations.PASSWORD_EXCEPT: "password_except",
    ingress_annotations.RESPONSE_HEADERS: "headers",
    ingress_annotations.COMPRESS: "compress",
}


def ignored_requests(converted: ConvertedProject, nodes: Sequence[str]) -> Iterator[Note]:
    """Yield notes about nodes that ignore the pods' `like_docker` annotation.

    A note blocks the deploy if a service needs that annotation for its devices, tmpfs restrictions, group or start
    order.
    """
    if not nodes:
        return
    text = (
        f"an older Kybern, or CRI-O, runs on {several(nodes)}. Services there lack their image's HEALTHCHECK, "
        "its files in new volumes, user names, ulimits and tmpfs options. No VOLUME of a new image gets a claim. "
        "Upgrade the nodes, and apply again"
    )
    yield Note("", "nodes", text)
    for document in (workload.document for workload in converted.workloads):
        request = like_docker.of_annotations(document["spec"]["template"]["metadata"].get("annotations", {}))
        needs = {
            "devices": bool(request.devices),
            "tmpfs": any(tmpfs.executable is False or not tmpfs.mode & 0o004 for tmpfs in request.tmpfs.values()),
            "user": any(container.group for container in request.containers.values()),
            "network_mode": any(container.after for container in request.containers.values()),
        }
        for key in (key for key, is_needed in needs.items() if is_needed):
            yield Note(document["metadata"]["name"], key, f"{several(nodes)} would not carry it out", Weight.BLOCKS)


def extras_of(workload: Document) -> docker_extras.Extras:
    """Return the optional requests of a workload's pods, such as file modes. The pods also run without them."""
    return docker_extras.of_annotations(workload["spec"]["template"]["metadata"].get("annotations", {}))


def rules_needed(converted: ConvertedProject, record: Record, *, converts_anew: bool) -> int:
    """Return the oldest conversion rules that a client must know in order to deploy this project.

    Legacy (0.4.0): it may go on deploying a project for which it generates the same pods.
    """
    # Legacy (0.6.0): it would write the values of a changed service's variables into its pods again.
    containers = (each for workload in converted.workloads for each in containers_of(workload.document))
    if converts_anew and any("valueFrom" in entry for each in containers for entry in each.get("env", ())):
        return RULES
    # Such a client knows no restrictions of sites, so its rollback, or its deploy of an older checkout, would silently
    # open one.
    if any(map(has_stated_guard, converted.shared)):
        return RULES_OF_0_5
    if not converts_anew:
        return 0
    workloads = [workload.document for workload in converted.workloads]
    copies = (name for kind, name in references(workloads) if kind == CLAIM and name.startswith(COPY_PREFIX))
    has_extras = any(extras_of(each) != docker_extras.Extras() for each in workloads)
    has_attributes = any(name != without_attributes(name) for name in copies)
    return RULES_OF_0_5 if has_extras or record.hostnames or has_attributes else 1


def ignored_extras(converted: ConvertedProject, nodes: Sequence[str]) -> Iterator[Note]:
    """Yield notes about the file modes and `init` that services lack. Legacy (0.4.0): its nodes ignore both."""
    where = f"on {several(nodes)}, with an older Kybern or CRI-O,"
    for document in (workload.document for workload in converted.workloads if nodes):
        name, extras = document["metadata"]["name"], extras_of(document)
        if extras.files:
            yield Note(name, "volumes", f"{where} its mounted files lack their modes and owners", inherited=True)
        if extras.init:
            yield Note(name, "init", f"{where} the pod's sandbox is process 1", inherited=True)


def ignored_annotations(converted: ConvertedProject, nodes: Sequence[str]) -> Iterator[Note]:
    """Yield notes about `restart` and `dns`. Legacy (0.5.0): its nodes ignore the annotations for both."""
    where = f"on {several(nodes)}, with an older Kybern,"
    for document in (workload.document for workload in converted.workloads if nodes):
        name = document["metadata"]["name"]
        annotations = document["spec"]["template"]["metadata"].get("annotations", {})
        if finished_pods.RESTART in annotations:
            yield Note(name, "restart", f"{where} it is restarted even after exit code 0", inherited=True)
        if docker_network.DNS_SERVERS in annotations:
            yield Note(name, "dns", f"{where} these servers are asked only if the cluster's fail", inherited=True)


def ignored_site_keys(converted: ConvertedProject, nodes: Sequence[str]) -> Iterator[Note]:
    """Yield a note about the keys of `x-kybern.https` that sites lack. Legacy (0.4.0): its nodes ignore them."""
    ingresses = (document for document in converted.shared if document["kind"] == "Ingress")
    used = {name for ingress in ingresses for name in ingress["metadata"].get("annotations", {})}
    if nodes and (keys := [key for name, key in _NEWER_SITE_KEYS.items() if name in used]):
        text = f"an older Kybern runs on {several(nodes)}, and serves the sites without {', '.join(keys)}. Upgrade it"
        yield Note("", "x-kybern.https", text)


def unmounted_claims(converted: ConvertedProject, state: State) -> Iterator[Note]:
    """Yield a blocking note for each claim of an image's VOLUME that its service would start without.

    That happens after `kybern compose down` if images cannot be inspected: the claim is kept, but the workload that
    recorded its mount path is deleted.
    """
    workloads = [workload.document for workload in converted.workloads]
    unknown = {each["name"] for w in workloads for each in containers_of(w)} - inspected.recorded(workloads).keys()
    unused = state.claims.keys() - {each["metadata"]["name"] for each in converted.shared if each["kind"] == CLAIM}
    for service in sorted(unknown):
        for claim in sorted(claim for claim in unused if anonymous.is_claim_of(service, claim)):
            text = f"it would start without its data in {claim}; add the image's VOLUME to `volumes:`, as a bare path"
            yield Note(service, "volumes", text, Weight.BLOCKS)
