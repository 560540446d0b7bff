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
from kybern.api.kinds.admission import MUTATING_WEBHOOKS, VALIDATING_WEBHOOKS
from kybern.api.kinds.kind import Registry, Resource
from kybern.api.metadata import copy_json
from kybern.api.patch.operations import apply_operations
from master import audit_annotations
from master.admission import matching, views
from master.admission.request import Admission, Verb
from master.auth.authorizer import Authorizer
from master.storage.lookup import Lookup
from master.webhooks import Webhooks

log = logging.getLogger(__name__)

Document = dict[str, Any]

_OPTIONS = {Verb.CREATE: "CreateOptions", Verb.UPDATE: "UpdateOptions", Verb.DELETE: "DeleteOptions"}
_MOST_WARNINGS = 10


class Hooks:
    """Asks the webhooks of one kind of configuration. They are read from the watch cache at each write."""

    def __init__(
        self, lookup: Lookup, webhooks: Webhooks, authorizer: Authorizer, registry: Registry, configurations: Resource
    ) -> None:
        self._registry = registry
        self._lookup = lookup
        self._authorizer = authorizer
        self._webhooks = webhooks
        self._configurations = configurations

    def registered(self, request: Admission) -> list[Mapping[str, Any]]:
        """The webhooks that might be asked, in the order of their configurations' names."""
        found = []
        for entry in self._lookup.all(self._configurations):
            if entry.notes is None:
                entry.notes = [{**it, "configuration": entry.name} for it in entry.document().get("webhooks") or ()]
            found += entry.notes
        return [] if found and matching.exempt(request) else found

    async def view(self, webhook: Mapping[str, Any], request: Admission) -> Admission | None:
        """The request in the version that a webhook expects; None if the webhook does not match.

        Raises:
            StatusError: 500 when a match condition fails and the failure policy is Fail.
        """
        version = matching.by_rule(webhook.get("rules") or (), webhook.get("matchPolicy"), request, self._registry)
        if version is None or not matching.by_labels(webhook, request, self._lookup):
            return None
        view = await views.in_version(request, version)
        if not webhook.get("matchConditions"):
            return view
        seen = matching.variables(view, self._lookup, self._authorizer)
        try:
            return view if await matching.by_conditions(webhook["matchConditions"], seen) else None
        except matching.ConditionError as error:
            if webhook.get("failurePolicy") == "Ignore":
                return None
            raise _failed(webhook, str(error)) from None

    async def ask(self, webhook: Mapping[str, Any], request: Admission) -> Document:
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
            answer = await self._webhooks.call(webhook["clientConfig"], body, webhook.get("timeoutSeconds") or 10)
            response = answer.get("response")
            if not isinstance(response, dict) or response.get("uid") != uid:
                raise errors.internal("the response has a missing or wrong uid")
        except StatusError as error:
            if webhook.get("failurePolicy") == "Ignore":
                log.warning("ignoring failed admission webhook %s: %s", webhook["name"], error)
                return {}
            raise _failed(webhook, str(error)) from None
        texts = [str(w)[:256] for w in response.get("warnings") or ()]
        request.warnings += texts[:_MOST_WARNINGS]
        _annotate(webhook["name"], response.get("auditAnnotations"))
        if not response.get("allowed"):
            raise _denied(webhook, response.get("status") or {})
        return response


def _annotate(webhook: str, annotations: Any) -> None:
    for key, value in annotations.items() if isinstance(annotations, dict) else ():
        if isinstance(value, str) and not names.qualified(f"{webhook}/{key}"):
            audit_annotations.add(f"{webhook}/{key}", value, replace=False)


def _record(webhook: Mapping[str, Any], key: str, **facts: Any) -> None:
    record = {"configuration": webhook["configuration"], "webhook": webhook["name"], **facts}
    audit_annotations.add(key, msgspec.json.encode(record).decode())


def _options(verb: Verb) -> Document | None:
    kind = _OPTIONS.get(verb)
    return {"apiVersion": "meta.k8s.io/v1", "kind": kind} if kind else None


def _failed(webhook: Mapping[str, Any], why: str) -> StatusError:
    return errors.internal(f'failed calling webhook "{webhook["name"]}": {why}')


def _denied(webhook: Mapping[str, Any], status: Mapping[str, Any]) -> StatusError:
    reason, text = status.get("reason"), status.get("message")
    known = f": {text}" if text else f": {reason}" if reason else " without explanation"
    code = status.get("code")
    code = code if isinstance(code, int) and 400 <= code < 600 else 403
    message = f'admission webhook "{webhook["name"]}" denied the request{known}'
    return StatusError(code, str(reason) if reason else Reason.FORBIDDEN, message)


class MutatingHooks:
    """Webhooks that may change the object: one after the other, each sees what the earlier ones did."""

    def __init__(self, lookup: Lookup, webhooks: Webhooks, authorizer: Authorizer, registry: Registry) -> None:
        self._hooks = Hooks(lookup, webhooks, authorizer, registry, MUTATING_WEBHOOKS)

    async def admit(self, request: Admission) -> None:
        """Call each webhook, and reinvoke those that ask for it if a later one changed the object."""
        webhooks = self._hooks.registered(request)
        asked: list[int] = []
        changed_after: list[int] = []
        for index, webhook in enumerate(webhooks):
            # Matched one by one: an earlier webhook may have set the label that this one selects.
            view = await self._hooks.view(webhook, request)
            if view is None:
                continue
            if await self._mutate(webhook, request, view, f"round_0_index_{index}"):
                changed_after = list(asked)
            asked.append(index)
        for index in changed_after:
            webhook = webhooks[index]
            if webhook.get("reinvocationPolicy") == "IfNeeded" and (view := await self._hooks.view(webhook, request)):
                await self._mutate(webhook, request, view, f"round_1_index_{index}")

    async def _mutate(self, webhook: Mapping[str, Any], request: Admission, view: Admission, call: str) -> bool:
        response = await self._hooks.ask(webhook, view)
        mutated = False
        if not response:
            audit_annotations.add(f"failed-open.mutation.webhook.admission.k8s.io/{call}", webhook["name"])
        elif response.get("patch") and view.document is not None and view.verb is not Verb.CONNECT:
            try:
                # Go encodes an empty list of operations as null.
                patch = msgspec.json.decode(base64.b64decode(response["patch"])) or []
                _record(webhook, audit_annotations.WEBHOOK_PATCH + call, patch=patch, patchType="JSONPatch")
                mutated = await views.change(request, view, apply_operations(copy_json(view.document), patch))
            except (StatusError, binascii.Error, msgspec.DecodeError, TypeError) as error:
                raise _failed(webhook, f"its patch cannot be applied: {error}") from None
        _record(webhook, f"mutation.webhook.admission.k8s.io/{call}", mutated=mutated)
        return mutated


class ValidatingHooks:
    """Calls validating webhooks in parallel; any one can deny the request."""

    def __init__(self, lookup: Lookup, webhooks: Webhooks, authorizer: Authorizer, registry: Registry) -> None:
        self._hooks = Hooks(lookup, webhooks, authorizer, registry, VALIDATING_WEBHOOKS)

    async def admit(self, request: Admission) -> None:
        """Ask them."""
        relevant = [(w, v) for w in self._hooks.registered(request) if (v := await self._hooks.view(w, request))]
        if not relevant:
            return
        answers = await asyncio.gather(*(self._hooks.ask(w, view) for w, view in relevant), return_exceptions=True)
        for index, (webhook, _) in enumerate(relevant):
            if not answers[index]:
                key = f"failed-open.validating.webhook.admission.k8s.io/round_0_index_{index}"
                audit_annotations.add(key, webhook["name"])
        for answer in answers:
            if isinstance(answer, BaseException):
                raise answer
