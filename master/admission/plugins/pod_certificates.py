"""Only a signer may publish its trust bundles and issue certificates; nodes may only request them for their pods."""

from __future__ import annotations

from kybern.api import errors
from kybern.api.kinds.certificates import POD_CERTIFICATE_REQUESTS, TRUST_BUNDLES
from kybern.api.resources import NODES, PODS, SERVICE_ACCOUNTS
from kybern.api.types.pods import MIRROR
from kybern.document import Document
from master.admission.attributes import AdmissionRequest, Operation
from master.admission.plugins.certificates import check_signer
from master.auth.authorizer import Authorizer
from master.auth.users import node_name
from master.storage.lookup import Lookup


class PodCertificates:
    """Looks at valid ClusterTrustBundles and PodCertificateRequests."""

    def __init__(self, lookup: Lookup, authorizer: Authorizer) -> None:
        self._lookup = lookup
        self._authorizer = authorizer

    async def admit(self, request: AdmissionRequest) -> None:
        """Reject a write on behalf of a signer or pod that the user does not represent."""
        new, old = request.document, request.old or {}
        if new is None or request.resource.group != TRUST_BUNDLES.group:
            return
        if request.resource == TRUST_BUNDLES:
            # Pods select bundles by label, so labels decide as much as the certificates do.
            relabelled = new["metadata"].get("labels") != old.get("metadata", {}).get("labels")
            if new["spec"].get("signerName") and (relabelled or new["spec"] != old.get("spec")):
                await check_signer(self._authorizer, request, "attest", new["spec"]["signerName"])
        elif request.resource == POD_CERTIFICATE_REQUESTS:
            if request.subresource and new.get("status") != old.get("status"):
                await check_signer(self._authorizer, request, "sign", new["spec"]["signerName"])
            node = node_name(request.user)
            if node and request.verb is Operation.CREATE and (reason := await self._node_request_error(new, node)):
                raise errors.forbidden(request.resource.plural, request.resource.group, request.name, reason)

    async def _node_request_error(self, document: Document, node: str) -> str:
        """What is wrong with a node's claims, which signers rely on; empty when nothing is."""
        spec, objects = document["spec"], {}
        for field, resource in (("pod", PODS), ("serviceAccount", SERVICE_ACCOUNTS), ("node", NODES)):
            namespace = document["metadata"]["namespace"] if resource.namespaced else ""
            entry = await self._lookup.fresh(resource, namespace, spec[f"{field}Name"])
            if entry is None or entry.document()["metadata"]["uid"] != spec[f"{field}UID"]:
                return f"spec.{field}Name and spec.{field}UID name no {resource.kind}"
            objects[field] = entry.document()
        pod = objects["pod"]["spec"]
        if not node == spec["nodeName"] == pod.get("nodeName"):
            return f'node "{node}" can only request certificates for its own pods'
        if MIRROR in (objects["pod"]["metadata"].get("annotations") or {}):
            return "mirror pods cannot request certificates"
        if spec["serviceAccountName"] != pod.get("serviceAccountName"):
            return "spec.serviceAccountName is not that of the pod"
        sources = (s for v in pod.get("volumes") or () for s in (v.get("projected") or {}).get("sources") or ())
        if not any((s.get("podCertificate") or {}).get("signerName") == spec["signerName"] for s in sources):
            return "the pod has no podCertificate volume for spec.signerName"
        return ""
