"""The subresource `pods/binding`: puts a pod onto a node. The one way in which `spec.nodeName` is set later."""

from __future__ import annotations

from kybern.api import errors
from kybern.api.helpers.conditions import with_document
from kybern.api.kinds.core.objects import BINDINGS
from kybern.api.schema import load_kind
from kybern.api.validation import validate
from kybern.clock import rfc3339
from kybern.document import Document
from master.admission.plugins.pod_topology import add_topology_labels
from master.apiserver import bodies
from master.apiserver.registry.context import ServerContext
from master.apiserver.writes.commit import Committer, NextState
from master.apiserver.writes.update import check_preconditions
from master.interface import Body, Target, User, WriteOptions, Written


class Binder:
    """Binds pods."""

    def __init__(self, context: ServerContext, committer: Committer) -> None:
        self._context = context
        self._committer = committer

    async def bind(self, user: User, target: Target, body: Body, options: WriteOptions) -> Written:
        """Bind the pod that `target` names to the node that the Binding names; answers with the pod."""
        binding, complaints = bodies.read(body)
        binding.setdefault("metadata", {}).setdefault("name", target.name)
        warnings = bodies.conform(BINDINGS, load_kind("", "v1", "Binding"), binding, options, complaints)
        bodies.check_name(target, binding)
        causes = validate(BINDINGS, {**binding, "metadata": {"name": target.name, "namespace": target.namespace}}, None)
        if causes:
            raise errors.invalid(BINDINGS.kind, BINDINGS.group, target.name, causes)

        async def transform(old: Document) -> NextState:
            check_preconditions(target, binding["metadata"], old["metadata"])
            pod = _bound(target, binding, old, rfc3339(self._context.clock.now()))
            add_topology_labels(pod, self._context.lookup)
            # As in Kubernetes, no manager is recorded for what a binding sets.
            return NextState(pod)

        committed = await self._committer.change(target, transform, options)
        return Written(committed.document, created=True, warnings=warnings)


def _bound(target: Target, binding: Document, old: Document, now: str) -> Document:
    """The pod on its node.

    Raises:
        StatusError: 409 when it is on one already, is being deleted, or is held back by a scheduling gate.
    """

    def refuse(message: str) -> errors.StatusError:
        return errors.conflict("pods/binding", "", target.name, message)

    if "deletionTimestamp" in old["metadata"]:
        raise refuse(f"pod {target.name} is being deleted, cannot be assigned to a host")
    spec = old.get("spec") or {}
    if spec.get("nodeName"):
        raise refuse(f'pod {target.name} is already assigned to node "{spec["nodeName"]}"')
    if spec.get("schedulingGates"):
        raise refuse(f"pod {target.name} has non-empty .spec.schedulingGates")
    metadata, status = dict(old["metadata"]), dict(old.get("status") or {})
    new: Document = {
        **old,
        "metadata": metadata,
        "spec": {**spec, "nodeName": binding["target"]["name"]},
        "status": status,
    }
    for field in ("labels", "annotations"):
        if binding["metadata"].get(field):
            metadata[field] = {**metadata.get(field, {}), **binding["metadata"][field]}
    status.pop("nominatedNodeName", None)
    status["conditions"] = with_document(status.get("conditions"), {"type": "PodScheduled", "status": "True"}, now)
    return new
