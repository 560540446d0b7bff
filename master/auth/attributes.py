"""Authorization requests, decisions and denial messages."""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import StrEnum

from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.api.resources import Resource
from master.interface import User

# The placeholder resource for non-resource URLs such as `/metrics`.
NO_RESOURCE = Resource("", "", "", "")
# Only a rule for all resources of all groups matches it.
EVERY_RESOURCE = Resource("*", "", "", "*", namespaced=False)


def deputy_verb(mode: str, verb: str) -> str:
    """The verb that lets a deputy use another user's verb in a mode of constrained impersonation."""
    return f"impersonate-on:{mode}:{verb}"


@dataclass(frozen=True, slots=True)
class AccessRequest:
    """One request: who wants to do what with which object, or with which path when `path` is set.

    Only the name, the node and the keys of required labels are taken from the selectors.
    """

    user: User
    verb: str
    resource: Resource = NO_RESOURCE
    namespace: str = ""
    name: str = ""
    subresource: str = ""
    # What the field selector of a list or watch narrows it to.
    selected_name: str = ""
    selected_node: str = ""
    path: str = ""
    # The labels that its label selector requires.
    selected_labels: frozenset[str] = frozenset()

    def of_deputy(self) -> AccessRequest | None:
        """The right that somebody needs who makes this request in constrained impersonation."""
        if self.user.deputy is None:
            return None
        deputy, mode = self.user.deputy
        return replace(self, user=deputy, verb=deputy_verb(mode, self.verb))

    def denied(self, reason: str = "") -> StatusError:
        """The refusal, in Kubernetes' words."""
        text = f'User "{self.user.name}" cannot {self.verb}'
        if self.path:
            text += f' path "{self.path}"'
        else:
            path = f"{self.resource.plural}/{self.subresource}" if self.subresource else self.resource.plural
            where = f'in the namespace "{self.namespace}"' if self.namespace else "at the cluster scope"
            text += f' resource "{path}" in API group "{self.resource.group}" {where}'
        return errors.forbidden(
            self.resource.plural, self.resource.group, self.name, f"{text}: {reason}" if reason else text
        )


class AuthorizationDecision(StrEnum):
    """An authorizer's decision. A request is denied if no authorizer has an opinion."""

    ALLOWED = "allowed"
    DENIED = "denied"
    NO_OPINION = "no opinion"


@dataclass(frozen=True, slots=True)
class AuthorizationResult:
    """A decision and its reason, which may be empty."""

    decision: AuthorizationDecision
    reason: str = ""

    @property
    def allowed(self) -> bool:
        """Whether the request may pass."""
        return self.decision is AuthorizationDecision.ALLOWED


ALLOWED = AuthorizationResult(AuthorizationDecision.ALLOWED)
NO_OPINION = AuthorizationResult(AuthorizationDecision.NO_OPINION)


def no_opinion(reason: str) -> AuthorizationResult:
    """Another authorizer may still allow the request; otherwise this is the reason given."""
    return AuthorizationResult(AuthorizationDecision.NO_OPINION, reason)
