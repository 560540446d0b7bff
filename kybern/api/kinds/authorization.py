"""The group `authorization.k8s.io`: access reviews, which are answered but never stored."""

from __future__ import annotations

from kybern.api.kind import Kind, Resource
from kybern.api.kinds.validators import reviews

GROUP = "authorization.k8s.io"

SUBJECT_ACCESS_REVIEWS = Resource(
    GROUP, "v1", "SubjectAccessReview", "subjectaccessreviews", namespaced=False, verbs=("create",),
    definition=Kind(validate=reviews.subject_access),
)  # fmt: skip
LOCAL_SUBJECT_ACCESS_REVIEWS = Resource(
    GROUP, "v1", "LocalSubjectAccessReview", "localsubjectaccessreviews", verbs=("create",),
    definition=Kind(validate=reviews.local_subject_access),
)  # fmt: skip
SELF_SUBJECT_ACCESS_REVIEWS = Resource(
    GROUP, "v1", "SelfSubjectAccessReview", "selfsubjectaccessreviews", namespaced=False, verbs=("create",),
    definition=Kind(validate=reviews.access),
)  # fmt: skip
SELF_SUBJECT_RULES_REVIEWS = Resource(
    GROUP, "v1", "SelfSubjectRulesReview", "selfsubjectrulesreviews", namespaced=False, verbs=("create",),
    definition=Kind(validate=reviews.rules),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (
    SUBJECT_ACCESS_REVIEWS, LOCAL_SUBJECT_ACCESS_REVIEWS, SELF_SUBJECT_ACCESS_REVIEWS, SELF_SUBJECT_RULES_REVIEWS,
)  # fmt: skip
