"""Calls admission and conversion webhooks. The REST server supplies the transport, since it can reach pods."""

from __future__ import annotations

import re
import uuid
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Any
from urllib.parse import urlsplit

import msgspec

from kybern.api import errors
from kybern.api.errors import Reason, StatusError
from kybern.document import Document
from kybern.findings import Finding, Identity
from kybern.problems import problems
from master.slow_backends import SlowBackends

# Posts a document to the webhook of a `clientConfig`, with a timeout in seconds, and returns the response. Raises
# StatusError if there is no response or it is not an object.
Post = Callable[[Mapping[str, Any], Document, float], Awaitable[Document]]

_CONVERSION_TIMEOUT = 30.0
# The objects of one conversion request, in bytes. A long list would otherwise exceed the limit on responses.
_CONVERSION_BATCH_BYTES = 3 * 1024 * 1024
# The metadata that a conversion may change.
_CHANGEABLE = ("labels", "annotations")
# Seconds for which a failure is a finding. Only another call would show that it works again, and none may come.
FINDING_TTL = 300.0
# Seconds of nothing but failures, which a restart of a webhook's server does not reach.
_PATIENCE = 45.0
_NO_BACKEND = re.compile(r'no endpoints available for service|services? "[^"]*" not found')


def lacks_backend(error: StatusError) -> bool:
    """Whether a call failed for its Service. The health checks see that, and also whether its pods are on their way."""
    return _NO_BACKEND.search(error.message) is not None


class FailingCalls:
    """Reports the webhooks whose calls keep failing, by the name of the object that configures them."""

    def __init__(self) -> None:
        self._reported: dict[str, dict[str, Identity]] = {}

    def failed(self, owner: str, webhook: str, finding: Finding, error: StatusError) -> None:
        """A call has failed."""
        if lacks_backend(error):
            self.passed(owner, webhook)
        elif error.reason != Reason.TOO_MANY_REQUESTS:
            self._reported.setdefault(owner, {})[webhook] = finding.key
            problems().report(finding, after=_PATIENCE, ttl=FINDING_TTL, again=True)

    def passed(self, owner: str, webhook: str) -> None:
        """A call has been answered."""
        if (key := self._reported.get(owner, {}).pop(webhook, None)) is not None:
            problems().resolve(*key)

    def forget(self, owner: str) -> None:
        """The object has been edited or deleted."""
        for key in self._reported.pop(owner, {}).values():
            problems().resolve(*key)


class Webhooks:
    """The webhooks of one API server; `post` is set before it serves."""

    def __init__(self) -> None:
        self.post: Post | None = None
        self._backends = SlowBackends()

    async def call(self, config: Mapping[str, Any], body: Document, seconds: float) -> Document:
        """The answer of a webhook.

        Raises:
            StatusError: when there is none; 429 when it was not called because too many requests wait for it.
        """
        if self.post is None:
            raise errors.unavailable("this API server cannot call webhooks")
        service = config.get("service")
        address = f"{service['namespace']}/{service['name']}" if service else urlsplit(config["url"]).netloc
        with self._backends.calling(f"the webhook {address}"):
            return await self.post(config, body, seconds)

    async def convert(
        self, conversion: Mapping[str, Any], api_version: str, documents: list[Document]
    ) -> list[Document]:
        """Custom resources in another API version, as the webhook of their definition has them.

        Args:
            conversion: `spec.conversion` of the definition.
            api_version: The wanted version, `GROUP/VERSION`.
            documents: Objects of one kind.

        Raises:
            StatusError: 500 when the webhook does not answer, refuses, or answers with other objects.
        """
        waiting = [d for d in documents if d.get("apiVersion") != api_version]
        if not waiting:
            return documents
        webhook = conversion["webhook"]
        versions = [v for v in webhook["conversionReviewVersions"] if v in ("v1", "v1beta1")]
        review = {"kind": "ConversionReview", "apiVersion": f"apiextensions.k8s.io/{versions[0]}"}
        results: list[Document] = []
        try:
            for batch in _batches(waiting):
                request = {"uid": str(uuid.uuid4()), "desiredAPIVersion": api_version, "objects": batch}
                reply = await self.call(webhook["clientConfig"], {**review, "request": request}, _CONVERSION_TIMEOUT)
                results += _converted(request, reply.get("response"))
        except (StatusError, _InvalidResponseError) as error:
            if isinstance(error, StatusError) and error.reason == Reason.TOO_MANY_REQUESTS:
                raise
            kind = waiting[0].get("kind", "")
            raise errors.internal(f"conversion webhook for {api_version}, Kind={kind} failed: {error}") from None
        converted = iter(results)
        return [d if d.get("apiVersion") == api_version else next(converted) for d in documents]


def _batches(documents: list[Document]) -> Iterator[list[Document]]:
    batch: list[Document] = []
    size = 0
    for document in documents:
        batch.append(document)
        if (size := size + len(msgspec.json.encode(document))) >= _CONVERSION_BATCH_BYTES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


class _InvalidResponseError(Exception):
    """A webhook's response is invalid; the message says why."""


def _converted(request: Document, response: Any) -> list[Document]:
    """The converted objects of an answer, in the order of the request's."""
    if not isinstance(response, dict) or response.get("uid") != request["uid"]:
        raise _InvalidResponseError("the response has a missing or wrong uid")
    result = response.get("result")
    result = result if isinstance(result, dict) else {}
    if result.get("status") != "Success":
        raise _InvalidResponseError(str(result.get("message") or "it gives no reason"))
    converted_objects = response.get("convertedObjects")
    if not isinstance(converted_objects, list) or len(converted_objects) != len(request["objects"]):
        raise _InvalidResponseError(f"{len(request['objects'])} objects were sent, but a different number came back")
    return [
        _checked_object(old, new, request["desiredAPIVersion"])
        for old, new in zip(request["objects"], converted_objects, strict=True)
    ]


def _checked_object(old: Document, new: Any, api_version: str) -> Document:
    """The converted object, after checking that its identity is unchanged."""
    if not isinstance(new, dict) or not isinstance(new.get("metadata"), dict):
        raise _InvalidResponseError("a converted object has no metadata")
    before, after = old.get("metadata") or {}, new["metadata"]
    if (new.get("apiVersion"), new.get("kind")) != (api_version, old.get("kind")):
        raise _InvalidResponseError(f"an object came back as {new.get('apiVersion')}, Kind={new.get('kind')}")
    if any(before.get(key) != after.get(key) for key in ("name", "namespace", "uid")):
        raise _InvalidResponseError("name, namespace and uid of an object must not change")
    try:
        for key in _CHANGEABLE:
            msgspec.convert(after.get(key) or {}, dict[str, str])
    except msgspec.ValidationError:
        raise _InvalidResponseError("labels and annotations must be maps of strings") from None
    kept = {key: value for key, value in before.items() if key not in _CHANGEABLE}
    return {**new, "metadata": {**kept, **{key: after[key] for key in _CHANGEABLE if after.get(key)}}}
