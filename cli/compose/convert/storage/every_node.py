"""Converts the named volumes of a service with `mode: global` to a folder on each node. Pure.

Such a service has a pod on every node, but a claim can be mounted on only one of them. Under Docker, each node has its
own volume of that name.
"""

from __future__ import annotations

from collections.abc import Mapping

from cli.compose import naming
from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.convert.storage import claim_names
from cli.compose.convert.storage.model import Storage
from cli.compose.load.fields import Fields
from cli.compose.mounted import EVERY_NODE
from cli.compose.notes import Blocker, DataNote, Inherited
from kybern.backups.restore.per_node_volumes import FOLDER
from kybern.document import Document


def is_global(definition: Mapping[str, object]) -> bool:
    """Return whether a service has `mode: global`, and no constraint that names a single node."""
    deploy = Fields(definition, "").section("deploy")
    constraints = deploy.section("placement").texts("constraints")
    return deploy.text("mode") == "global" and not any("node.hostname==" in c.replace(" ", "") for c in constraints)


def mount(pod: PodBuilder, key: str, target: str, options: Document, storage: Storage) -> None:
    """Mount a folder of the pod's node in place of a named volume."""
    building = pod.building
    name = claim_names.docker_name(building.project, key)
    path = f"{FOLDER}/{building.namespace}/{naming.label(name)}"
    users = {
        service: definition
        for service, definition in building.project.services.items()
        if any(mount.get("source") == key for mount in (definition.get("volumes") or {}).values())
    }
    if others := sorted(service for service, definition in users.items() if not is_global(definition)):
        way_out = "Use two volumes, or make it one claim with `x-kybern: {class: NAME}`"
        pod.note("volumes", Blocker(f"each node has its own {key}, and {others[0]} would get another. {way_out}"))
    pod.mount(building.claims[key], {"hostPath": {"path": path, "type": "DirectoryOrCreate"}}, target, **options)
    pod.binds.append(target)
    pod.writes_to_host |= "readOnly" not in options
    storage.on_every_node[name] = pod.label
    pod.note("volumes", DataNote(f"{key} is {path} on each node, which is neither backed up nor ever deleted"))


def guard_folder(pod: PodBuilder, target: str) -> None:
    """Treat a path that has a node's own folder now as a bind mount, so that replacing it with a claim is refused.

    `plan/guards/claim_changes.py` compares the old and new location of each bind mount. Without that, the service would
    start on an empty claim, and its data would stay behind on the nodes.
    """
    if _mounts_node_folder(pod, target):
        pod.binds.append(target)


def is_own_folder(path: str) -> bool:
    """Return whether a path on a node is a folder that `mount` uses for a named volume."""
    return path.startswith(f"{FOLDER}/")


def _mounts_node_folder(pod: PodBuilder, target: str) -> bool:
    present = pod.building.settings.mounted.services.get(pod.label, {}).get(target)
    return present is not None and is_own_folder(present.path)


def on_one_node(pod: PodBuilder, what: str, claim: str, way_out: str = "") -> None:
    """Add a note that a claim ties a global service to one node.

    If the claim is new and the caller offers a `way_out`, which is advice for the user, the note blocks the deploy.
    """
    if not is_global(pod.definition):
        return
    text = f"it runs only where the volume {claim} can be mounted, not on every node"
    if claim in pod.building.settings.mounted.present:
        pod.note("volumes", Inherited(text))
    elif way_out:
        own = f"--mount '{what}={EVERY_NODE}:/PATH' gives it each node's own folder"
        pod.note("volumes", Blocker(f"with {what} in a volume, it would run on one node only. {own}; {way_out}"))
    else:
        pod.note("volumes", text)
