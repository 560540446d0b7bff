"""Admission webhooks: other programs change or refuse writes."""

from __future__ import annotations

import asyncio
import base64
import binascii
import logging
import uuid
from collections.abc import Mapping
from typing import Any

import msgspec

from kybern.api import errors, names
from kybern.api.errors import Reason, StatusError
from kybern.api.kind import Registry, Resource
from kybern.api.kinds.admissionregistration import MUTATING_WEBHOOKS, VALIDATING_WEBHOOKS
from kybern.api.metadata import copy_json
from kybern.api.patch.json_patch import apply_operations
from kybern.document import Document
from master import audit_annotations
from master.admission.attributes import AdmissionRequest, Operation
from master.admission.webhook import matching, versioned_attributes
from master.auth.authorizer import Authorizer
from master.storage.lookup import Lookup
from master.webhooks import Webhooks

log = logging.getLogger(__name__)


_OPTIONS = {Operation.CREATE: "CreateOptions", Operation.UPDATE: "UpdateOptions", Operation.DELETE: "DeleteOptions"}
_MAX_WARNINGS = 10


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
        view = await versioned_attributes.in_version(request, version)
        if not webhook.get("matchConditions"):
            return view
        activation = matching.variables(view, self._lookup, self._authorizer)
        try:
            return view if await matching.by_conditions(webhook["matchConditions"], activation) else None
        except matching.ConditionError as error:
            if webhook.get("failurePolicy") == "Ignore":
                return None
            raise _failed(webhook, str(error)) from None

    async def call(self, webhook: Mapping[str, Any], request: AdmissionRequest) -> Document:
        """Call a webhook and return its response; empty if the call failed and the failure policy is Ignore.

        Raises:
            StatusError: when it refuses, or does not answer.
        """
        uid = str(uuid.uuid4())
        version = next(v for v in webhook["admissionReviewVersions"] if v in ("v1", "v1beta1"))
        body = {
            "apiVersion": f"admission.k8s.io/{version}",
            "kind": "AdmissionReview",
            "request": {
                **matching.request_document(request, uid),
                "object": request.document,
                "oldObject": request.old,
                "options": _options(request.verb),
            },
        }
        try:
            review = await self._webhooks.call(webhook["clientConfig"], body, webhook.get("timeoutSeconds") or 10)
            response = review.get("response")
            if not isinstance(response, dict) or response.get("uid") != uid:
                raise errors.internal("the response has a missing or wrong uid")
            _check_types(response)
        except StatusError as error:
            if error.reason == Reason.TOO_MANY_REQUESTS:
                # The webhook was not called, and load must not be a way around it.
                raise
            if webhook.get("failurePolicy") == "Ignore":
                log.warning("ignoring failed admission webhook %s: %s", webhook["name"], error)
                return {}
            raise _failed(webhook, str(error)) from None
        texts = [str(w)[:256] for w in (response.get("warnings") or ())[:_MAX_WARNINGS]]
        request.warnings += texts
        _annotate(webhook["name"], response.get("auditAnnotations"))
        if not response.get("allowed"):
            raise _denied(webhook, response.get("status") or {})
        return response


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


def _options(verb: Operation) -> Document | None:
    kind = _OPTIONS.get(verb)
    return {"apiVersion": "meta.k8s.io/v1", "kind": kind} if kind else None


def _failed(webhook: Mapping[str, Any], reason: str) -> StatusError:
    return errors.internal(f'failed calling webhook "{webhook["name"]}": {reason}')


def _denied(webhook: Mapping[str, Any], status: Mapping[str, Any]) -> StatusError:
    reason, text = status.get("reason"), status.get("message")
    detail = f": {text}" if text else f": {reason}" if reason else " without explanation"
    code = status.get("code")
    code = code if isinstance(code, int) and 400 <= code < 600 else 400
    message = f'admission webhook "{webhook["name"]}" denied the request{detail}'
    return StatusError(code, str(reason or ""), message)


class MutatingWebhookAdmission:
    """Webhooks that may change the object: one after the other, each sees what the earlier ones did."""

    def __init__(self, lookup: Lookup, webhooks: Webhooks, authorizer: Authorizer, registry: Registry) -> None:
        self._dispatcher = WebhookDispatcher(lookup, webhooks, authorizer, registry, MUTATING_WEBHOOKS)

    async def admit(self, request: AdmissionRequest) -> None:
        """Call each webhook, and reinvoke those that ask for it if a later one changed the object."""
        webhooks = self._dispatcher.registered(request)
        called: list[int] = []
        changed_after: list[int] = []
        for index, webhook in enumerate(webhooks):
            # Matched one by one: an earlier webhook may have set the label that this one selects.
            view = await self._dispatcher.view(webhook, request)
            if view is None:
                continue
            if await self._mutate(webhook, request, view, f"round_0_index_{index}"):
                changed_after = list(called)
            called.append(index)
        for index in changed_after:
            webhook = webhooks[index]
            if webhook.get("reinvocationPolicy") == "IfNeeded" and (
                view := await self._dispatcher.view(webhook, request)
            ):
                await self._mutate(webhook, request, view, f"round_1_index_{index}")

    async def _mutate(
        self, webhook: Mapping[str, Any], request: AdmissionRequest, view: AdmissionRequest, call: str
    ) -> bool:
        response = await self._dispatcher.call(webhook, view)
        mutated = False
        if not response:
            audit_annotations.add(f"failed-open.mutation.webhook.admission.k8s.io/{call}", webhook["name"])
        elif response.get("patch") and view.document is not None and view.verb is not Operation.CONNECT:
            try:
                # Go encodes an empty list of operations as null.
                patch = msgspec.json.decode(base64.b64decode(response["patch"])) or []
                _record(webhook, audit_annotations.WEBHOOK_PATCH + call, patch=patch, patchType="JSONPatch")
                mutated = await versioned_attributes.change(
                    request, view, apply_operations(copy_json(view.document), patch)
                )
            except (StatusError, binascii.Error, msgspec.DecodeError, TypeError) as error:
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
