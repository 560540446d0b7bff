"""Calls admission and conversion webhooks. The REST server supplies the transport, since it can reach pods."""

from __future__ import annotations

import uuid
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from kybern.api import errors
from kybern.api.errors import StatusError

Document = dict[str, Any]

# Posts a document to the webhook of a `clientConfig`, with a timeout in seconds, and returns the response. Raises
# StatusError if there is no response or it is not an object.
Post = Callable[[Mapping[str, Any], Document, float], Awaitable[Document]]

_CONVERSION_SECONDS = 30.0
# The metadata that a conversion may change.
_CHANGEABLE = ("labels", "annotations")


class Webhooks:
    """The webhooks of one API server; `post` is set before it serves."""

    def __init__(self) -> None:
        self.post: Post | None = None

    async def call(self, config: Mapping[str, Any], body: Document, seconds: float) -> Document:
        """The answer of a webhook.

        Raises:
            StatusError: when there is none.
        """
        if self.post is None:
            raise errors.unavailable("this API server cannot call webhooks")
        return await self.post(config, body, seconds)

    async def convert(self, how: Mapping[str, Any], api_version: str, documents: list[Document]) -> list[Document]:
        """Custom resources in another API version, as the webhook of their definition has them.

        Args:
            how: `spec.conversion` of the definition.
            api_version: The wanted version, `GROUP/VERSION`.
            documents: Objects of one kind.

        Raises:
            StatusError: 500 when the webhook does not answer, refuses, or answers with other objects.
        """
        waiting = [d for d in documents if d.get("apiVersion") != api_version]
        if not waiting:
            return documents
        webhook = how["webhook"]
        known = [v for v in webhook["conversionReviewVersions"] if v in ("v1", "v1beta1")]
        review = {"kind": "ConversionReview", "apiVersion": f"apiextensions.k8s.io/{known[0]}"}
        request = {"uid": str(uuid.uuid4()), "desiredAPIVersion": api_version, "objects": waiting}
        try:
            answer = await self.call(webhook["clientConfig"], {**review, "request": request}, _CONVERSION_SECONDS)
            converted = iter(_converted(request, answer.get("response")))
        except (StatusError, _UnusableError) as error:
            kind = waiting[0].get("kind", "")
            raise errors.internal(f"conversion webhook for {api_version}, Kind={kind} failed: {error}") from None
        return [d if d.get("apiVersion") == api_version else next(converted) for d in documents]


class _UnusableError(Exception):
    """A webhook's response is invalid; the message says why."""


def _converted(request: Document, response: Any) -> list[Document]:
    """The converted objects of an answer, in the order of the request's."""
    if not isinstance(response, dict) or response.get("uid") != request["uid"]:
        raise _UnusableError("the response has a missing or wrong uid")
    result = response.get("result") or {}
    if result.get("status") != "Success":
        raise _UnusableError(str(result.get("message") or "it gives no reason"))
    found = response.get("convertedObjects")
    if not isinstance(found, list) or len(found) != len(request["objects"]):
        raise _UnusableError(f"{len(request['objects'])} objects were sent, but a different number came back")
    return [_same(old, new, request["desiredAPIVersion"]) for old, new in zip(request["objects"], found, strict=True)]


def _same(old: Document, new: Any, api_version: str) -> Document:
    """The converted object, after checking that its identity is unchanged."""
    if not isinstance(new, dict) or not isinstance(new.get("metadata"), dict):
        raise _UnusableError("a converted object has no metadata")
    before, after = old.get("metadata") or {}, new["metadata"]
    if (new.get("apiVersion"), new.get("kind")) != (api_version, old.get("kind")):
        raise _UnusableError(f"an object came back as {new.get('apiVersion')}, Kind={new.get('kind')}")
    if any(before.get(key) != after.get(key) for key in ("name", "namespace", "uid")):
        raise _UnusableError("name, namespace and uid of an object must not change")
    kept = {key: value for key, value in before.items() if key not in _CHANGEABLE}
    return {**new, "metadata": {**kept, **{key: after[key] for key in _CHANGEABLE if after.get(key)}}}
