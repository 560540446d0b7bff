"""What to do about an Ingress or a claim whose class does not exist."""

from __future__ import annotations

import json
from collections.abc import Mapping

from kybern import reasons
from kybern.api import k3s
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.kinds.networking import INGRESS_CLASSES, INGRESSES
from kybern.api.kinds.storage import STORAGE_CLASSES
from kybern.api.types.ingresses import CLASS_ANNOTATION, OWN_CLASS, OWN_CONTROLLER, Ingress, IngressClass, is_ours
from kybern.api.wellknown import LOCAL_PROVISIONER
from kybern.findings import Finding, Next
from kybern.formatting import argument, command_line, kubectl, several
from master.explain.cluster_state import AnyObject, ClusterState


def missing_ingress_class(world: ClusterState, ingress: Ingress, classes: dict[str, IngressClass]) -> Finding | None:
    """That no class gives the Ingress to a controller. `classes` are all, by name."""
    if not world.may_find(INGRESS_CLASSES):
        return None
    if _waits_for_traefik(ingress, classes):
        cause = f"There is no IngressClass {k3s.INGRESS_CLASS}, which k3s has; the built-in proxy's is {OWN_CLASS}."
        return Finding(reasons.INGRESS_CLASS_MISSING, cause, _add_classes(world, ingress.namespace, ingress=True))
    name = ingress.spec.ingress_class_name
    # Other controllers serve what the annotation gives them, without any IngressClass.
    chosen = CLASS_ANNOTATION in ingress.metadata.annotations or is_ours(ingress, classes)
    if name in classes if name else chosen:
        return None
    # The masters make the built-in class for the first Ingress that names it.
    names = sorted(classes) if name == OWN_CLASS else [*sorted(classes.keys() - {OWN_CLASS}), OWN_CLASS]
    available = f"there is {several(names)}" if names else "there is none"
    cause = (
        f"There is no IngressClass {name}; {available}."
        if name
        else f"The Ingress names no IngressClass, and none is the default; {available}."
    )
    patch = f'{{"spec":{{"ingressClassName":"{names[0] if names else "NAME"}"}}}}'
    step = Next("Name a class that exists", kubectl(ingress.namespace, "patch", f"ingress/{ingress.name}", "-p", patch))
    return Finding(reasons.INGRESS_CLASS_MISSING, cause, step)


def missing_storage_class(world: ClusterState, claim: AnyObject, classes: Mapping[str, AnyObject]) -> Finding:
    """That a claim without a volume names none of these classes."""
    name, names = claim.wanted.get("storageClassName"), sorted(classes)
    available = f"there {'is' if len(names) == 1 else 'are'} {several(names)}" if names else "there is none"
    cause = f"There is no StorageClass {name}, which the claim {claim.name} asks for; {available}."
    line = kubectl(claim.namespace, "delete", "pvc", claim.name)
    step = Next("Recreate the claim with a class that exists: a claim's class cannot be changed", line)
    if name == k3s.STORAGE_CLASS:
        step = _add_classes(world, claim.namespace, storage=True)
    return Finding(reasons.STORAGE_CLASS_MISSING, cause, step)


def missing_k3s_provisioner(claim: AnyObject) -> Finding:
    """That a claim has waited in vain for the provisioner of a class that was copied from k3s."""
    name = argument(claim.wanted.get("storageClassName") or "")
    cause = f"The claim {claim.name} waits for the provisioner {k3s.PROVISIONER}, which Kybern does not come with."
    text = "If you have installed it, see why it does not run. Otherwise give the class to the built-in provisioner"
    # Only the provisioner changes. A class that lost `reclaimPolicy: Retain` would delete its claims' data.
    edit = command_line("sed", f"s#{k3s.PROVISIONER}#{LOCAL_PROVISIONER}#")
    steps = kubectl("", "get", f"storageclass/{name}", "-o", "json"), edit, kubectl("", "replace", "--force", "-f", "-")
    return Finding(reasons.NOT_PROVISIONED, cause, Next(text, " | ".join(steps)))


def _waits_for_traefik(ingress: Ingress, classes: Mapping[str, IngressClass]) -> bool:
    if k3s.INGRESS_CLASS in classes:
        return False
    if name := ingress.spec.ingress_class_name:
        return name == k3s.INGRESS_CLASS
    # A Traefik that somebody has installed serves what the annotation gives it, whatever its own class is called.
    others = any(one.spec.controller != OWN_CONTROLLER for one in classes.values())
    named = ingress.metadata.annotations.get(CLASS_ANNOTATION) == k3s.INGRESS_CLASS
    return named and not others and not ingress.status.load_balancer.ingress


def _add_classes(world: ClusterState, namespace: str, *, ingress: bool = False, storage: bool = False) -> Next:
    """One command for both of k3s' classes if the namespace waits for both, because a chart usually does."""
    if not ingress and world.may_find(INGRESS_CLASSES):
        classes = {one.name: one for one in world.find(INGRESS_CLASSES, IngressClass)}
        ingress = any(_waits_for_traefik(one, classes) for one in world.find(INGRESSES, Ingress, namespace))
    if not storage and world.missing(STORAGE_CLASSES, k3s.STORAGE_CLASS):
        specs = (claim.wanted for claim in world.find(PERSISTENT_VOLUME_CLAIMS, AnyObject, namespace))
        storage = any(s.get("storageClassName") == k3s.STORAGE_CLASS and not s.get("volumeName") for s in specs)
    documents = [*([k3s.ingress_class()] if ingress else ()), *([k3s.storage_class()] if storage else ())]
    parts = [
        *([f"{k3s.INGRESS_CLASS} for the built-in proxy"] if ingress else ()),
        *([f"{k3s.STORAGE_CLASS} for local volumes"] if storage else ()),
    ]
    text = f"Add the class {' and the class '.join(parts)}, instead of changing the manifests"
    manifests = " ".join(json.dumps(document, separators=(",", ":")) for document in documents)
    return Next(text, f"{command_line('echo', manifests)} | {kubectl('', 'create', '-f', '-')}")
