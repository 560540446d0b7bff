"""What nodes may do: see the cluster's services and themselves, what their own pods need, and report on both.

A node that has been broken into must not be able to read another node's secrets or to speak for it. What depends on an
object is decided by the watch cache; before a refusal the store is asked, because the cache may be behind.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any

import msgspec

from kybern.api import resources
from kybern.api.kinds.certificates import POD_CERTIFICATE_REQUESTS
from kybern.api.kinds.core_volumes import PERSISTENT_VOLUMES
from kybern.api.resources import Resource
from kybern.api.types import gateways
from kybern.key import Key
from master.auth import users
from master.auth.request import ALLOWED, NO_OPINION, Access, Verdict, no_opinion
from master.storage.entry import Entry
from master.storage.lookup import Lookup

NODE_LEASES = "kube-node-lease"

_READ = frozenset({"get", "list", "watch"})
_WRITE = frozenset({"create", "update", "patch", "delete"})
_CLAIMS, _VOLUMES = "persistentvolumeclaims", "persistentvolumes"
_ATTACHMENTS, _CSI_NODES = "volumeattachments.storage.k8s.io", "csinodes.storage.k8s.io"
_EVENTS = frozenset({"create", "update", "patch"})
_CREATE = frozenset({"create"})
# What every node may do with all objects of a kind: service routing, DNS and pod network need some of them whole.
_OPEN: Mapping[str, frozenset[str]] = {
    "services": _READ,
    "endpointslices.discovery.k8s.io": _READ,
    "nodes": _READ,
    "endpoints": _READ,
    "namespaces": _READ,
    "networkpolicies.networking.k8s.io": _READ,
    "ingresses.networking.k8s.io": _READ,
    "ingressclasses.networking.k8s.io": _READ,
    "events": _EVENTS,
    "events.events.k8s.io": _EVENTS,
    "runtimeclasses.node.k8s.io": _READ,
    "csidrivers.storage.k8s.io": _READ,
    "clustertrustbundles.certificates.k8s.io": _READ,
    "certificatesigningrequests.certificates.k8s.io": _READ | _CREATE,
    # Admission restricts requests to the node's own pods.
    POD_CERTIFICATE_REQUESTS.qualified: _CREATE,
    # Agents use these read-only reviews to check their own clients.
    "tokenreviews.authentication.k8s.io": _CREATE,
    "subjectaccessreviews.authorization.k8s.io": _CREATE,
    "localsubjectaccessreviews.authorization.k8s.io": _CREATE,
}
_REFERENCED = frozenset({resources.SECRETS, resources.CONFIG_MAPS, resources.SERVICE_ACCOUNTS})
# What a node writes of objects that its pods refer to.
_WRITTEN = frozenset(
    {
        ("serviceaccounts", "token", "create"),
        *((_CLAIMS, "status", verb) for verb in ("get", "update", "patch")),
    }
)
_UNRELATED = "no relationship found between node '{}' and this object"


class NodeAuthorizer:
    """Decides about requests of nodes."""

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup

    async def decide(self, access: Access) -> Verdict:
        """Whether a node needs what it asks for; it never denies what a role may allow."""
        node, resource = users.node_name(access.user), access.resource
        name = resource.qualified
        if not access.subresource and access.verb in _OPEN.get(name, ()):
            return ALLOWED
        if resource == resources.PODS:
            return await self._pods(access, node)
        if resource == resources.NODES:
            return _own(access, node, f"node '{node}' cannot modify node '{access.name}'")
        if name == _CSI_NODES:
            return _own(access, node, f"can only access CSINode with the same name as the requesting node '{node}'")
        if resource == resources.LEASES:
            return _own_lease(access, node)
        if name == _CLAIMS or resource in _REFERENCED:
            return await self._referenced(access, node)
        if name in (_VOLUMES, _ATTACHMENTS):
            return await self._attached(access, node)
        if name == POD_CERTIFICATE_REQUESTS.qualified and access.verb == "get":
            found = await self._lookup.get(POD_CERTIFICATE_REQUESTS, access.namespace, access.name)
            own = found is None or found.document()["spec"]["nodeName"] == node
            return ALLOWED if own else no_opinion(_UNRELATED.format(node))
        return NO_OPINION

    async def _pods(self, access: Access, node: str) -> Verdict:
        if access.verb == "create" and not access.subresource:
            # Admission only allows mirror pods.
            return ALLOWED
        if access.verb in ("list", "watch") and not access.subresource:
            if access.selected_node != node and not await self._has_policies():
                return no_opinion("can only list pods with a field selector spec.nodeName of its own name")
            return ALLOWED
        allowed = (access.subresource == "" and access.verb in ("get", "delete")) or (
            access.subresource == "status" and access.verb in ("get", "update", "patch")
        )
        if not allowed and (access.subresource, access.verb) != ("eviction", "create"):
            return NO_OPINION
        if not await self._pod_is_on(node, access.namespace, access.name):
            return no_opinion(_UNRELATED.format(node))
        return ALLOWED

    async def _has_policies(self) -> bool:
        """Network policies admit pods of other nodes by their labels: nodes see all pods while there are policies."""
        if not any(True for _ in self._lookup.all(resources.NETWORK_POLICIES)):
            # The node may have heard of the first one from another API server, whose cache is ahead of ours.
            await self._lookup.catch_up()
        return any(True for _ in self._lookup.all(resources.NETWORK_POLICIES))

    async def _pod_is_on(self, node: str, namespace: str, name: str) -> bool:
        cached = self._lookup.cached(resources.PODS, namespace, name)
        if cached is not None and cached.fields(resources.PODS).get("spec.nodeName") == node:
            return True
        fresh = await self._lookup.fresh(resources.PODS, namespace, name)
        # A pod that is gone has nothing to hide: the request's own answer is the clearer one.
        return fresh is None or fresh.fields(resources.PODS).get("spec.nodeName") == node

    async def _referenced(self, access: Access, node: str) -> Verdict:
        """Single objects that a pod on the node refers to, and tokens of its pods' service accounts."""
        asked = (access.resource.qualified, access.subresource, access.verb)
        read = access.verb in _READ and not access.subresource
        if not read and asked not in _WRITTEN:
            return NO_OPINION
        name = access.name or access.selected_name
        if not name or not access.namespace:
            return no_opinion("can only read individual resources of this type")
        return await self._related(node, lambda: self._refers(node, access.namespace, (access.resource.plural, name)))

    async def _attached(self, access: Access, node: str) -> Verdict:
        """Volumes that a pod on the node claims or that are its directories, and attachments to the node."""
        if access.verb in ("list", "watch"):
            return ALLOWED if access.selected_node == node else no_opinion(_UNRELATED.format(node))
        local = access.verb == "patch" and access.resource.qualified == _VOLUMES
        if not (access.verb == "get" or local) or access.subresource:
            return NO_OPINION
        found = await self._lookup.get(access.resource, "", access.name)
        if found is not None and found.fields(access.resource).get("spec.nodeName") == node:
            # Admission lets it take its finalizer away, and change nothing else.
            return ALLOWED
        if local:
            return no_opinion(_UNRELATED.format(node))
        spec = (found.document().get("spec") or {}) if found is not None else {}
        if access.resource.qualified == _ATTACHMENTS:
            return ALLOWED if spec.get("nodeName") == node else no_opinion(_UNRELATED.format(node))
        claim = spec.get("claimRef") or {}
        wanted = (_CLAIMS, claim.get("name", ""))
        return await self._related(node, lambda: self._refers(node, claim.get("namespace", ""), wanted))

    async def _related(self, node: str, refers: Callable[[], bool]) -> Verdict:
        if refers():
            return ALLOWED
        # The node may have heard of its pod from another API server, whose cache is ahead of ours.
        await self._lookup.catch_up()
        return ALLOWED if refers() else no_opinion(_UNRELATED.format(node))

    def _refers(self, node: str, namespace: str, wanted: tuple[str, str]) -> bool:
        plural, name = wanted
        if plural == resources.SECRETS.plural and name in self._certificates(namespace):
            return True
        if self._for_gateways(plural, Key(namespace, name)):
            return True
        pods = self._lookup.pods_of_node(node)
        if any(pod.namespace == namespace and wanted in references(pod) for pod in pods):
            return True
        return plural == resources.SECRETS.plural and self._opens_volume(node, namespace, name)

    def _for_gateways(self, plural: str, key: Key) -> bool:
        """The Gateways' routing table and the certificates that it names: any node may serve those."""
        if plural != resources.SECRETS.plural:
            return plural == resources.CONFIG_MAPS.plural and key == gateways.TABLE
        table = self._lookup.cached(resources.CONFIG_MAPS, *gateways.TABLE)
        if table is None:
            return False
        if table.notes is None:
            text = (table.document().get("data") or {}).get(gateways.ENTRY, "")
            try:
                table.notes = msgspec.json.decode(text, type=gateways.RoutingTable).certificates
            except msgspec.DecodeError:
                return False
        return key in table.notes

    def _opens_volume(self, node: str, namespace: str, secret: str) -> bool:
        """Whether a Secret is for the storage driver of a volume that a pod on the node claims."""
        for volume in self._lookup.all(PERSISTENT_VOLUMES):
            spec = volume.document().get("spec") or {}
            csi, claim = spec.get("csi") or {}, spec.get("claimRef") or {}
            named = [csi.get(key) or {} for key in ("nodeStageSecretRef", "nodePublishSecretRef")]
            if any((it.get("namespace"), it.get("name")) == (namespace, secret) for it in named):
                wanted = (_CLAIMS, claim.get("name", ""))
                pods = self._lookup.pods_of_node(node)
                if any(pod.namespace == claim.get("namespace") and wanted in references(pod) for pod in pods):
                    return True
        return False

    def _certificates(self, namespace: str) -> Iterator[str]:
        """The Secrets with certificates of Ingresses: any node may serve those."""
        for ingress in self._lookup.all(resources.INGRESSES, namespace):
            spec = ingress.document().get("spec") or {}
            yield from (tls.get("secretName", "") for tls in spec.get("tls") or ())


def _own(access: Access, node: str, why: str) -> Verdict:
    """The node's own Node or CSINode."""
    # It has no name yet when it is created; admission looks into the document.
    verbs: tuple[str, ...] = {"": ("create", "update", "patch"), "status": ("get", "update", "patch")}.get(
        access.subresource, ()
    )
    if access.resource != resources.NODES:
        verbs = () if access.subresource else ("get", *_WRITE)
    if access.verb not in verbs:
        return NO_OPINION
    return ALLOWED if access.name in ("", node) else no_opinion(why)


def _own_lease(access: Access, node: str) -> Verdict:
    allowed = access.verb in _WRITE or access.verb == "get"
    if not allowed or access.namespace != NODE_LEASES or access.name not in ("", node):
        return no_opinion(f"can only access node lease with the same name as the requesting node '{node}'")
    return ALLOWED


def references(pod: Entry) -> frozenset[tuple[str, str]]:
    """The (plural, name) of everything in its namespace that a pod refers to. Kept with the entry."""
    if pod.notes is None:
        pod.notes = frozenset(references_of(pod.name, pod.document().get("spec") or {}))
    noted: frozenset[tuple[str, str]] = pod.notes
    return noted


def references_of(name: str, spec: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """The (plural, name) of what the spec of a pod of that name refers to."""
    if spec.get("serviceAccountName"):
        yield resources.SERVICE_ACCOUNTS.plural, spec["serviceAccountName"]
    for secret in spec.get("imagePullSecrets") or ():
        yield resources.SECRETS.plural, secret.get("name", "")
    for volume in spec.get("volumes") or ():
        yield from _of_volume(volume)
        if "ephemeral" in volume:
            yield _CLAIMS, f"{name}-{volume.get('name', '')}"
        for source in (volume.get("projected") or {}).get("sources") or ():
            yield from _of_source(source)
    for field in ("initContainers", "containers", "ephemeralContainers"):
        for container in spec.get(field) or ():
            yield from _of_container(container)


def _of_volume(volume: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    if "secret" in volume:
        yield resources.SECRETS.plural, volume["secret"].get("secretName", "")
    if "configMap" in volume:
        yield resources.CONFIG_MAPS.plural, volume["configMap"].get("name", "")
    if "nodePublishSecretRef" in (volume.get("csi") or {}):
        yield resources.SECRETS.plural, volume["csi"]["nodePublishSecretRef"].get("name", "")
    if "persistentVolumeClaim" in volume:
        yield _CLAIMS, volume["persistentVolumeClaim"].get("claimName", "")


def _of_source(source: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    if "secret" in source:
        yield resources.SECRETS.plural, source["secret"].get("name", "")
    if "configMap" in source:
        yield resources.CONFIG_MAPS.plural, source["configMap"].get("name", "")


_ENVIRONMENT: tuple[tuple[str, Resource], ...] = (
    ("secretRef", resources.SECRETS),
    ("secretKeyRef", resources.SECRETS),
    ("configMapRef", resources.CONFIG_MAPS),
    ("configMapKeyRef", resources.CONFIG_MAPS),
)


def _of_container(container: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    sources = [*(container.get("envFrom") or ()), *((e.get("valueFrom") or {}) for e in container.get("env") or ())]
    for source in sources:
        for field, resource in _ENVIRONMENT:
            if field in source:
                yield resource.plural, source[field].get("name", "")
