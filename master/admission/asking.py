"""The variable `authorizer` of policies and match conditions.

Expressions are synchronous and the authorizer is not. So an expression that makes a new check is aborted, and evaluated
again once the decision is known.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from kybern.api import cel
from kybern.api.cel import BudgetError
from kybern.api.cel.functions.access import Authorizer as Value
from kybern.api.cel.functions.access import Decision, Question, ResourceCheck
from kybern.api.resources import Resource
from master.admission.request import Admission
from master.auth import users
from master.auth.authorizer import Authorizer
from master.auth.request import Access

Result = TypeVar("Result")
_MOST_QUESTIONS = 64


class _UnansweredError(Exception):
    def __init__(self, question: Question) -> None:
        super().__init__()
        self.question = question


class Answers:
    """Caches the authorization decisions for the expressions of one request."""

    def __init__(self, authorizer: Authorizer, request: Admission) -> None:
        self._authorizer = authorizer
        self._request = request
        self._known: dict[Question, Decision] = {}

    def variable(self) -> Value:
        """The value of `authorizer`."""
        resource = self._request.resource
        about = Question(
            group=resource.group,
            resource=resource.plural,
            subresource=self._request.subresource,
            namespace=self._request.namespace,
            name=self._request.name,
        )
        return Value(self._decide, Question(), requestResource=ResourceCheck(self._decide, about))

    def _decide(self, question: Question) -> Decision:
        known = self._known.get(question)
        if known is None:
            raise _UnansweredError(question)
        return known

    async def evaluated(self, call: Callable[[int], Result]) -> Result:
        """Like `cel.evaluated`, for expressions that may use `authorizer`.

        Raises:
            BudgetError: when they cost too much or make too many checks.
        """
        for _ in range(_MOST_QUESTIONS):
            try:
                return await cel.evaluated(call)
            except _UnansweredError as unanswered:
                verdict = await self._authorizer.decide(self._access(unanswered.question))
                self._known[unanswered.question] = Decision(verdict.allowed, verdict.reason)
        raise BudgetError(f"the expressions make more than {_MOST_QUESTIONS} authorization checks")

    def _access(self, asked: Question) -> Access:
        user = users.of_account(*asked.account, "") if asked.account is not None else self._request.user
        if asked.path:
            return Access(user, asked.verb, path=asked.path)
        resource = Resource(asked.group, "", "", asked.resource)
        return Access(user, asked.verb, resource, asked.namespace, asked.name, asked.subresource)


async def evaluated(seen: dict[str, Any], call: Callable[[int], Result]) -> Result:
    """Call a function that evaluates expressions on the variables of a request."""
    answers: Answers = seen["answers"]
    return await answers.evaluated(call)
