"""Restricts each node to writing its own objects, and gives its new Node what the cluster file says of it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from cryptography import x509

from kybern.api import errors, resources
from kybern.api.helpers.node_labels import is_restricted_label
from kybern.api.kinds.certificates import CERTIFICATE_REQUESTS
from kybern.api.kinds.core.volumes import LOCAL_FINALIZER, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, VOLUME_IDENTITY
from kybern.api.kinds.storage import CSI_NODES
from kybern.api.records import replication
from kybern.api.records.nodes import descriptions
from kybern.api.types.cluster import PUBLIC_ADDRESSES
from kybern.api.types.pods import MIRROR
from kybern.api.validation.auth.certificates import parse_csr
from kybern.document import Document
from kybern.pki import identity_of
from master.admission.attributes import AdmissionRequest, Operation
from master.admission.plugins import node_addresses
from master.auth.node_authorizer import NODE_LEASES, references_of
from master.auth.users import node_name
from master.storage.lookup import Lookup

Json = Mapping[str, Any]

_KUBELET_SIGNERS = ("kubernetes.io/kubelet-serving", "kubernetes.io/kube-apiserver-client-kubelet")
# What the API server itself changes in every write.
_BOOKKEEPING = ("resourceVersion", "managedFields")
_CLAIM_STATUS = ("capacity", "conditions", "allocatedResources", "allocatedResourceStatuses")
_POD_CLAIM_STATUS = ("resourceClaimStatuses", "extendedResourceClaimStatus", "nodeAllocatableResourceClaimStatuses")
_API_SOURCES = ("serviceAccountToken", "clusterTrustBundle", "podCertificate")


class NodeRestriction:
    """Checks the writes that nodes make, also where a role grants them more than the node authorizer does."""

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup

    async def admit(self, request: AdmissionRequest) -> None:
        """Refuse a node's write that is about another node, or that would gain it anything."""
        node, resource = node_name(request.user), request.resource
        if not node:
            return
        if resource == resources.NODES:
            await self._admit_node(request, node)
        elif resource == resources.PODS:
            await self._admit_pod(request, node)
        elif resource == PERSISTENT_VOLUMES:
            _admit_volume(request, node)
        elif resource == PERSISTENT_VOLUME_CLAIMS:
            _admit_claim(request, node)
        elif resource == CERTIFICATE_REQUESTS and request.verb is Operation.CREATE:
            self._admit_csr(request, node)
        elif resource == CSI_NODES and request.name != node:
            raise _forbidden(request, f"can only access CSINode with the same name as the requesting node '{node}'")
        elif resource == resources.LEASES and (request.namespace, request.name) != (NODE_LEASES, node):
            raise _forbidden(request, f"can only access node lease with the same name as the requesting node '{node}'")

    async def _admit_node(self, request: AdmissionRequest, node: str) -> None:
        if request.name != node:
            raise _forbidden(request, f'node "{node}" is not allowed to modify node "{request.name}"')
        if request.document is None:
            return
        before = _nested(request.old, "metadata", "labels")
        if request.verb is Operation.CREATE:
            # These labels count as given, because this plugin sees them again if a webhook changes the Node.
            before = await self._describe(request, request.document)
        after = _nested(request.document, "metadata", "labels")
        if changed := [key for key in _differences(before, after) if is_restricted_label(key)]:
            raise _forbidden(request, f'node "{node}" is not allowed to modify labels: {", ".join(changed)}')
        # With an owner that does not exist the Node is collected, and registers again without its taints.
        # A pod range of its choice would draw other machines' traffic.
        fixed: list[tuple[str, ...]] = [
            ("metadata", "ownerReferences"),
            ("spec", "configSource"),
            ("spec", "podCIDR"),
            ("spec", "podCIDRs"),
        ]
        # So would public addresses of its choice.
        fixed.append(("metadata", "annotations", PUBLIC_ADDRESSES))
        if request.verb is Operation.UPDATE:
            # The annotation says which taints `kybern cluster up` may remove.
            fixed += [("spec", "taints"), ("metadata", "annotations", descriptions.APPLIED)]
        for path in fixed:
            if _nested(request.document, *path) != _nested(request.old, *path):
                raise _forbidden(request, f'node "{node}" is not allowed to modify {path[-1]}')
        added = node_addresses.addresses_of(request.document) - node_addresses.addresses_of(request.old)
        self._check_addresses(request, node, added)

    async def _describe(self, request: AdmissionRequest, document: Document) -> dict[str, str]:
        """Give a Node that registers the labels and taints of the cluster file, and return those labels."""
        # The cache may lack a description that another master has stored just before the node joined.
        entry = await self._lookup.fresh(resources.CONFIG_MAPS, descriptions.NAMESPACE, descriptions.NAME)
        try:
            fields = descriptions.stored_in(None if entry is None else entry.document()).of(request.name)
        except ValueError as error:
            raise _forbidden(request, f"its taints are not known, because {error}") from error
        document.update(descriptions.described(document, fields))
        return fields.labels

    def _check_addresses(self, request: AdmissionRequest, node: str, addresses: set[str]) -> None:
        """An address in the node's certificate was checked when it joined: it may be a master's own, for example."""
        if reason := node_addresses.conflict(self._lookup, node, addresses - set(request.user.certified_hosts)):
            raise _forbidden(request, f'node "{node}" cannot claim another machine\'s address: {reason}')

    async def _admit_pod(self, request: AdmissionRequest, node: str) -> None:
        if request.verb is Operation.CREATE:
            _admit_mirror_pod(request, node)
            await self._check_owner(request, node)
            return
        if _nested(request.old, "spec", "nodeName") != node:
            raise _forbidden(request, f'node "{node}" can only change pods with spec.nodeName set to itself')
        if request.verb is Operation.DELETE:
            return
        if request.subresource != "status":
            raise _forbidden(request, f'node "{node}" can only update the status of pods')
        if any(_nested(request.document, "status", f) != _nested(request.old, "status", f) for f in _POD_CLAIM_STATUS):
            raise _forbidden(request, f'node "{node}" cannot update resource claim statuses')
        if _nested(request.document, "metadata", "labels") != _nested(request.old, "metadata", "labels"):
            raise _forbidden(request, f'node "{node}" cannot update labels through pod status')

    async def _check_owner(self, request: AdmissionRequest, node: str) -> None:
        """Without the Node as its controller, a mirror pod could be adopted and counted by a ReplicaSet."""
        owners = _nested(request.document, "metadata", "ownerReferences")
        expected = {"apiVersion": "v1", "kind": "Node", "name": node, "controller": True}
        if len(owners) != 1 or any(owners[0].get(field) != value for field, value in expected.items()):
            text = "can only create pods with a single controller owner reference set to itself"
            raise _forbidden(request, f'node "{node}" {text}')
        if owners[0].get("blockOwnerDeletion"):
            raise _forbidden(request, f'node "{node}" must not set blockOwnerDeletion on an owner reference')
        entry = await self._lookup.fresh(resources.NODES, "", node)
        if entry is None or entry.document()["metadata"]["uid"] != owners[0].get("uid"):
            raise _forbidden(request, f'the uid in the owner reference is not that of node "{node}"')

    def _admit_csr(self, request: AdmissionRequest, node: str) -> None:
        spec = _nested(request.document, "spec")
        if spec.get("signerName") not in _KUBELET_SIGNERS:
            return
        try:
            certificate_request = parse_csr(spec)
            name, extensions = identity_of(certificate_request).name, certificate_request.extensions
        except (ValueError, x509.DuplicateExtension) as error:
            raise _forbidden(request, f"unable to parse spec.request: {error}") from error
        if name != request.user.name:
            raise _forbidden(request, f"can only create a node CSR with CN={request.user.name}")
        lists = (e.value for e in extensions if isinstance(e.value, x509.SubjectAlternativeName))
        hosts = {node_addresses.canonical(str(host.value)) for listed in lists for host in listed}
        for host in sorted(hosts - {node}):
            # Clients recognize every master by the name `kubernetes`.
            if host.partition(".")[0] in ("kubernetes", "*") or self._lookup.cached(resources.NODES, "", host):
                raise _forbidden(request, f'node "{node}" cannot ask for a certificate for the name "{host}"')
        self._check_addresses(request, node, hosts)


def _nested(document: Json | None, *path: str) -> Any:
    """A nested value; an empty mapping where it is absent or empty."""
    value: Any = document or {}
    for field in path:
        value = value.get(field) or {}
    return value


def _differences(old: Json, new: Json, ignored: Iterable[str] = ()) -> list[str]:
    return sorted(key for key in (old.keys() | new.keys()) - set(ignored) if old.get(key) != new.get(key))


def _changes(request: AdmissionRequest, part: str, ignored: Iterable[str] = ()) -> list[str]:
    """The paths of the fields in `metadata`, `spec` or `status` that a write changes."""
    return [
        f"{part}.{key}" for key in _differences(_nested(request.old, part), _nested(request.document, part), ignored)
    ]


def _admit_claim(request: AdmissionRequest, node: str) -> None:
    """A node reports that it has grown a file system."""
    if request.subresource != "status":
        raise _forbidden(request, f'node "{node}" may only update the status of a claim')
    if changed := _changes(request, "metadata", _BOOKKEEPING) + _changes(request, "status", _CLAIM_STATUS):
        raise _forbidden(request, f'node "{node}" is not allowed to update {", ".join(changed)}')


def _admit_volume(request: AdmissionRequest, node: str) -> None:
    """A node records the identity of a volume's directory, and releases the volume after removing the directory."""
    old, new = _nested(request.old, "metadata"), _nested(request.document, "metadata")
    changed = _changes(request, "metadata", (*_BOOKKEEPING, "annotations", "finalizers"))
    changed += _changes(request, "spec") + _changes(request, "status")
    annotations = _nested(new, "annotations")
    writable = [VOLUME_IDENTITY] if annotations.get(VOLUME_IDENTITY) else []
    was, now = replication.record_of(_nested(old, "annotations")), replication.record_of(annotations)
    if was and now and node in was.nodes and _terms(was, node) == _terms(now, node) and was.blank >= now.blank:
        writable.append(replication.RECORD)
    changed += _differences(_nested(old, "annotations"), annotations, writable)
    before, after = list(old.get("finalizers") or ()), list(new.get("finalizers") or ())
    released = "deletionTimestamp" in old and after == [f for f in before if f != LOCAL_FINALIZER]
    if changed or request.verb is not Operation.UPDATE or not (after == before or released):
        text = f"may only set the annotation {VOLUME_IDENTITY}, and release a volume that is being deleted"
        raise _forbidden(request, f'node "{node}" {text}')


def _terms(record: replication.Replication, node: str) -> object:
    """What a node cannot change in the record of a replicated volume: above all, who gets the data, and where."""
    fixed = (record.folder, record.size, record.minor, record.storage_class, record.policy, record.keep_files)
    holders = (record.primary, record.peer)
    # One that is retired has no say in which copy counts.
    said = [(name, record.copies.get(name), record.faults.get(name)) for name in holders]
    state = (record.standing, record.waiting, record.move, record.blank, record.grown, record.verified, record.differed)
    of_peer = (record.catching_up, record.generations, record.leaving)
    roles = set(holders) if node in holders else (said, record.failed, *of_peer, *state)
    return fixed, record.vacated, record.hindrance, roles, set(record.retired) - {node}


def _admit_mirror_pod(request: AdmissionRequest, node: str) -> None:
    """A node may only create mirror pods, and they must not refer to objects that it cannot read."""
    spec = _nested(request.document, "spec")
    if MIRROR not in _nested(request.document, "metadata", "annotations"):
        raise _forbidden(request, f'pod does not have "{MIRROR}" annotation, node "{node}" can only create mirror pods')
    if spec.get("nodeName") != node:
        raise _forbidden(request, f'node "{node}" can only create pods with spec.nodeName set to itself')
    if kinds := sorted({plural for plural, _ in references_of("", spec)} | set(_other_references(spec))):
        raise _forbidden(request, f'node "{node}" can not create pods that reference {", ".join(kinds)}')


def _other_references(spec: Json) -> Iterable[str]:
    """References to API objects beside those that the node authorizer follows."""
    if spec.get("serviceAccount"):
        yield "serviceaccounts"
    if spec.get("resourceClaims"):
        yield "resourceclaims"
    for volume in spec.get("volumes") or ():
        yield from (f"{kind} volumes" for kind in ("csi", "glusterfs") if kind in volume)
        for source in _nested(volume, "projected", "sources"):
            yield from (f"{kind} sources" for kind in _API_SOURCES if kind in source)


def _forbidden(request: AdmissionRequest, message: str) -> errors.StatusError:
    return errors.forbidden(request.resource.plural, request.resource.group, request.name, message)
