"""What an apply must say about older nodes, and about services that an older version has applied. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from kybern.admin.compose import inspected
from kybern.admin.compose.applying.objects import CLAIM, containers_of
from kybern.admin.compose.applying.state import State
from kybern.admin.compose.converting import ConvertedProject, Workload
from kybern.admin.compose.mounted import locations_of
from kybern.admin.compose.notes import Note, Weight
from kybern.admin.compose.ownership import Document
from kybern.admin.compose.service import anonymous
from kybern.api.helpers.pods import like_docker
from kybern.formatting import several


def ignored_requests(converted: ConvertedProject, nodes: Sequence[str]) -> Iterator[Note]:
    """What it means that these nodes ignore the pods' requests. A restriction that would not hold blocks the apply."""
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


def data_in_containers(converted: ConvertedProject, state: State) -> Iterator[Note]:
    """The new claims at paths where a running service has had no mount, and so has written into its container."""
    running = {
        container["name"]: (workload, {mount["mountPath"] for mount in container.get("volumeMounts", ())})
        for workload in state.workloads
        if workload["spec"].get("replicas") and not inspected.recorded([workload])
        for container in containers_of(workload)
    }
    for workload in converted.workloads:
        for container in (each for each in containers_of(workload.document) if each["name"] in running):
            service = container["name"]
            present, mounted_before = running[service]
            for path, claim in _claims_left_out_before(workload, container, present):
                if path not in mounted_before and claim not in state.claims:
                    text = (
                        f"only the running container has the data in {path}. To keep it, fetch it with `kubectl cp`, "
                        f"and run `kybern volume import {claim} FOLDER -n {converted.namespace}`; "
                        "--force-conflicts starts without it"
                    )
                    yield Note(service, "volumes", text, Weight.BLOCKS)


def _claims_left_out_before(workload: Workload, container: Document, present: Document) -> Iterator[tuple[str, str]]:
    """Path and claim of the mounts that the apply of the `present` workload may have left out."""
    locations = locations_of(workload.document)[container["name"]]
    # Legacy (0.2.0): it left out each writable folder that existed on the user's computer.
    lacks_folders = like_docker.ANNOTATION not in present["spec"]["template"]["metadata"].get("annotations", {})
    for mount in container.get("volumeMounts", ()):
        path = mount["mountPath"]
        if mount["name"].startswith(anonymous.PREFIX):
            yield path, anonymous.claim_name(container["name"], path)
        elif lacks_folders and path in workload.binds and not mount.get("readOnly"):
            location = locations.get(path)
            if location is not None and location.claim:
                yield path, location.claim


def unmounted_claims(converted: ConvertedProject, state: State) -> Iterator[Note]:
    """For an apply that cannot inspect images: the claims of VOLUMEs that a service would start without.

    `kybern delete --compose` keeps these claims, and removes the workloads that record where they are mounted.
    """
    workloads = [workload.document for workload in converted.workloads]
    unknown = {each["name"] for w in workloads for each in containers_of(w)} - inspected.recorded(workloads).keys()
    unused = state.claims.keys() - {each["metadata"]["name"] for each in converted.shared if each["kind"] == CLAIM}
    for service in sorted(unknown):
        for claim in sorted(claim for claim in unused if anonymous.is_claim_of(service, claim)):
            text = f"it would start without its data in {claim}; add the image's VOLUME to `volumes:`, as a bare path"
            yield Note(service, "volumes", text, Weight.BLOCKS)
