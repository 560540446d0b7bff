"""Selects, orders and rewrites the objects with which one namespace is restored into a running cluster. Pure.

`kybern backup restore --namespace` uses these functions, and so do the export and import of a namespace.
`select_objects` picks the saved objects, `rewrite` turns each into a manifest, and `relations` gives the patch that
follows. `hold_claim` adds a claim's hold: the annotation that keeps pods from starting until its data is back.

Objects are created without their owner references, which name UIDs that no longer exist, and get new ones afterwards.
Dependents are created before their owners, so that an operator finds its Secrets and claims instead of making new ones.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence

from kybern.api import metadata, wellknown
from kybern.api.helpers import default_classes
from kybern.api.helpers.pods import pod_security
from kybern.api.kinds.core.volumes import PROVISIONED_BY, VOLUME_HOLD
from kybern.api.records import replication
from kybern.api.records.backups import namespace_uids, recovery, volume_transfers
from kybern.api.records.backups.recovery import Awaited
from kybern.api.records.compose import isolation
from kybern.api.records.compose.docker_network import REACHES, SHARED_NETWORK, field_manager
from kybern.api.records.record_json import encode
from kybern.api.records.users import accounts
from kybern.api.types.ingresses import RESERVED_HOSTS
from kybern.backups.cluster_state import Stored
from kybern.backups.restore import helm_releases, namespace_references
from kybern.backups.restore.new_cluster import MIRROR_POD, annotate, is_local
from kybern.document import Document

# The objects that pods depend on come first. LimitRanges and quotas come before everything that creates pods, but after
# the other objects, which may predate the limits and exceed them.
_CREATION_ORDER = (
    "serviceaccounts", "secrets", "configmaps", "roles", "rolebindings", "networkpolicies", "persistentvolumeclaims",
    "limitranges", "services", "endpoints", "endpointslices", "resourcequotas", "controllerrevisions", "replicasets",
)  # fmt: skip
# These resources are not restored, because the cluster recreates them or they are short-lived.
_TRANSIENT = ("events", "leases", "csistoragecapacities", "podcertificaterequests")
# The resources that hold a rollout history. An owner that exists already would adopt restored ones, and might then run
# an old template.
HISTORY = ("controllerrevisions", "replicasets")
# The fields that a user may have set on the `default` ServiceAccount.
ACCOUNT_FIELDS = ("imagePullSecrets", "automountServiceAccountToken")
_KEPT_METADATA = ("name", "labels", "annotations")
_JOB_LABELS = ("controller-uid", "batch.kubernetes.io/controller-uid")
_SLICE_MANAGERS = ("endpointslice-controller.k8s.io", "endpointslicemirroring-controller.k8s.io")
# An annotation on a Namespace whose RoleBindings are still to be restored. It holds the short id of the backup.
RESTORING = "kybern.io/restoring"
_HELM_NAMESPACE = "meta.helm.sh/release-namespace"
_LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"


def select_objects(objects: Sequence[Stored], namespace: str) -> list[Stored]:
    """Select the objects of a namespace to restore, sorted in the order in which they must be created."""
    own = [stored for stored in objects if stored.namespace == namespace]
    selecting = {stored.name for stored in own if stored.plural == "services" and stored.spec.get("selector")}
    by_uid = {stored.metadata.get("uid"): stored for stored in own}

    def rank(stored: Stored) -> tuple[int, int, bool]:
        """Return an object's sort key in the order of creation: by resource, and dependents before their owners."""
        place = _CREATION_ORDER.index(stored.plural) if stored.plural in _CREATION_ORDER else len(_CREATION_ORDER)
        depth, above = 0, stored
        while depth < len(_CREATION_ORDER) and (owner := by_uid.get(above.controller.get("uid"))) is not None:
            depth, above = depth + 1, owner
        # Of objects with equally many owners above them, custom resources come last. Their operator may be one of the
        # namespace's workloads.
        return place, -depth, "." in stored.plural

    restored = [stored for stored in own if _is_restored(stored, selecting)]
    return sorted((*restored, *lacking_policies(restored)), key=rank)


def lacking_policies(own: Sequence[Stored]) -> Iterator[Stored]:
    """Yield the default policies that the Compose projects among a namespace's objects lack, as if they were saved.

    Stored (0.6.0): its backups and exports have none.
    """
    for policy in isolation.lacking([stored.document for stored in own if "." not in stored.plural]):
        meta = policy["metadata"]
        # Without its field manager, the project would not count the policy as its own, and `down` would leave it.
        fields = {
            "f:metadata": {"f:labels": {f"f:{key}": {} for key in meta["labels"]}},
            "f:spec": {f"f:{key}": {} for key in policy["spec"]},
        }
        entry = {"manager": field_manager(isolation.project_of(policy)), "operation": "Apply"}
        meta["managedFields"] = [
            entry | {"apiVersion": policy["apiVersion"], "fieldsType": "FieldsV1", "fieldsV1": fields}
        ]
        yield Stored(f"/registry/networkpolicies/{meta['namespace']}/{meta['name']}".encode(), policy)


def left_out(objects: Sequence[Stored], namespace: str) -> dict[str, list[Stored]]:
    """Return the objects of a namespace that are neither restored nor recreated by the cluster, grouped by reason."""
    by_reason: dict[str, list[Stored]] = {}
    for stored in objects:
        if stored.namespace == namespace and (reason := _why_left_out(stored)):
            by_reason.setdefault(reason, []).append(stored)
    return by_reason


def _why_left_out(stored: Stored) -> str:
    """Return the reason, for the user, why an object is not restored, or an empty string if there is none to give."""
    if stored.plural in _TRANSIENT or (stored.plural == "pods" and stored.controller):
        return ""
    if stored.deleting:
        return "they were being deleted"
    if stored.controller.get("kind") == "Pod":
        return "they belonged to a pod"
    # A pod or Job that has ended would run again if it were restored.
    if stored.plural in ("pods", "jobs") and stored.finished:
        return "they had finished"
    if stored.plural == "jobs" and stored.controller.get("kind") == "CronJob":
        return "a CronJob had started them"
    return ""


def _is_restored(stored: Stored, selecting: set[str]) -> bool:
    """Return whether an object is restored. `selecting` has the names of the Services that have a selector."""
    if stored.plural in _TRANSIENT or _why_left_out(stored):
        return False
    labels = stored.metadata.get("labels") or {}
    made_again: dict[str, Callable[[], bool]] = {
        "pods": lambda: bool(stored.controller) or MIRROR_POD in stored.annotations,
        "endpoints": lambda: stored.name in selecting or (stored.namespace, stored.name) == ("default", "kubernetes"),
        "services": lambda: (stored.namespace, stored.name) == ("default", "kubernetes"),
        "endpointslices": lambda: (
            labels.get("endpointslice.kubernetes.io/managed-by") in _SLICE_MANAGERS
            or (stored.namespace, labels.get(wellknown.LABEL_SERVICE_NAME)) == ("default", "kubernetes")
        ),
        "configmaps": lambda: stored.name == "kube-root-ca.crt",
    }
    return not made_again.get(stored.plural, bool)()


def find_dependencies(objects: Sequence[Stored], own: Sequence[Stored]) -> list[Stored]:
    """Return the cluster-scoped objects that `own` depend on: CRDs, storage and priority classes, ClusterRoles."""
    wanted = set()
    for stored in own:
        if "." in stored.plural:
            wanted.add(("customresourcedefinitions", stored.resource.qualified))
        elif stored.plural == "persistentvolumeclaims":
            wanted.add(("storageclasses", stored.spec.get("storageClassName", "")))
        elif stored.plural == "rolebindings" and stored.document["roleRef"]["kind"] == "ClusterRole":
            wanted.add(("clusterroles", stored.document["roleRef"]["name"]))
        elif spec := pod_spec(stored):
            wanted.add(("priorityclasses", spec.get("priorityClassName", "")))
    return [stored for stored in objects if (stored.plural, stored.name) in wanted]


def differs(stored: Stored, live: Document) -> bool:
    """Return whether a cluster-scoped object has different content in the cluster and in the backup."""
    # A restore never sets globalDefault, and a controller writes the rules of an aggregated role.
    ignored = {"metadata", "status", "globalDefault", *(["rules"] if "aggregationRule" in live else [])}
    return any(stored.document.get(name) != live.get(name) for name in {*stored.document, *live} - ignored)


def namespace_changes(stored: Stored, live: Document, part: str) -> tuple[dict[str, str], dict[str, str]]:
    """Split a namespace's saved labels or annotations into those to add to the live namespace and those withheld.

    `part` is `labels` or `annotations`, and `live` is the existing namespace's metadata. Existing values are never
    changed. A namespace with a new name gets only the Pod Security labels, which restrain the users whose RoleBindings
    are restored. The other keys might hand the namespace to the original's owner, such as a Helm release.
    """
    present, added, lacking = live.get(part) or {}, {}, {}
    for key, value in rewrite(stored, live["name"], "")["metadata"].get(part, {}).items():
        if key in (recovery.RESTORED_FROM, _LAST_APPLIED) or present.get(key) == value:
            continue
        if key not in present and (live["name"] == stored.name or key.startswith(pod_security.LABEL_PREFIX)):
            added[key] = value
        else:
            lacking[key] = value
    return added, lacking


def bindings_for(objects: Sequence[Stored], namespace: str) -> list[str]:
    """Return the names of the ClusterRoleBindings that gave rights to a namespace's service accounts."""
    return [
        stored.name
        for stored in objects
        if stored.plural == "clusterrolebindings"
        and any(subject.get("namespace") == namespace for subject in stored.document.get("subjects") or ())
    ]


def pod_spec(stored: Stored) -> Document:
    """Return the spec of a pod, or of a built-in workload's template; empty for other objects."""
    if "." in stored.plural:
        return {}
    spec = (stored.spec.get("jobTemplate") or {}).get("spec") or stored.spec
    return spec if stored.plural == "pods" else (spec.get("template") or {}).get("spec") or {}


def rewrite(stored: Stored, target: str, backup: str) -> Document:
    """Return the document with which a saved object is created, without the fields that the cluster assigns.

    References to the object's namespace are changed to `target`, and an annotation names the `backup`.

    Raises:
        ReleaseError: when a Helm release cannot be rewritten for the new namespace.
    """
    document: Document = metadata.copy_json(stored.document)
    document["metadata"] = {key: document["metadata"][key] for key in _KEPT_METADATA if key in document["metadata"]}
    # A user's tokens name the UID of the old ServiceAccount, so the restored account has no valid token, and no signing
    # key to record.
    annotate(document, {recovery.RESTORED_FROM: backup, accounts.KEY_ID: None})
    if "." not in stored.plural:
        # Custom resources keep their status, which is part of their data if they have no status subresource.
        document.pop("status", None)
    source = stored.name if stored.plural == "namespaces" else stored.namespace
    document = namespace_references.rename(document, source, target)
    if stored.annotations.get(_HELM_NAMESPACE) == source:
        annotate(document, {_HELM_NAMESPACE: target})
    match stored.plural:
        case "namespaces":
            document["metadata"]["name"] = target
            labels = document["metadata"].get("labels", {})
            labels.pop("kubernetes.io/metadata.name", None)
            # A renamed copy leaves the shared networks, on which it would use the original's databases and answer to
            # the original's names.
            for key in [key for key in labels if key.startswith((SHARED_NETWORK, REACHES)) and source != target]:
                del labels[key]
            annotate(document, {namespace_uids.EARLIER_UIDS: None, RESTORING: None})
            annotate(document, {RESERVED_HOSTS: None} if source != target else {})
        case "storageclasses":
            annotate(document, dict.fromkeys(default_classes.STORAGE))
        case "priorityclasses":
            document.pop("globalDefault", None)
        case "pods":
            for name in ("nodeName", "priority", "ephemeralContainers"):
                document["spec"].pop(name, None)
        case "jobs" if not stored.spec.get("manualSelector"):
            _drop_job_uid(document)
        case "secrets":
            _rewrite_secret(document, source, target)
        case "rolebindings":
            _rename_subjects(document, source, target)
    return document


def _drop_job_uid(job: Document) -> None:
    """Remove the generated selector and labels that contain a Job's old UID."""
    job["spec"].pop("selector", None)
    for meta in (job["metadata"], job["spec"]["template"].get("metadata") or {}):
        for label in _JOB_LABELS:
            meta.get("labels", {}).pop(label, None)


def _rewrite_secret(secret: Document, source: str, target: str) -> None:
    """Adapt a Secret in place: drop a service account's old token, or rename the namespace in a Helm release."""
    if secret.get("type") == "kubernetes.io/service-account-token":
        # The token belongs to a service account that no longer exists. A controller fills in a new token.
        secret.pop("data", None)
        annotate(secret, {"kubernetes.io/service-account.uid": None})
    elif secret.get("type") == helm_releases.SECRET_TYPE and source != target and "release" in secret.get("data", {}):
        secret["data"]["release"] = helm_releases.rename(secret["data"]["release"], source, target)


def _rename_subjects(binding: Document, source: str, target: str) -> None:
    """Point a RoleBinding's service accounts of the namespace `source` to the namespace `target`, in place."""
    for subject in binding.get("subjects") or ():
        if subject.get("namespace") == source:
            subject["namespace"] = target
        subject["name"] = re.sub(rf"^(system:serviceaccounts?:){source}(?=:|$)", rf"\g<1>{target}", subject["name"])


def hold_claim(document: Document, volume: Stored | None, awaited: Awaited | None, retained: str = "") -> None:
    """Prepare a claim's document for a restore, with a hold that keeps pods away while its data is missing.

    `volume` is the claim's volume in the saved state, and `awaited` names the backup to restore. `retained` names
    the volume if the cluster still has it, and the claim is to get it back.
    """
    meta, spec = document["metadata"], document["spec"]
    had_data = bool(spec.get("volumeName")) or VOLUME_HOLD in meta["annotations"]
    restored_from = meta["annotations"][recovery.RESTORED_FROM]
    meta["annotations"] = volume_transfers.kept_annotations(meta["annotations"])
    values: dict[str, str | None] = {recovery.RESTORED_FROM: restored_from, recovery.AWAITED: None}
    if not retained and (volume is None or PROVISIONED_BY in volume.annotations):
        spec.pop("volumeName", None)
    if record := not retained and volume and replication.in_force(volume.annotations, volume.spec):
        spec["storageClassName"] = record.storage_class
    if awaited is not None:
        values |= {VOLUME_HOLD: recovery.AWAITS_DATA, recovery.AWAITED: encode(awaited)}
    elif retained:
        values[VOLUME_HOLD] = f"its data is in the retained volume {retained}, which has no backup"
    elif volume is not None and not is_local(volume):
        values[VOLUME_HOLD] = f"its data is in the volume {volume.name}, which has no backup"
    elif had_data:
        values[VOLUME_HOLD] = recovery.NO_BACKUP
    annotate(document, values)


def service_variants(document: Document, *, renamed: bool) -> Iterator[Document]:
    """Yield the versions of a Service to try in turn: as saved, without cluster IPs, and also without node ports.

    The saved values may be taken or out of range. A `renamed` namespace gets only the last version.
    """
    spec = document["spec"]
    if not renamed:
        yield document
    # A renamed copy must not take the address, which a later restore of the original would need.
    if spec.get("clusterIP") != "None":
        spec = {key: value for key, value in spec.items() if key not in ("clusterIP", "clusterIPs", "ipFamilies")}
    if not renamed:
        yield document | {"spec": spec}
    ports = [{key: value for key, value in port.items() if key != "nodePort"} for port in spec.get("ports") or ()]
    spec = {key: value for key, value in spec.items() if key != "healthCheckNodePort"}
    yield document | {"spec": spec | ({"ports": ports} if ports else {})}


def relations(stored: Stored, uids: Mapping[str, str]) -> Document:
    """Return the ownerReferences and managedFields that a restored object gets once all objects exist.

    `uids` maps the saved UIDs to the new UIDs. Without the field managers, server-side apply would report conflicts.
    """
    owners = [o | {"uid": uids[o["uid"]]} for o in stored.metadata.get("ownerReferences") or () if o["uid"] in uids]
    managers = [entry for entry in stored.metadata.get("managedFields") or () if not entry.get("subresource")]
    return ({"ownerReferences": owners} if owners else {}) | ({"managedFields": managers} if managers else {})


def lacks_relations(live: Document, mark: tuple[str, str], manager: str) -> bool:
    """Return whether `manager` has created an object with the annotation `mark`, but not yet set its `relations`."""
    managers = {entry.get("manager") for entry in live["metadata"].get("managedFields") or ()}
    return mark in (live["metadata"].get("annotations") or {}).items() and manager in managers
