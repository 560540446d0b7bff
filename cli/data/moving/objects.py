"""Adapts a namespace's objects to another cluster, and lists what that cluster must supply. Pure.

Objects are selected, ordered and cleaned as for a restore (`kybern.backups.restore.namespace_objects`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence

from cli.data.moving import restrictions
from kybern.api import resources, wellknown
from kybern.api.kinds.core.volumes import VOLUME_HOLD
from kybern.api.records.backups import recovery, volume_transfers
from kybern.api.records.backups.volume_backups import SCHEDULE
from kybern.api.records.compose import like_docker, node_ports
from kybern.api.records.import_marks import IMPORTED_FROM
from kybern.api.resources import Resource
from kybern.backups.cluster_state import Stored
from kybern.backups.restore import helm_releases, namespace_objects
from kybern.backups.restore.new_cluster import annotate
from kybern.claims.folders import folders_in
from kybern.claims.users import claims_of, template_claims
from kybern.document import Document
from kybern.formatting import several

CLAIMS = "persistentvolumeclaims"
# The name prefix of the temporary pods that copy a claim's files with tar.
POD_PREFIX = "kybern-moving-"
_BUILT_IN = {(resource.group, resource.plural) for resource in resources.BUILT_IN}
_DROPPED = (recovery.RESTORED_FROM, IMPORTED_FROM, "deployment.kubernetes.io/revision")
_BACKUP_SETTINGS = "backup.kybern.io/"
_MAX_NAMED = 8


def stored(resource: Resource, document: Document) -> Stored:
    """Wrap an object of any cluster as a `Stored`, with the key that it would have in a backup."""
    is_built_in = (resource.group, resource.plural) in _BUILT_IN or "." not in resource.group
    name = document["metadata"]["name"]
    within = [document["metadata"]["namespace"]] if resource.namespaced else []
    parts = ["", "registry", *([] if is_built_in else [resource.group]), resource.plural, *within, name]
    version = f"{resource.group}/{resource.version}".removeprefix("/")
    return Stored("/".join(parts).encode(), {"apiVersion": version, "kind": resource.kind} | document)


def chosen(objects: Sequence[Stored], namespace: str) -> list[Stored]:
    """Return the objects to export, in the order of creation.

    Objects that a controller owns are left out, except for claims and Secrets, whose data it cannot create again.
    """

    def is_exported(one: Stored) -> bool:
        if (one.plural, one.name) == ("serviceaccounts", "default"):
            return any(field in one.document for field in namespace_objects.ACCOUNT_FIELDS)
        if one.plural == "pods" and one.name.startswith(POD_PREFIX):
            return False
        return not one.controller or one.plural in (CLAIMS, "secrets")

    return list(filter(is_exported, namespace_objects.select_objects(objects, namespace)))


def portable(one: Stored, namespace: str) -> Document:
    """Return an object's manifest for `namespace`, without the fields that tie it to its cluster.

    Raises ReleaseError.
    """
    document = namespace_objects.rewrite(one, namespace, "")
    annotate(document, dict.fromkeys(_DROPPED))
    if one.plural == "namespaces":
        return {key: value for key, value in document.items() if key != "spec"}
    document["metadata"]["namespace"] = namespace
    if one.plural == CLAIMS:
        kept = volume_transfers.kept_annotations(document["metadata"].pop("annotations", {}))
        annotate(document, {key: value for key, value in kept.items() if not key.startswith(_BACKUP_SETTINGS)})
        for field in ("volumeName", "dataSource", "dataSourceRef", "selector"):
            document["spec"].pop(field, None)
    elif one.plural == "services":
        _, document, _ = namespace_objects.service_variants(document, renamed=False)
        # The target decides anew, because its load balancers may need node ports.
        if node_ports.is_left_to_cluster(one.document) and "managedFields" in one.metadata:
            document["spec"].pop(node_ports.ALLOCATE, None)
    elif one.plural == "statefulsets":
        for template in document["spec"].get("volumeClaimTemplates") or ():
            template.pop("status", None)
    return document


def has_data(claim: Stored) -> bool:
    """Return whether a claim is bound to a volume, or waits for its data to be restored."""
    return bool(claim.spec.get("volumeName")) or not claim.annotations.keys().isdisjoint(
        (recovery.AWAITED, VOLUME_HOLD)
    )


def groups(objects: Iterable[Stored], claims: Collection[str]) -> list[tuple[list[str], Document]]:
    """Group the claims that must be on one node because pods mount them together.

    Each group comes with the spec of a pod that mounts it, which is empty if no pod does.
    """
    result: list[tuple[set[str], Document]] = [({claim}, {}) for claim in claims]
    for one in objects:
        spec = namespace_objects.pod_spec(one)
        by_ordinal: dict[int, set[str]] = {}
        for claim, ordinal in template_claims(one.name, one.spec if spec else {}, claims).items():
            by_ordinal.setdefault(ordinal, set()).add(claim)
        for own in by_ordinal.values() or [set[str]()]:
            names = own.union(claims_of(spec))
            if joined := [group for group, _ in result if group & names]:
                result = [*(each for each in result if not each[0] & names), (set[str]().union(*joined), spec)]
    return sorted(((sorted(group), spec) for group, spec in result), key=lambda each: each[0])


def map_classes(one: Stored, storage: Callable[[str], str], ingress: Callable[[str], str]) -> None:
    """Replace the storage and Ingress classes that an object names, in place."""
    volumes = namespace_objects.pod_spec(one).get("volumes") or ()
    claims = [volume["ephemeral"]["volumeClaimTemplate"] for volume in volumes if "ephemeral" in volume]
    claims += (one.spec.get("volumeClaimTemplates") or ()) if one.plural == "statefulsets" else ()
    places = [(c["spec"], "storageClassName", storage) for c in ([one.document] if one.plural == CLAIMS else claims)]
    if one.plural == "ingresses":
        annotations = one.metadata.get("annotations") or {}
        places += [(one.spec, "ingressClassName", ingress), (annotations, wellknown.ANNOTATION_INGRESS_CLASS, ingress)]
    for holder, field, mapped in places:
        if holder.get(field) is not None:
            holder[field] = mapped(holder[field])


def needs(own: Sequence[Stored]) -> Iterator[str]:
    """Yield the report's lines on what the target cluster must supply for these objects, such as classes and DNS."""
    storage, ingress = set[str](), set[str]()

    def noted(names: set[str]) -> Callable[[str], str]:
        def note(name: str) -> str:
            names.add(name)
            return name

        return note

    for one in own:
        map_classes(one, noted(storage), noted(ingress))
    specs = [(str(one), spec) for one in own if (spec := namespace_objects.pod_spec(one))]
    ingresses = [one for one in own if one.plural == "ingresses"]
    secrets = {one.name for one in own if one.plural == "secrets"}
    bound = (one.document["roleRef"] for one in own if one.plural == "rolebindings")
    topics: dict[str, Iterable[str]] = {
        "storage classes, or others in their place": storage - {""},
        "Ingress classes, or others in their place": ingress,
        "an Ingress controller, and DNS records that point to it": (
            rule.get("host", "*") for one in ingresses for rule in one.spec.get("rules") or ()
        ),
        "a controller that restricts access as the annotations say, for": map(str, filter(restrictions.of, own)),
        "certificates and their renewal": (
            host + ("" if tls.get("secretName") in secrets else " (none is exported)")
            for one in ingresses
            for tls in one.spec.get("tls") or ()
            for host in tls.get("hosts") or ()
        ),
        "backups, whose schedules are not exported, for": (str(one) for one in own if SCHEDULE in one.annotations),
        "load balancers": (
            one.name for one in own if one.plural == "services" and one.spec.get("type") == "LoadBalancer"
        ),
        "the definitions and controllers of these kinds": (
            f"{one.document['kind']}.{one.plural}" for one in own if "." in one.plural
        ),
        "priority classes": filter(None, (spec.get("priorityClassName") for _, spec in specs)),
        "ClusterRoles": {role["name"] for role in bound if role["kind"] == "ClusterRole"} - {"admin", "edit", "view"},
        "nodes that fit the selectors of": (
            name for name, spec in specs if spec.get("nodeSelector") or "nodeAffinity" in (spec.get("affinity") or {})
        ),
        "the files of hostPath, nfs and csi volumes, which are not exported, for": (
            str(one) for one in own if namespace_objects.pod_spec(one) and any(folders_in([one.document]))
        ),
        "Kybern's imitation of Docker, such as users by name and volumes filled from the image, for": (
            str(one) for one in own if like_docker.ANNOTATION in _template_annotations(one)
        ),
    }
    for topic, names in topics.items():
        if listed := sorted(set(names)):
            yield f"The target must supply {topic}: {several(listed, _MAX_NAMED)}"


def _template_annotations(one: Stored) -> Collection[str]:
    template = one.spec.get("template") if "." not in one.plural else None
    return ((template or {}).get("metadata") or {}).get("annotations") or ()


def left_out(objects: Sequence[Stored], namespace: str) -> Iterator[str]:
    """Yield the report's lines on the objects that are not exported, each with the reason."""
    reasons = namespace_objects.left_out(objects, namespace)
    exported = {id(one) for one in chosen(objects, namespace)}
    reasons["their controllers make them again"] = [
        one
        for one in namespace_objects.select_objects(objects, namespace)
        if id(one) not in exported and one.controller and one.plural not in namespace_objects.HISTORY
    ]
    for reason, skipped in reasons.items():
        if skipped:
            yield f"Left out, because {reason}: {several([str(one) for one in skipped], _MAX_NAMED)}"


def has_helm_release(objects: Iterable[Stored]) -> bool:
    """Return whether Helm has installed any of the objects."""
    return any(one.plural == "secrets" and one.document.get("type") == helm_releases.SECRET_TYPE for one in objects)
