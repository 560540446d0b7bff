"""Authorizes requests: administrators and masters may do anything; others go through RBAC and the node authorizer."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar

from kybern.pki import GROUP_ADMINS, GROUP_MASTERS
from master import audit_annotations
from master.auth import users
from master.auth.attributes import ALLOWED, NO_OPINION, AccessRequest, AuthorizationResult, no_opinion
from master.auth.node_authorizer import NodeAuthorizer
from master.auth.rbac import RbacAuthorizer
from master.interface import User
from master.storage.lookup import Lookup

# Is told each right that roles grant to the request being served, which lasts only as long as those rights.
ON_GRANT: ContextVar[Callable[[AccessRequest], None] | None] = ContextVar("on_grant", default=None)


class Authorizer:
    """Decides about requests."""

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup
        self._nodes = NodeAuthorizer(lookup)
        self.roles = RbacAuthorizer(lookup)

    async def decide(self, access: AccessRequest) -> AuthorizationResult:
        """Whether a request may pass, and why."""
        if (of_deputy := access.of_deputy()) is not None and not (await self.decide(of_deputy)).allowed:
            return no_opinion(f'"{of_deputy.user.name}" may not {of_deputy.verb}')
        if privileged(access.user):
            return ALLOWED
        result = self.roles.decide(access)
        if result.allowed:
            return result
        node = NO_OPINION
        if users.node_name(access.user) and not access.path:
            node = await self._nodes.decide(access)
            if node.allowed:
                return node
        # A role or binding may have been made a moment ago, perhaps through another API server.
        changes_before = self.roles.changes
        await self.catch_up()
        if self.roles.changes != changes_before:
            result = self.roles.decide(access)
        if node.reason and not result.allowed:
            # So may the pod or the volume that relates the object to the node.
            node = await self._nodes.decide(access)
        return result if result.allowed or not (node.allowed or node.reason) else node

    async def catch_up(self) -> None:
        """Wait until every role and binding that was stored before this call is known."""
        await self._lookup.catch_up()

    async def check(self, access: AccessRequest) -> None:
        """Let a request pass.

        Raises:
            StatusError: 403 when it may not.
        """
        result = await self.decide(access)
        # The server's own requests, such as webhook calls, happen in the middle of a client's.
        if access.user is not users.APISERVER:
            audit_annotations.add("authorization.k8s.io/decision", "allow" if result.allowed else "forbid")
            audit_annotations.add("authorization.k8s.io/reason", result.reason)
        if not result.allowed:
            raise access.denied(result.reason)
        if (on_grant := ON_GRANT.get()) is not None:
            for granted in (access, access.of_deputy()):
                if granted is not None and not (privileged(granted.user) or users.node_name(granted.user)):
                    on_grant(granted)


def privileged(user: User) -> bool:
    """Whether a user bypasses RBAC. Somebody must be able to repair broken roles."""
    return GROUP_ADMINS in user.groups or GROUP_MASTERS in user.groups
