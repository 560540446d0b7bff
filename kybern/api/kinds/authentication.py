"""The group `authentication.k8s.io`: identity reviews, which are answered but never stored."""

from __future__ import annotations

from kybern.api import printers
from kybern.api.kind import Kind, Resource
from kybern.api.kinds.validators import reviews

GROUP = "authentication.k8s.io"

TOKEN_REVIEWS = Resource(
    GROUP, "v1", "TokenReview", "tokenreviews", namespaced=False, verbs=("create",),
    definition=Kind(validate=reviews.token),
)  # fmt: skip
SELF_SUBJECT_REVIEWS = Resource(
    GROUP, "v1", "SelfSubjectReview", "selfsubjectreviews", namespaced=False, verbs=("create",),
    definition=Kind(printer=printers.authentication.SELF_SUBJECT_REVIEWS),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (TOKEN_REVIEWS, SELF_SUBJECT_REVIEWS)
