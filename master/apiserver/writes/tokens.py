"""The subresource `serviceaccounts/token`: tokens on request."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from typing import Any

from kybern import reasons
from kybern.api import errors, resources
from kybern.api.defaults import config
from kybern.api.errors import Cause, CauseType
from kybern.api.metadata import encode
from kybern.api.records.users import makers
from kybern.api.records.users.credentials import REMOVED, USERS_NAMESPACE
from kybern.api.records.users.makers import Made, MadeKind, Makers
from kybern.api.resources import Resource
from kybern.api.schema import load_kind
from kybern.api.validation.gaps import gaps_in
from kybern.clock import rfc3339
from kybern.document import Document
from kybern.pki import GROUP_MASTERS
from master.apiserver import bodies
from master.apiserver.registry.context import ServerContext
from master.auth.attributes import AccessRequest
from master.auth.authenticator import user_of
from master.auth.node_authorizer import token_audiences
from master.auth.service_account_tokens import BoundObject, TokenSubject
from master.auth.users import CONTROLLERS, node_name
from master.interface import Anchor, Body, Target, User, WriteOptions, Written
from master.storage.entry import Entry

TOKEN_REQUEST = Resource("authentication.k8s.io", "v1", "TokenRequest", "tokenrequests")
_MIN_EXPIRATION_SECONDS = 600
_MAX_EXPIRATION_SECONDS = 1 << 32
# The verb by which a role grants nodes further audiences; the audience is the resource.
_ANY_AUDIENCE = "request-serviceaccounts-token-audience"
_BINDABLE: Mapping[str, Resource] = {
    "Pod": resources.PODS,
    "Secret": resources.SECRETS,
    "Node": resources.NODES,
}


def is_for_own_account(user: User, target: Target) -> bool:
    """Whether a user of `kybern user` asks for a token of the own account, with a token that is bound to no object."""
    if (target.resource, target.subresource) != (resources.SERVICE_ACCOUNTS, "token"):
        return False
    account = Anchor(target.resource.plural, USERS_NAMESPACE, target.name, user.uid)
    return target.namespace == USERS_NAMESPACE and user.anchors == (account,)


class TokenIssuer:
    """Answers TokenRequests."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context

    async def issue(self, user: User, target: Target, body: Body, options: WriteOptions) -> Written:
        """A token of the service account that `target` names, bound to the object that the request names."""
        request, complaints = bodies.read(body)
        schema = load_kind(TOKEN_REQUEST.group, TOKEN_REQUEST.version, TOKEN_REQUEST.kind)
        # The definition demands audiences, the API server does not.
        request.setdefault("spec", {}).setdefault("audiences", [])
        warnings = (*bodies.conform(TOKEN_REQUEST, schema, request, options, complaints), *gaps_in(schema, request))
        bodies.check_name(target, request)
        config.token_request(request)
        spec = request["spec"]
        seconds = int(spec["expirationSeconds"])
        if is_for_own_account(user, target) and not self._gives_nothing_more(user, spec):
            await self._context.authorize(user, "create", target)
        _check_seconds(seconds)
        reference = spec.get("boundObjectRef") or {}
        # Reads that begin together share one round trip to the store.
        account, bound = await asyncio.gather(
            self._context.lookup.fresh(resources.SERVICE_ACCOUNTS, target.namespace, target.name),
            self._bound_object(target, reference),
        )
        subject = await self._subject(user, target, reference, account, bound)
        if (uid := (request.get("metadata") or {}).get("uid")) and uid != subject.account.uid:
            text = f"the UID in the token request ({uid}) does not match that of the service account"
            raise errors.conflict("serviceaccounts", "", target.name, text)
        if node_name(user):
            assert bound is not None  # noqa: S101 - a node's subject has a pod
            await self._check_audiences(user, target, bound, spec.get("audiences") or [""])
        spec["audiences"] = spec.get("audiences") or [self._context.signer.issuer]
        # A user who impersonates a node has no certified hosts.
        if self._context.signer.only_for_nodes and not user.certified_hosts:
            raise errors.unavailable("no tokens are issued until the replacement of the cluster's CAs has finished")
        subject = replace(subject, makers=self._context.standing.binding(_makers(user, subject, bound)))
        accepted = self._context.signer.accepted_for(subject, spec["audiences"], seconds)
        longest = int(self._context.settings.current.max_token_ttl) or _MAX_EXPIRATION_SECONDS
        if seconds > longest and not _fills_secret(user, subject):
            text = f"requested expiration of {seconds} seconds shortened to {longest} seconds (max_token_ttl)"
            warnings = (*warnings, text)
            spec["expirationSeconds"] = accepted = seconds = longest
        elif subject.makers or not node_name(user):
            # Only a node gets the extended life of a pod's token regardless of the maximum.
            accepted = max(seconds, min(accepted, longest))
        if not node_name(user) or subject.makers:
            warnings = (*warnings, *await self._record(user, subject, accepted))
        token = self._context.signer.sign(subject, spec["audiences"], accepted)
        answer = self._answer(target, request, token, timedelta(seconds=seconds))
        return Written(answer, created=True, warnings=warnings)

    def _gives_nothing_more(self, user: User, spec: Document) -> bool:
        """Whether a token would be for the API alone, and expire no later than the token with which the user asks.

        Such a token of the own account needs no role. `kybern dashboard` asks for one, to keep the long-lived token
        out of the browser.
        """
        expires = self._context.clock.now().timestamp() + int(spec["expirationSeconds"])
        is_plain = not spec.get("audiences") and not spec.get("boundObjectRef")
        return is_plain and user.expires is not None and expires <= user.expires

    async def _record(self, user: User, subject: TokenSubject, seconds: int) -> list[str]:
        """List a token among what its makers have made, or return a warning. One that is void is not issued."""
        holder, name = user_of(subject), subject.account.name
        try:
            await self._context.standing.check(holder)
        except errors.StatusError as error:
            if error.reason != errors.Reason.UNAUTHORIZED:
                raise
            raise errors.forbidden("serviceaccounts", "", name, REMOVED) from error
        if subject.makers and not _fills_secret(user, subject):
            expires = rfc3339(self._context.clock.now() + timedelta(seconds=seconds))
            made = Made(MadeKind.TOKEN, f"{subject.namespace}/{name}", holder.makers, expires)
            try:
                await self._context.ledgers.record(made)
            except errors.StatusError as error:
                # People must be able to log in and make room.
                if all(cause.reason != reasons.STORE_FULL for cause in error.causes):
                    raise
                return ["the store is full, so `kybern user remove` will revoke this token without listing it"]
        return []

    async def _bound_object(self, target: Target, reference: Mapping[str, Any]) -> Entry | None:
        if (resource := _BINDABLE.get(str(reference.get("kind")))) is None:
            return None
        namespace = target.namespace if resource.namespaced else ""
        return await self._context.lookup.fresh(resource, namespace, str(reference.get("name") or ""))

    async def _check_audiences(self, user: User, target: Target, pod: Entry, audiences: Sequence[str]) -> None:
        """A node gets the tokens that the pod's volumes ask for, not one for any service that trusts the cluster."""
        lookup = self._context.lookup
        if not set(audiences) <= token_audiences(lookup, pod):
            # A claim may have been bound a moment ago.
            await lookup.catch_up()
        for audience in sorted(set(audiences) - token_audiences(lookup, pod)):
            access = AccessRequest(user, _ANY_AUDIENCE, Resource("", "v1", "", audience), target.namespace, target.name)
            if not (await self._context.authorizer.decide(access)).allowed:
                text = f'audience "{audience}" not found in pod spec volume, {user.name} may not request tokens for it'
                raise errors.forbidden("serviceaccounts", "", target.name, text)

    def _answer(self, target: Target, request: Document, token: str, lifetime: timedelta) -> bytes:
        now = self._context.clock.now()
        metadata = {"name": target.name, "namespace": target.namespace, "creationTimestamp": rfc3339(now)}
        return encode(
            {
                "apiVersion": TOKEN_REQUEST.api_version,
                "kind": TOKEN_REQUEST.kind,
                "metadata": metadata,
                "spec": request["spec"],
                "status": {"token": token, "expirationTimestamp": rfc3339(now + lifetime)},
            }
        )

    async def _subject(
        self, user: User, target: Target, reference: Mapping[str, Any], account: Entry | None, entry: Entry | None
    ) -> TokenSubject:
        """`entry` is the object that `reference` names."""
        if account is None:
            raise errors.not_found("serviceaccounts", "", target.name)
        bound = BoundObject(target.name, account.document()["metadata"]["uid"])
        node = node_name(user)
        if node and reference.get("kind") != "Pod":
            raise errors.forbidden("serviceaccounts", "", target.name, "node requested token not bound to a pod")
        if not reference:
            return TokenSubject(target.namespace, bound)
        kind, name = str(reference.get("kind") or ""), str(reference.get("name") or "")
        resource = _BINDABLE.get(kind)
        if resource is None:
            text = f"cannot bind token for serviceaccount {target.name!r} to object of type {kind!r}"
            raise errors.bad_request(text)
        if entry is None:
            raise errors.not_found(resource.plural, resource.group, name)
        document = entry.document()
        uid = document["metadata"]["uid"]
        if reference.get("uid") and reference["uid"] != uid:
            text = (
                f"the UID in the bound object reference ({reference['uid']}) does not match the UID in record ({uid})"
            )
            raise errors.conflict(resource.plural, resource.group, name, text)
        if resource == resources.PODS:
            subject = await self._of_pod(target, bound, document, node)
            if node and not reference.get("uid"):
                text = "node requested token with a pod binding without a uid"
                raise errors.forbidden("serviceaccounts", "", target.name, text)
            return subject
        other = BoundObject(name, uid)
        if resource == resources.NODES:
            return TokenSubject(target.namespace, bound, node=other)
        return TokenSubject(target.namespace, bound, secret=other)

    async def _of_pod(self, target: Target, account: BoundObject, pod: Document, node: str) -> TokenSubject:
        name, spec = pod["metadata"]["name"], pod.get("spec") or {}
        if spec.get("serviceAccountName") != target.name:
            text = f"cannot bind token for serviceaccount {target.name!r} to pod running with a different one"
            raise errors.bad_request(text)
        pod_node = spec.get("nodeName") or ""
        if node and pod_node != node:
            text = "node requested token bound to a pod scheduled on a different node"
            raise errors.forbidden("serviceaccounts", "", target.name, text)
        entry = await self._context.lookup.get(resources.NODES, "", pod_node) if pod_node else None
        bound_node = BoundObject(pod_node, entry.document()["metadata"]["uid"]) if entry is not None else None
        return TokenSubject(target.namespace, account, BoundObject(name, pod["metadata"]["uid"]), bound_node)


def _makers(user: User, subject: TokenSubject, bound: Entry | None) -> Makers:
    """Who has asked for a token. The controller that fills a Secret asks on behalf of those who have made that."""
    if bound is not None and _fills_secret(user, subject):
        return makers.annotated(bound.document()["metadata"].get("annotations"))
    return user.makers


def _fills_secret(user: User, subject: TokenSubject) -> bool:
    """Whether a token is for a Secret of the type service-account-token, whose token lasts as long as it does."""
    is_controller = user.name == CONTROLLERS.name or GROUP_MASTERS in user.groups
    return is_controller and not user.makers and subject.secret is not None


def _check_seconds(seconds: int) -> None:
    text = ""
    if seconds < _MIN_EXPIRATION_SECONDS:
        text = "may not specify a duration less than 10 minutes"
    elif seconds > _MAX_EXPIRATION_SECONDS:
        text = "may not specify a duration larger than 2^32 seconds"
    if text:
        cause = Cause("spec.expirationSeconds", f"Invalid value: {seconds}: {text}", CauseType.INVALID)
        raise errors.invalid(TOKEN_REQUEST.kind, TOKEN_REQUEST.group, "", [cause])
