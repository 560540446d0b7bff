"""Reviews: objects that are created, answered in their status, and never stored.

Such a kind only supports `create`, and has a handler in `ReviewHandlers`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping

from kybern.api import errors
from kybern.api.defaults import apply_defaults
from kybern.api.kinds import authentication, authorization
from kybern.api.metadata import encode, set_namespace, set_type
from kybern.api.resources import Resource
from kybern.api.schema import load
from kybern.document import Document
from master.apiserver import bodies
from master.auth.reviews import Reviewer
from master.interface import Body, Target, User, WriteOptions, Written

# Takes the user and a valid review, and returns its status.
ReviewHandler = Callable[[User, Document], Awaitable[Document]]


class ReviewHandlers:
    """Decodes a review and returns it with its status."""

    def __init__(self, table: Mapping[Resource, ReviewHandler]) -> None:
        self._table = table

    def of(self, resource: Resource) -> ReviewHandler | None:
        """The handler for a review kind; None for stored kinds."""
        return self._table.get(resource)

    async def create(
        self, handler: ReviewHandler, user: User, target: Target, body: Body, options: WriteOptions
    ) -> Written:
        """The question with its answer.

        Raises:
            StatusError: 400 or 422 when it is malformed.
        """
        resource = target.resource
        document, complaints = bodies.read(body)
        document.pop("status", None)
        schema = load(resource)
        if "spec" in schema.properties:
            # With an empty spec, validation can name the missing fields.
            document.setdefault("spec", {})
        warnings = bodies.conform(resource, schema, document, options, complaints, partial=True)
        set_type(document, resource)
        set_namespace(document.setdefault("metadata", {}), resource, target.namespace)
        apply_defaults(resource, document)
        causes: list[errors.Cause] = []
        resource.definition.validate(document, causes)
        if causes:
            raise errors.invalid(resource.kind, resource.group, "", causes)
        status = await handler(user, document)
        return Written(encode({**document, "status": status}), created=True, warnings=warnings)


def review_handlers(reviewer: Reviewer) -> ReviewHandlers:
    """The handlers by kind."""
    return ReviewHandlers(
        {
            authorization.SUBJECT_ACCESS_REVIEWS: reviewer.access,
            authorization.LOCAL_SUBJECT_ACCESS_REVIEWS: reviewer.access,
            authorization.SELF_SUBJECT_ACCESS_REVIEWS: reviewer.self_access,
            authorization.SELF_SUBJECT_RULES_REVIEWS: reviewer.rules,
            authentication.SELF_SUBJECT_REVIEWS: reviewer.self_subject,
            authentication.TOKEN_REVIEWS: reviewer.token,
        }
    )
