"""Users who act as others, by the headers `Impersonate-User`, `-Group`, `-Uid` and `-Extra-KEY`.

The verb `impersonate` gives all rights of the other user. Constrained impersonation, with `impersonate:MODE`, gives
only those that the deputy also has as `impersonate-on:MODE:VERB`, which the authorizer checks for each request.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from urllib.parse import unquote

from kybern.api import errors, resources
from kybern.api.resources import Resource
from kybern.pki import NODE_USER_PREFIX
from master.auth import users
from master.auth.attributes import AccessRequest
from master.auth.authorizer import Authorizer, privileged
from master.auth.users import NODES_GROUP
from master.interface import User

_PREFIX = "impersonate-"
_EXTRA = "extra-"
_NODE_NAME = "authentication.kubernetes.io/node-name"
_USERS = Resource("", "v1", "", "users")
_GROUPS = Resource("", "v1", "", "groups")
_UIDS = Resource("authentication.k8s.io", "v1", "", "uids")
_EXTRAS = Resource("authentication.k8s.io", "v1", "", "userextras")


async def impersonated(authorizer: Authorizer, user: User, headers: Iterable[tuple[str, str]]) -> User:
    """The effective user of a request, after checking and applying any impersonation headers.

    Raises:
        StatusError: 400 when the headers name nobody; 403 when the user may not.
    """
    fields = [
        (name.lower().removeprefix(_PREFIX), value) for name, value in headers if name.lower().startswith(_PREFIX)
    ]
    if not fields:
        return user
    name = next((v for k, v in fields if k == "user"), "")
    if not name:
        raise errors.bad_request("requested to impersonate groups, a uid or extra values without a user name")
    groups = tuple(v for k, v in fields if k == "group")
    uid = next((v for k, v in fields if k == "uid"), "")
    extra: dict[str, tuple[str, ...]] = {}
    for key, value in fields:
        if key.startswith(_EXTRA):
            named = unquote(key.removeprefix(_EXTRA))
            extra[named] = (*extra.get(named, ()), value)
    target = User(name, groups, uid, tuple(sorted(extra.items())), makers=user.makers)
    unconstrained = list(_required_access(user, target))
    if not await _has_all(authorizer, unconstrained):
        for mode in _modes(user, target):
            if await _has_all(authorizer, constrained := list(_constrained_access(user, target, mode))):
                for access in constrained:
                    await authorizer.check(access)
                groups = (NODES_GROUP,) if mode.endswith("-node") else target.groups
                return users.completed(replace(target, groups=groups, deputy=(user, mode)))
    for access in unconstrained:
        await authorizer.check(access)
    return users.completed(target)


async def _has_all(authorizer: Authorizer, accesses: Iterable[AccessRequest]) -> bool:
    for access in accesses:
        if not (await authorizer.decide(access)).allowed:
            return False
    return True


def _modes(user: User, target: User) -> list[str]:
    """The modes of constrained impersonation that apply to a target."""
    has_only_name = not (target.groups or target.uid or target.extra)
    if target.name.startswith(NODE_USER_PREFIX):
        is_own = dict(user.extra).get(_NODE_NAME) == (target.name.removeprefix(NODE_USER_PREFIX),)
        associated = ["associated-node"] if is_own and users.account_of(user) is not None else []
        return [*associated, "arbitrary-node"] if has_only_name else []
    if users.account_of(target) is not None:
        return ["serviceaccount"] if has_only_name else []
    return [] if privileged(target) or "" in target.groups else ["user-info"]


def _constrained_access(user: User, target: User, mode: str) -> Iterator[AccessRequest]:
    """The permissions needed to take that identity in a mode. All of them are in one API group."""
    verb = f"impersonate:{mode}"
    if mode.endswith("-node"):
        name = "*" if mode == "associated-node" else target.name.removeprefix(NODE_USER_PREFIX)
        yield AccessRequest(user, verb, Resource(_UIDS.group, "v1", "", "nodes"), name=name)
        return
    for access in _required_access(user, target):
        yield replace(access, verb=verb, resource=Resource(_UIDS.group, "v1", "", access.resource.plural))


def _required_access(user: User, target: User) -> Iterator[AccessRequest]:
    """The permissions needed to impersonate that user."""
    account = users.account_of(target)
    if account is not None:
        yield AccessRequest(user, "impersonate", resources.SERVICE_ACCOUNTS, *account)
    else:
        yield AccessRequest(user, "impersonate", _USERS, name=target.name)
    for group in target.groups:
        yield AccessRequest(user, "impersonate", _GROUPS, name=group)
    if target.uid:
        yield AccessRequest(user, "impersonate", _UIDS, name=target.uid)
    for key, values in target.extra:
        for value in values:
            yield AccessRequest(user, "impersonate", _EXTRAS, name=value, subresource=key)
