"""Keeps the images `localhost/NAMESPACE/...`, which Compose builds, from the users of other namespaces."""

from __future__ import annotations

import contextlib

from kybern.api import errors, resources
from kybern.document import Document
from kybern.images import references
from master.admission.attributes import AdmissionRequest
from master.admission.plugins.pod_security import TEMPLATES, template_in
from master.admission.plugins.pod_security_standards import containers_of
from master.auth.attributes import AccessRequest
from master.auth.authorizer import Authorizer
from master.storage.lookup import Lookup

_DOMAIN = "localhost"


class NamespaceImages:
    """Whoever can run an image can read its files. So naming one takes the right to run it in its own namespace."""

    only_for = tuple(TEMPLATES)

    def __init__(self, lookup: Lookup, authorizer: Authorizer) -> None:
        self._lookup = lookup
        self._authorizer = authorizer

    async def admit(self, request: AdmissionRequest) -> None:
        """Refuse a write that adds another namespace's image, unless the user may create pods there."""
        if request.document is None or request.has_own_kind:
            return
        if not (images := _local_images(request, request.document)):
            return
        for owner, image in sorted(images - _local_images(request, request.old or {})):
            if owner == request.namespace or await self._lookup.get(resources.NAMESPACES, "", owner) is None:
                continue
            if not (
                await self._authorizer.decide(AccessRequest(request.user, "create", resources.PODS, owner))
            ).allowed:
                why = f"the image {image} belongs to the namespace {owner}, and takes the right to create pods there"
                raise errors.forbidden(request.resource.plural, request.resource.group, request.name, why)


def _local_images(request: AdmissionRequest, document: Document) -> set[tuple[str, str]]:
    """Return the images of the form `localhost/NAME/...` that a pod or workload names, each after its NAME."""
    spec = template_in(request.resource, document).get("spec") or {}
    texts = [container.get("image") or "" for container in containers_of(spec)]
    texts += [(volume.get("image") or {}).get("reference") or "" for volume in spec.get("volumes") or ()]
    images = set()
    for text in texts:
        # A node refuses a name that cannot be parsed.
        with contextlib.suppress(ValueError):
            if _DOMAIN in text.lower() and (image := references.parse(text)).domain.lower() == _DOMAIN:
                owner, slash, _ = image.path.partition("/")
                images |= {(owner, text)} if slash else set()
    return images
