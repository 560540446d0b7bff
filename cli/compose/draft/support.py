"""Notes about what a project lacks on nodes with CRI-O, and which clients may deploy it. Pure.

Pods ask for parts of Docker's behaviour through annotations, which a node carries out only if it declares the feature.

The *rules* are the version number of the conversion. `plan/up.py` stores the result of `rules_needed` with the project,
and a client with older rules then refuses to deploy it, because it would convert the services back.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from cli.compose import inspected
from cli.compose.cluster.objects import CLAIM, containers_of
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service import anonymous
from cli.compose.mounted import RULES
from cli.compose.notes import Note, Weight
from cli.compose.ownership import Document
from kybern.api.records.compose import docker_extras, like_docker
from kybern.formatting import several

# Legacy (0.6.0): the number of its rules.
_PREVIOUS_RULES = 3


def ignored_requests(converted: ConvertedProject, nodes: Sequence[str]) -> Iterator[Note]:
    """Yield notes about nodes that ignore the pods' `like_docker` annotation.

    A note blocks the deploy if a service needs that annotation for its devices, tmpfs restrictions, group or start
    order.
    """
    if not nodes:
        return
    text = (
        f"CRI-O runs on {several(nodes)}. Services there lack their image's HEALTHCHECK, its files in new volumes, "
        "user names, ulimits and tmpfs options. No VOLUME of a new image gets a claim"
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


def rules_needed(converted: ConvertedProject, *, converts_anew: bool) -> int:
    """Return the oldest conversion rules that a client must know in order to deploy this project."""
    # Legacy (0.6.0): it would write the values of a changed service's variables into its pods again.
    containers = (each for workload in converted.workloads for each in containers_of(workload.document))
    has_variables = any("valueFrom" in entry for each in containers for entry in each.get("env", ()))
    return RULES if converts_anew and has_variables else _PREVIOUS_RULES


def ignored_extras(converted: ConvertedProject, nodes: Sequence[str]) -> Iterator[Note]:
    """Yield notes about the file modes, `init` and hooks that services lack."""
    where = f"on {several(nodes)}, with CRI-O,"
    for document in (workload.document for workload in converted.workloads if nodes):
        name, extras = document["metadata"]["name"], extras_of(document)
        if extras.files:
            yield Note(name, "volumes", f"{where} its mounted files lack their modes and owners", inherited=True)
        if extras.domainname or any(each.cpuset for each in extras.containers.values()):
            yield Note(name, "cpuset", f"{where} neither this nor `domainname` has an effect", inherited=True)
        if extras.init:
            yield Note(name, "init", f"{where} the pod's sandbox is process 1", inherited=True)
        for key in (key for key, hooks in (("post_start", extras.post_start), ("pre_stop", extras.pre_stop)) if hooks):
            yield Note(name, key, f"{where} only a single hook with nothing but `command` can run", Weight.BLOCKS)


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
