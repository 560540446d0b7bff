"""Any user may ask for an access review, with any content."""

from __future__ import annotations

from typing import Any

from kybern.api.kinds.authorization import SUBJECT_ACCESS_REVIEWS
from tests.integration.apiserver.api import Api


async def allowed(api: Api, **attributes: Any) -> bool:
    review = {"spec": {"user": "bob", "resourceAttributes": {"verb": "list", "resource": "pods", **attributes}}}
    return bool((await api.create(SUBJECT_ACCESS_REVIEWS, review))["status"]["allowed"])


async def test_huge_access_reviews_are_not_cached(api: Api) -> None:
    assert not await allowed(api, subresource="x" * 100_000)
    assert len(repr(api.handlers._context.authorizer.roles._cache)) < 100_000


async def test_a_requirement_without_values_selects_nothing(api: Api) -> None:
    assert not await allowed(api, fieldSelector={"requirements": [{"key": "spec.nodeName", "operator": "In"}]})
