"""Ends open requests, such as watches and shells, when their credential ends or their user loses the right to them."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Hashable
from functools import partial

from kybern import clock_jumps
from kybern.api import errors
from kybern.api.resources import Resource
from kybern.pki import GROUP_MASTERS
from kybern.rpc.credentials import peer_identity
from kybern.rpc.errors import abort
from kybern.rpc.open_calls import OpenCalls
from kybern.rpc.registration import Context
from kybern.rpc.revocations import REVOKED, RevokedCertificates, end_call
from master.auth import users
from master.auth.attributes import AccessRequest
from master.auth.authorizer import ON_GRANT
from master.auth.rbac import RbacAuthorizer, subjects_of
from master.auth.standing import ANCHORS, Standing
from master.interface import ANONYMOUS, User
from master.storage.entry import Entry
from master.storage.lookup import Lookup

# Seconds after which a request counts as open. Most are over by then, and so cost only a timer.
_OPEN_AFTER = 1.0
# A stream of writes needs a right for each, and each is authorized as it comes.
_MAX_GRANTS = 256
_ENDED = "the credential or the role of this call has ended"


class RequestGuard:
    """A change costs work only for the requests that depend on the changed object or binding.

    Nodes and masters have no roles to lose, so only the revocation of their certificates is followed.
    """

    def __init__(self, revoked: RevokedCertificates, standing: Standing, roles: RbacAuthorizer, lookup: Lookup) -> None:
        self._revoked = revoked
        self._standing = standing
        self._roles = roles
        roles.on_loss = revoked.calls.recheck_about
        for resource in ANCHORS.values():
            lookup.follow(resource, partial(self._anchor_changed, resource))

    async def admit(self, user: User, certificate: bytes, end: Callable[[], object]) -> Callable[[], None]:
        """Register the request of this task, which `end` cuts off. Returns the function to call when it is over.

        Raises:
            StatusError: 401 when its certificate is revoked, or a maker of it is gone.
        """
        if self._revoked.refuses(certificate):
            raise errors.unauthorized(REVOKED)
        if certificate and user.makers:
            await self._standing.check(user)
        if user is ANONYMOUS or (certificate and _is_machine(user)):
            ON_GRANT.set(None)
            return self._revoked.track(certificate, end)
        is_refused = partial(self._revoked.is_over, certificate)
        request = _OpenRequest(user, is_refused, end, self._revoked.calls, self._standing, self._roles)
        ON_GRANT.set(request.granted)
        return request.close

    async def admit_call(self, context: Context) -> None:
        """The same for a gRPC call, which is aborted if it is refused."""
        user, handler = users.of_identity(peer_identity(context)), asyncio.current_task()
        if handler is None or _is_machine(user):
            await self._revoked.admit(context)
            return
        certificate = bytes(next(iter(context.auth_context().get("x509_pem_cert", ())), b""))

        def end() -> None:
            end_call(context, handler, REVOKED if self._revoked.refuses(certificate) else _ENDED)

        try:
            close = await self.admit(user, certificate, end)
        except errors.StatusError as error:
            await abort(context, error)
        handler.add_done_callback(lambda _: close())

    def _anchor_changed(self, resource: Resource, old: Entry | None, _new: Entry | None) -> None:
        if old is not None:
            self._revoked.calls.recheck_about((resource.plural, old.namespace, old.name))


def _is_machine(user: User) -> bool:
    return not user.makers and (GROUP_MASTERS in user.groups or bool(users.node_name(user)))


class _OpenRequest:
    """One request, with the rights that it has been granted so far."""

    def __init__(
        self,
        user: User,
        is_refused: Callable[[], bool],
        end: Callable[[], object],
        calls: OpenCalls,
        standing: Standing,
        roles: RbacAuthorizer,
    ) -> None:
        self._user = user
        self._is_refused = is_refused
        self._end = end
        self._calls = calls
        self._standing = standing
        self._roles = roles
        self._grants: list[AccessRequest] = []
        self._forget: Callable[[], None] | None = None
        self._is_closed = False
        self._unsubscribe: Callable[[], object] | None = None
        self._timer = asyncio.get_running_loop().call_later(_OPEN_AFTER, self._follow)

    def granted(self, access: AccessRequest) -> None:
        """Note a right that the request depends on."""
        if self._is_closed or len(self._grants) >= _MAX_GRANTS or access in self._grants:
            return
        self._grants.append(access)
        if self._forget is not None:
            self._follow()

    def close(self) -> None:
        """The request is over."""
        self._is_closed = True
        self._timer.cancel()
        if self._forget is not None:
            self._forget()
        if self._unsubscribe is not None:
            self._unsubscribe()
        # It refers back to this request, which would keep its connection until the cycle collector finds it.
        self._forget = None

    def _follow(self) -> None:
        if self._forget is not None:
            self._forget()
        if self._unsubscribe is None:
            self._unsubscribe = clock_jumps.subscribe(partial(self._calls.recheck_about, self))
        topics: set[Hashable] = {(a.plural, a.namespace, a.name) for a in self._standing.anchors(self._user)}
        topics.update(subject for access in self._grants for subject in subjects_of(access.user))
        self._forget = self._calls.add(self._is_over, self._end, {self, *topics})
        self._calls.recheck_about(self)

    def _is_over(self) -> bool:
        left = self._standing.seconds_left(self._user)
        self._timer.cancel()
        if 0 < left < math.inf:
            self._timer = asyncio.get_running_loop().call_later(left, self._calls.recheck_about, self)
        return left <= 0 or self._is_refused() or not all(self._roles.decide(a).allowed for a in self._grants)
