"""Restricts each node to writing its own objects."""

from __future__ import annotations

from kybern.api import errors, resources
from kybern.api.kinds.core_volumes import LOCAL_FINALIZER, PERSISTENT_VOLUMES
from kybern.api.types.pods import MIRROR
from master.admission.request import Admission, Verb
from master.auth.nodes import references_of
from master.auth.users import node_name

# Labels in Kubernetes' domains affect scheduling, and a compromised node must not attract other pods. These are the
# ones that an agent reports about its host.
_KUBERNETES = ("kubernetes.io", "k8s.io")
_REPORTED = frozenset(
    {
        "kubernetes.io/hostname", "kubernetes.io/arch", "kubernetes.io/os",
        "beta.kubernetes.io/arch", "beta.kubernetes.io/os", "beta.kubernetes.io/instance-type",
        "node.kubernetes.io/instance-type", "node.kubernetes.io/windows-build",
        "failure-domain.beta.kubernetes.io/region", "failure-domain.beta.kubernetes.io/zone",
        "failure-domain.kubernetes.io/region", "failure-domain.kubernetes.io/zone",
        "topology.kubernetes.io/region", "topology.kubernetes.io/zone",
    }
)  # fmt: skip
_OWN_DOMAINS = ("kubelet.kubernetes.io", "node.kubernetes.io")


def restricted(label: str) -> bool:
    """Whether a node may not set a label on itself."""
    domain, slash, _ = label.partition("/")
    if not slash or label in _REPORTED or not _within(domain, _KUBERNETES):
        return False
    return not _within(domain, _OWN_DOMAINS)


def _within(domain: str, parents: tuple[str, ...]) -> bool:
    return any(domain == p or domain.endswith(f".{p}") for p in parents)


class NodeRestriction:
    """Checks the writes that nodes make."""

    async def admit(self, request: Admission) -> None:
        """Refuse a node's write that is about another node."""
        node = node_name(request.user)
        if not node:
            return
        if request.resource == resources.NODES:
            self._node(request, node)
        elif request.resource == resources.PODS and request.verb is Verb.CREATE and not request.subresource:
            _mirror(request, node)
        elif request.resource == PERSISTENT_VOLUMES:
            _volume(request, node)
        elif request.resource == resources.LEASES and request.name != node:
            raise _forbidden(request, f"can only access node lease with the same name as the requesting node '{node}'")

    def _node(self, request: Admission, node: str) -> None:
        if request.name != node:
            raise _forbidden(request, f'node "{node}" is not allowed to modify node "{request.name}"')
        if request.document is None:
            return
        before = ((request.old or {}).get("metadata") or {}).get("labels") or {}
        after = request.document["metadata"].get("labels") or {}
        changed = sorted(k for k in before.keys() | after.keys() if before.get(k) != after.get(k) and restricted(k))
        if changed:
            raise _forbidden(request, f'node "{node}" is not allowed to modify labels: {", ".join(changed)}')
        taints = [((d or {}).get("spec") or {}).get("taints") or [] for d in (request.document, request.old)]
        if request.verb is Verb.UPDATE and taints[0] != taints[1]:
            raise _forbidden(request, f'node "{node}" is not allowed to modify taints')


def _volume(request: Admission, node: str) -> None:
    """A node releases a volume after removing its directory."""
    new, old = request.document or {}, request.old or {}
    after, before = ((it.get("metadata") or {}).get("finalizers") or [] for it in (new, old))
    left = [f for f in before if f != LOCAL_FINALIZER]
    if "deletionTimestamp" not in (old.get("metadata") or {}) or new.get("spec") != old.get("spec") or after != left:
        raise _forbidden(request, f'node "{node}" can only remove its finalizer from a deleted volume')


def _mirror(request: Admission, node: str) -> None:
    """A node may only create mirror pods, and they must not refer to objects that it cannot read."""
    document = request.document or {}
    metadata, spec = document.get("metadata") or {}, document.get("spec") or {}
    if MIRROR not in (metadata.get("annotations") or {}):
        raise _forbidden(request, f'pod does not have "{MIRROR}" annotation, node "{node}" can only create mirror pods')
    if spec.get("nodeName") != node:
        raise _forbidden(request, f'node "{node}" can only create pods with spec.nodeName set to itself')
    owners = metadata.get("ownerReferences") or ()
    if any((owner.get("kind"), owner.get("name")) != ("Node", node) for owner in owners):
        raise _forbidden(request, f'node "{node}" can only create pods with an owner reference set to itself')
    if any(True for _ in references_of("", spec)):
        text = "can not create pods that reference service accounts, secrets, configmaps or persistentvolumeclaims"
        raise _forbidden(request, f'node "{node}" {text}')


def _forbidden(request: Admission, message: str) -> errors.StatusError:
    return errors.forbidden(request.resource.plural, request.resource.group, request.name, message)
