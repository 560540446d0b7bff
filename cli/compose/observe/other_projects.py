"""Checks the networks and volumes that a project shares with other projects, because they have one name in Docker.

A network spans the namespaces that have its label. A claim cannot be used from another namespace, which lets the checks
that protect its data see all of its users. So projects that share a volume must share a namespace.

`observation.py` calls `obstacles` and `networks_to_join` before each plan. Other projects' volumes are found through
their *records*: the ConfigMaps in which each project lists its claims with Docker's names for them.
"""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

import msgspec

from cli.compose import naming
from cli.compose.cluster.objects import CLAIM, RESOURCES, ProjectClient
from cli.compose.cluster.parents import command_for
from cli.compose.cluster.state import State, records_of
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service import anonymous, networks
from cli.compose.convert.storage import local_docker
from cli.compose.draft.options import Consent
from cli.compose.images.docker_builds import has_docker
from cli.compose.mounted import COPY_PREFIX, Parent
from cli.compose.notes import Note, Weight
from cli.compose.observe.claim_sources import Copy, docker_is_silent, new_claims
from cli.compose.ownership import RECORD, ROLE, Document
from kybern.api.errors import Reason, StatusError
from kybern.client.interface import PatchType
from kybern.client.objects import path
from kybern.formatting import argument, claim_argument, kubectl, several

_RECORDS = f"{ROLE}={RECORD}"


@dataclass(frozen=True)
class Holder:
    """The claim with which another project keeps a volume."""

    project: str
    namespace: str
    claim: str


async def obstacles(
    client: ProjectClient,
    converted: ConvertedProject,
    state: State,
    copies: Sequence[Copy],
    consent: Consent,
    *,
    with_data: bool,
) -> list[Note]:
    """Return notes about the volumes and networks that the project would not share as it does under Docker.

    Raises StatusError.
    """
    about_volumes, about_networks = await asyncio.gather(
        _about_volumes(client, converted, state, consent.copy_again),
        _about_networks(client, converted, blocks=not state.workloads),
    )
    uncopied = (
        await asyncio.to_thread(_data_of_nodes, converted, state) if with_data and converted.on_every_node else ()
    )
    missing = new_claims(converted, state.claims) - {copy.claim for copy in copies}
    if not any(note.weight is Weight.BLOCKS for note in about_volumes):
        about_volumes += [_awaited(c, converted) for c in sorted(missing) if (CLAIM, c) in converted.external]
    is_new_project = not (state.workloads or state.claims or (state.saved or state.record).parent)
    if is_new_project and missing:
        about_volumes += lookalikes(await _listed(client, "ConfigMap", labels=_RECORDS) or (), converted, missing)
    return [*about_volumes, *about_networks, *uncopied]


async def _listed(client: ProjectClient, kind: str, namespace: str = "", labels: str = "") -> list[Document] | None:
    """List the objects of a kind, in all namespaces unless one is given. Return None if the user may not."""
    try:
        return await ProjectClient(client.api, client.project, namespace).all(kind, labels)
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        return None


# --- volumes


async def _about_volumes(
    client: ProjectClient, converted: ConvertedProject, state: State, apart: Collection[str]
) -> list[Note]:
    names = {
        claim: name
        for claim, name in converted.names.items()
        if not name.startswith(anonymous.PREFIX) and (claim not in state.claims or claim in converted.shared_volumes)
    }
    # A copy is meant to have volumes of its own.
    if not names or (state.saved or state.record).original:
        return []
    records = await _listed(client, "ConfigMap", labels=_RECORDS)
    is_complete, notes = records is not None, []
    if records is None:
        # Compose calls a volume PROJECT_KEY, and the user may have rights in that project's namespace too.
        owners = {naming.label(name.rpartition("_")[0], 63) for name in names.values()} - {client.namespace}
        lists = await asyncio.gather(*(_listed(client, "ConfigMap", owner, _RECORDS) for owner in sorted(owners)))
        records = [document for documents in lists for document in documents or ()]
    for claim, name in names.items():
        for holder in holders(records, name, converted):
            if await ProjectClient(client.api, holder.project, holder.namespace).find((CLAIM, holder.claim)):
                notes.append(_split(name, claim, holder, allowed=claim in state.claims or claim in apart))
                break
        else:
            if not is_complete and claim in converted.shared_volumes - state.claims.keys():
                text = "a project in another namespace may have it too, and would not share it. -n puts both into one"
                notes.append(Note("", f"volumes.{name}", text, inherited=True))
    return notes


def holders(records: Iterable[Document], name: str, converted: ConvertedProject) -> Iterator[Holder]:
    """Yield the claims in which projects of other namespaces may keep Docker's volume of this name. Pure.

    Copies are left out, and so is the same project in another namespace, as for staging. They are meant to have data of
    their own.
    """
    for project, namespace, record in records_of(records):
        if project != converted.project and namespace != converted.namespace and not record.original:
            claims = [claim for claim, holder in record.volumes.items() if holder == name]
            # Stored (0.3.0): its records name no volumes, but a claim that it has filled is named after its volume.
            usual = naming.label(name.removeprefix(f"{project}_"))
            claims += [usual] if not record.volumes and usual in record.filled else []
            yield from (Holder(project, namespace, claim) for claim in claims if argument(claim) == claim)


def _split(name: str, claim: str, holder: Holder, *, allowed: bool) -> Note:
    """Return the note that another namespace has this volume. It blocks unless a separate copy is `allowed`."""
    text = f"the project {holder.project} has it in the namespace {holder.namespace}"
    if allowed:
        return Note("", f"volumes.{name}", f"{text}, and this project has a separate copy", inherited=True)
    way_out = (
        f"-n {holder.namespace} runs this project there, on the same files, if no service has the name of another; "
        f"--copy-again {claim} gives it a separate volume"
    )
    return Note("", f"volumes.{name}", f"{text}. {way_out}", Weight.BLOCKS)


def _awaited(claim: str, converted: ConvertedProject) -> Note:
    """Return the blocker that an external volume does not exist."""
    command = f"kybern volume import {claim_argument(converted.namespace, claim)} FOLDER"
    text = f"it is external and does not exist, so its services would wait. Remove `external`, or run `{command}`"
    return Note("", f"volumes.{converted.names.get(claim, claim)}", text, Weight.BLOCKS)


def _data_of_nodes(converted: ConvertedProject, state: State) -> list[Note]:
    """Return a blocker for each new global service whose volume has data in this computer's Docker. Blocks.

    Such a service gets an empty folder on each node, and the data is not copied.
    """
    running = {workload["metadata"]["name"] for workload in state.workloads}
    new = {name: service for name, service in converted.on_every_node.items() if service not in running}
    if not new or not state.mounted().is_unrecorded or not has_docker():
        return []
    try:
        present = local_docker.volume_names()
    except local_docker.DockerError as error:
        return [docker_is_silent(several(sorted(new)), error, state)]
    text = "is not copied to the nodes; --no-data starts without it"
    return [
        Note(new[name], "volumes", f"Docker's volume {name} {text}", Weight.BLOCKS) for name in new if name in present
    ]


# --- networks


def _missing_labels(converted: ConvertedProject, namespace: Document | None) -> list[str]:
    present = namespace["metadata"].get("labels", {}) if namespace is not None else {}
    return [label for label in converted.network_labels if label not in present]


async def _namespace(client: ProjectClient) -> tuple[Document | None, bool]:
    """Return the project's namespace, and whether this deploy may label it to join a shared network.

    Everybody who may edit the namespace would get access to that network too. So a namespace with RoleBindings joins
    only when an administrator labels it.
    """
    try:
        if (namespace := await client.find(("Namespace", client.namespace))) is None:
            return None, True
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        return None, False
    if await _listed(client, "RoleBinding", client.namespace) != []:
        return namespace, False
    try:
        where = path(RESOURCES["Namespace"], "", client.namespace)
        await client.api.ask("PATCH", where, {"dryRun": "All"}, msgspec.json.encode({}), PatchType.MERGE.value)
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        return namespace, False
    return namespace, True


async def _about_networks(client: ProjectClient, converted: ConvertedProject, *, blocks: bool) -> list[Note]:
    if not converted.network_labels:
        return []
    (namespace, may_join), namespaces = await asyncio.gather(_namespace(client), _listed(client, "Namespace"))
    # If the project has Ingresses, its external network is that of its old reverse proxy, which the Ingress proxy
    # replaces. So it does not need that network.
    blocks = blocks and not any(document["kind"] == "Ingress" for document in converted.shared)
    unjoined = [] if may_join else _missing_labels(converted, namespace)
    others = [each["metadata"] for each in namespaces or () if each["metadata"]["name"] != client.namespace]
    return list(network_notes(converted, unjoined, others, Weight.BLOCKS if blocks else Weight.DIFFERENCE))


def network_notes(
    converted: ConvertedProject,
    unjoined: Collection[str],
    namespaces: Sequence[Mapping[str, Document]],
    cut_off: Weight,
) -> Iterator[Note]:
    """Yield a note on whom each shared network reaches, given the other namespaces' metadata. Pure.

    `unjoined` has the labels that the namespace cannot get. `cut_off` is the weight of the note if an external network
    does not reach the other projects.
    """
    for label in converted.network_labels:
        name = label.removeprefix(naming.SHARED_NETWORK)
        field, weight = f"networks.{name}", cut_off if (networks.KIND, label) in converted.external else Weight.REMARK
        members = sorted(str(each["name"]) for each in namespaces if label in each.get("labels", {}))
        projects = {
            str(each["labels"][naming.PROJECT]) for each in namespaces if naming.PROJECT in each.get("labels", {})
        }
        # Compose calls a network PROJECT_KEY unless the file names it.
        owner, _, key = name.rpartition("_")
        if label in unjoined:
            command = kubectl("", "label", "namespace", converted.namespace, f"{label}=true")
            text = f"it ends at this namespace, until an administrator lets all of its users onto it: {command}"
            yield Note(
                "", field, text + (". Without `external`, it may end there" if weight is Weight.BLOCKS else ""), weight
            )
        elif members:
            yield Note("", field, f"it is shared with {several(members)}", Weight.REMARK)
        elif owner and owner.replace("_", "-") in projects - {converted.project}:
            entry = f"networks: {{{key}: {{name: {name}}}}}"
            yield Note(
                "", field, f"the project {owner} is not on it. Add `{entry}` to its file, and apply that", weight
            )


async def networks_to_join(client: ProjectClient, converted: ConvertedProject) -> list[str]:
    """Return the labels of networks that the namespace lacks, and that this deploy may give it. Raises StatusError."""
    if not converted.network_labels:
        return []
    namespace, may_join = await _namespace(client)
    return _missing_labels(converted, namespace) if may_join else []


def lookalikes(records: Iterable[Document], converted: ConvertedProject, empty: Iterable[str]) -> Iterator[Note]:
    """Yield a note if an existing project has this new one's services, and data in the claims that are `empty` here.

    The user may have renamed it, and would otherwise not notice that the new name starts without the data.
    """
    claims = {claim for claim in empty if not claim.startswith(COPY_PREFIX)}
    known = converted.services | converted.inactive | converted.left_out
    for project, namespace, record in sorted(records_of(records), key=lambda each: each[2].parent is None):
        is_alike = converted.services - converted.inactive - converted.left_out <= record.last_images.keys() <= known
        # A project that was renamed has only outdated data, and `--rename-from` refuses it.
        has_data = claims & record.claims - {*record.deleted} and not record.renamed_to
        if is_alike and has_data and namespace != converted.namespace and not record.original:
            old, own = shlex.quote(str(Parent(project, namespace))), command_for(converted.project, converted.namespace)
            text = (
                f"it starts without the data of {old}, which has the same services. If that is its old name: "
                f"`{own} down --volumes --all-data; {own} up -d --rename-from {old}`. --copy-from makes a staging copy"
            )
            yield Note("", "volumes", text, Weight.DATA, inherited=True)
            return
