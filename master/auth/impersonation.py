"""Users who act as others, by the headers `Impersonate-User`, `-Group`, `-Uid` and `-Extra-KEY`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from urllib.parse import unquote

from kybern.api import errors, resources
from kybern.api.resources import Resource
from master.auth import users
from master.auth.attributes import AccessRequest
from master.auth.authorizer import Authorizer
from master.interface import User

_PREFIX = "impersonate-"
_EXTRA = "extra-"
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
    for access in _required_access(user, target):
        await authorizer.check(access)
    return users.completed(target)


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
