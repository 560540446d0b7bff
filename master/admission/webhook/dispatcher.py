"""Admission webhooks: other programs change or refuse writes."""

from __future__ import annotations

import asyncio
import base64
import logging
import uuid
from collections.abc import Mapping
from typing import Any

import msgspec

from kybern.api import errors
from kybern.api.errors import MAX_CAUSES, Cause, Reason, StatusError
from kybern.api.kind import Registry, Resource
from kybern.api.kinds.admissionregistration import MUTATING_WEBHOOKS, VALIDATING_WEBHOOKS
from kybern.api.metadata import copy_json
from kybern.api.patch.json_patch import apply_operations
from kybern.api.reporting import brief
from kybern.api.syntax import names
from kybern.document import Document
from kybern.findings import Ref
from master import audit_annotations
from master.admission import skipped
from master.admission.attributes import AdmissionRequest, Operation
from master.admission.webhook import matching, versioned_attributes
from master.auth.authorizer import Authorizer
from master.explain.webhooks import refusing
from master.storage.entry import Entry
from master.storage.lookup import Lookup
from master.webhooks import FailingCalls, Webhooks, lacks_backend

log = logging.getLogger(__name__)


# Characters of one webhook's warnings. As in Kubernetes, each is shortened only if they are too long together.
_MAX_WARNINGS_LENGTH = 4096
_SHORT_WARNING_LENGTH = 256


class _Details(msgspec.Struct):
    """Those of a refusal. kubectl prints an invalid object's causes, not the message."""

    name: str = ""
    group: str = ""
    kind: str = ""
    causes: list[dict[str, str]] = []


class WebhookDispatcher:
    """Asks the webhooks of one kind of configuration. They are read from the watch cache at each write."""

    def __init__(
        self, lookup: Lookup, webhooks: Webhooks, authorizer: Authorizer, registry: Registry, configurations: Resource
    ) -> None:
        self._registry = registry
        self._lookup = lookup
        self._authorizer = authorizer
        self._webhooks = webhooks
        self._configurations = configurations
        self._mutating = configurations is MUTATING_WEBHOOKS
        # By configuration, the webhook that its finding is about.
        self._skipped: dict[str, str] = {}
        self._failing = FailingCalls()
        lookup.follow(configurations, self._on_change)

    def _on_change(self, old: Entry | None, _: Entry | None) -> None:
        if old is not None:
            self._failing.forget(old.name)

    def registered(self, request: AdmissionRequest) -> list[Mapping[str, Any]]:
        """The webhooks that might be asked, in the order of their configurations' names."""
        webhooks: list[Mapping[str, Any]] = []
        if matching.exempt(request):
            return webhooks
        for entry in self._lookup.complete(self._configurations):
            if entry.notes is None:
                entry.notes = [
                    {**webhook, "configuration": entry.name} for webhook in entry.document().get("webhooks") or ()
                ]
            webhooks += entry.notes
        return webhooks

    async def view(self, webhook: Mapping[str, Any], request: AdmissionRequest) -> AdmissionRequest | None:
        """The request in the version that a webhook expects; None if the webhook does not match.

        Raises:
            StatusError: 500 when a match condition fails and the failure policy is Fail.
        """
        version = matching.by_rule(webhook.get("rules") or (), webhook.get("matchPolicy"), request, self._registry)
        if version is None or not matching.by_labels(webhook, request, self._lookup):
            return None
        in_version = versioned_attributes.for_mutation if self._mutating else versioned_attributes.in_version
        view = await in_version(request, version)
        if not webhook.get("matchConditions"):
            return view
        activation = matching.variables(view, self._lookup, self._authorizer)
        try:
            return view if await matching.by_conditions(webhook["matchConditions"], activation) else None
        except matching.ConditionError as error:
            if webhook.get("failurePolicy") == "Ignore":
                self._skip(webhook, str(error))
                return None
            raise _failed(webhook, str(error)) from None

    async def call(self, webhook: Mapping[str, Any], request: AdmissionRequest) -> Document:
        """Call a webhook and return its response, with the patch decoded; empty if a failure is to be ignored.

        Raises:
            StatusError: when it refuses, or does not answer.
        """
        uid = str(uuid.uuid4())
        version = next(v for v in webhook["admissionReviewVersions"] if v in ("v1", "v1beta1"))
        body = {
            "apiVersion": f"admission.k8s.io/{version}",
            "kind": "AdmissionReview",
            "request": {
                "options": None,
                **matching.request_document(request, uid),
                "object": request.document,
                "oldObject": request.old,
            },
        }
        try:
            review = await self._webhooks.call(webhook["clientConfig"], body, webhook.get("timeoutSeconds") or 10)
            response = review.get("response")
            if not isinstance(response, dict) or response.get("uid") != uid:
                raise errors.internal("the response has a missing or wrong uid")
            _check_types(response)
            if self._mutating and response.get("allowed") and response.get("patch"):
                response["patch"] = _operations(response["patch"])
        except StatusError as error:
            if error.reason == Reason.TOO_MANY_REQUESTS:
                # The webhook was not called, and load must not be a way around it.
                raise
            if webhook.get("failurePolicy") == "Ignore":
                log.warning("ignoring failed admission webhook %s: %s", webhook["name"], error)
                if not lacks_backend(error):
                    self._skip(webhook, str(error))
                return {}
            owner = Ref(self._configurations.kind, webhook["configuration"])
            self._failing.failed(owner.name, webhook["name"], refusing(owner, webhook["name"], brief(error)), error)
            raise _failed(webhook, str(error)) from None
        self._failing.passed(webhook["configuration"], webhook["name"])
        if self._skipped.get(webhook["configuration"]) == webhook["name"]:
            del self._skipped[webhook["configuration"]]
            skipped.resolve(self._configurations, webhook["configuration"])
        request.warnings += _warnings(response.get("warnings") or [])
        _annotate(webhook["name"], response.get("auditAnnotations"))
        if not response.get("allowed"):
            raise _denied(webhook, response.get("status") or {})
        return response

    def _skip(self, webhook: Mapping[str, Any], why: str) -> None:
        self._skipped[webhook["configuration"]] = webhook["name"]
        skipped.report(self._configurations, webhook["configuration"], f"The webhook {webhook['name']}", why)


def _check_types(response: Document) -> None:
    for name, expected in (("allowed", bool), ("status", dict), ("warnings", list), ("patch", str)):
        if not isinstance(response.get(name), expected | None):
            raise errors.internal(f"response.{name} has the wrong type")


def _annotate(webhook: str, annotations: Any) -> None:
    for key, value in annotations.items() if isinstance(annotations, dict) else ():
        if isinstance(value, str) and not names.qualified(f"{webhook}/{key}"):
            audit_annotations.add(f"{webhook}/{key}", value, replace=False)


def _record(webhook: Mapping[str, Any], key: str, **facts: Any) -> None:
    record = {"configuration": webhook["configuration"], "webhook": webhook["name"], **facts}
    audit_annotations.add(key, msgspec.json.encode(record).decode())


def _operations(patch: str) -> list[Document]:
    try:
        # Go encodes an empty list of operations as null.
        operations: list[Document] | None = msgspec.json.decode(base64.b64decode(patch), type=list[Document] | None)
    except (ValueError, msgspec.DecodeError, RecursionError) as error:
        raise errors.internal(f"its patch cannot be applied: {error}") from None
    return operations or []


def _warnings(sent: list[Any]) -> list[str]:
    texts = [str(text) for text in sent[:_MAX_WARNINGS_LENGTH] if text]
    if sum(map(len, texts)) <= _MAX_WARNINGS_LENGTH:
        return texts
    return [text[:_SHORT_WARNING_LENGTH] for text in texts[: _MAX_WARNINGS_LENGTH // _SHORT_WARNING_LENGTH]]


def _failed(webhook: Mapping[str, Any], reason: str) -> StatusError:
    return errors.internal(f'failed calling webhook "{webhook["name"]}": {reason}')


def _denied(webhook: Mapping[str, Any], status: Mapping[str, Any]) -> StatusError:
    reason, text = status.get("reason"), status.get("message")
    detail = f": {text}" if text else f": {reason}" if reason else " without explanation"
    code = status.get("code")
    code = code if isinstance(code, int) and 400 <= code < 600 else 400
    message = f'admission webhook "{webhook["name"]}" denied the request{detail}'
    try:
        details = msgspec.convert(status.get("details") or {}, _Details)
    except msgspec.ValidationError:
        details = _Details()
    causes = [Cause(c.get("field", ""), c.get("message", ""), c.get("reason", "")) for c in details.causes[:MAX_CAUSES]]
    return StatusError(code, str(reason or ""), message, details.name, details.group, details.kind, causes=causes)


class MutatingWebhookAdmission:
    """Webhooks that may change the object: one after the other, each sees what the earlier ones did."""

    def __init__(self, lookup: Lookup, webhooks: Webhooks, authorizer: Authorizer, registry: Registry) -> None:
        self._dispatcher = WebhookDispatcher(lookup, webhooks, authorizer, registry, MUTATING_WEBHOOKS)

    async def admit(self, request: AdmissionRequest) -> None:
        """Call each webhook, and reinvoke those that ask for it if another has changed the object since."""
        webhooks = self._dispatcher.registered(request)
        changes = 0
        # By index, the number of changes that a webhook has seen or made.
        seen: dict[int, int] = {}
        for index, webhook in enumerate(webhooks):
            # Matched one by one: an earlier webhook may have set the label that this one selects.
            view = await self._dispatcher.view(webhook, request)
            if view is None:
                continue
            changes += await self._mutate(webhook, request, view, f"round_0_index_{index}")
            if webhook.get("reinvocationPolicy") == "IfNeeded":
                seen[index] = changes
        for index, known in seen.items():
            if known < changes and (view := await self._dispatcher.view(webhooks[index], request)):
                changes += await self._mutate(webhooks[index], request, view, f"round_1_index_{index}")

    async def _mutate(
        self, webhook: Mapping[str, Any], request: AdmissionRequest, view: AdmissionRequest, call: str
    ) -> bool:
        response = await self._dispatcher.call(webhook, view)
        mutated = False
        if not response:
            audit_annotations.add(f"failed-open.mutation.webhook.admission.k8s.io/{call}", webhook["name"])
        elif (patch := response.get("patch")) and view.document is not None and view.verb is not Operation.CONNECT:
            try:
                _record(webhook, audit_annotations.WEBHOOK_PATCH + call, patch=patch, patchType="JSONPatch")
                mutated = await versioned_attributes.change(
                    request, view, apply_operations(copy_json(view.document), patch)
                )
            except (StatusError, TypeError) as error:
                raise _failed(webhook, f"its patch cannot be applied: {error}") from None
        _record(webhook, f"mutation.webhook.admission.k8s.io/{call}", mutated=mutated)
        return mutated


class ValidatingWebhookAdmission:
    """Calls validating webhooks in parallel; any one can deny the request."""

    def __init__(self, lookup: Lookup, webhooks: Webhooks, authorizer: Authorizer, registry: Registry) -> None:
        self._dispatcher = WebhookDispatcher(lookup, webhooks, authorizer, registry, VALIDATING_WEBHOOKS)

    async def admit(self, request: AdmissionRequest) -> None:
        """Ask them."""
        relevant = [
            (w, v) for w in self._dispatcher.registered(request) if (v := await self._dispatcher.view(w, request))
        ]
        if not relevant:
            return
        outcomes = await asyncio.gather(
            *(self._dispatcher.call(w, view) for w, view in relevant), return_exceptions=True
        )
        for index, (webhook, _) in enumerate(relevant):
            if not outcomes[index]:
                key = f"failed-open.validating.webhook.admission.k8s.io/round_0_index_{index}"
                audit_annotations.add(key, webhook["name"])
        for review in outcomes:
            if isinstance(review, BaseException):
                raise review
