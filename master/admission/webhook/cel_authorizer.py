"""The variable `authorizer` of policies and match conditions.

Expressions are synchronous and the authorizer is not. So an expression that makes a new check is aborted, and evaluated
again once the decision is known.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from kybern.api import cel
from kybern.api.cel import BudgetError
from kybern.api.cel.functions.authorizer import Authorizer as Value
from kybern.api.cel.functions.authorizer import AuthorizerAttributes, AuthorizerDecision, ResourceCheck
from kybern.api.resources import NAMESPACES, Resource
from master.admission.attributes import AdmissionRequest
from master.auth import users
from master.auth.attributes import AccessRequest
from master.auth.authorizer import Authorizer

Result = TypeVar("Result")
_MAX_CHECKS = 64


class _PendingCheckError(Exception):
    def __init__(self, question: AuthorizerAttributes) -> None:
        super().__init__()
        self.question = question


class CachingAuthorizer:
    """Caches the authorization decisions for the expressions of one request."""

    def __init__(self, authorizer: Authorizer, request: AdmissionRequest) -> None:
        self._authorizer = authorizer
        self._request = request
        self._decisions: dict[AuthorizerAttributes, AuthorizerDecision] = {}

    def variable(self) -> Value:
        """The value of `authorizer`."""
        resource = self._request.resource
        about = AuthorizerAttributes(
            group=resource.group,
            resource=resource.plural,
            subresource=self._request.subresource,
            namespace=self._request.name if resource == NAMESPACES else self._request.namespace,
            name=self._request.name,
        )
        return Value(self._decide, AuthorizerAttributes(), requestResource=ResourceCheck(self._decide, about))

    def _decide(self, question: AuthorizerAttributes) -> AuthorizerDecision:
        decision = self._decisions.get(question)
        if decision is None:
            raise _PendingCheckError(question)
        return decision

    async def evaluated(self, call: Callable[[int], Result]) -> Result:
        """Like `cel.run_evaluation`, for expressions that may use `authorizer`.

        Raises:
            BudgetError: when they cost too much or make too many checks.
        """
        for _ in range(_MAX_CHECKS):
            try:
                return await cel.run_evaluation(call)
            except _PendingCheckError as unanswered:
                verdict = await self._authorizer.decide(self._access(unanswered.question))
                self._decisions[unanswered.question] = AuthorizerDecision(verdict.allowed, verdict.reason)
        raise BudgetError(f"the expressions make more than {_MAX_CHECKS} authorization checks")

    def _access(self, check: AuthorizerAttributes) -> AccessRequest:
        user = users.of_account(*check.account, "") if check.account is not None else self._request.user
        if check.path:
            return AccessRequest(user, check.verb, path=check.path)
        resource = Resource(check.group, "", "", check.resource)
        return AccessRequest(user, check.verb, resource, check.namespace, check.name, check.subresource)


async def evaluated(activation: dict[str, Any], call: Callable[[int], Result]) -> Result:
    """Call a function that evaluates expressions on the variables of a request."""
    cache: CachingAuthorizer = activation["answers"]
    return await cache.evaluated(call)
