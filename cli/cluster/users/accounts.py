"""Adds, lists and removes users. A user is a ServiceAccount with role bindings, and the credential is its token.

The commands under `kybern user` call this module. The accounts are in the namespace `USERS_NAMESPACE`. `add` gives a
user one binding in each chosen namespace, or else one ClusterRoleBinding, for which the empty namespace stands. A
`Right` is a role that one binding gives to the user. A token's makers are the users through whose hands it came, and
removing one of them revokes it. `remove` only deletes objects: `cli.cluster.users.removal` adds the revocations.

All coroutines raise StatusError when the API refuses or does not answer.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from cli.cluster.users import confinement, tokens
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.rbac import CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS
from kybern.api.records.users.accounts import (
    DEFAULT_ACCOUNT,
    EXPIRES,
    KEY_ID,
    KEYS_PATH,
    TOKEN_MAKERS,
    Right,
    User,
    binding_name,
    rights_in,
    users_of,
)
from kybern.api.records.users.credentials import USERS_NAMESPACE
from kybern.api.resources import NAMESPACES, SERVICE_ACCOUNTS, Resource
from kybern.api.syntax import names
from kybern.api.types import Object, decode
from kybern.api.types.rbac import RoleBinding
from kybern.bootstrap.certificates import ADMIN_USER
from kybern.client.objects import ObjectsClient
from kybern.clock import rfc3339
from kybern.document import Document
from kybern.errors import UserError

# The annotation with the default namespace of a user's kubeconfigs. It cannot be derived from the role bindings, since
# any tenant may add one for the user.
DEFAULT_NAMESPACE = "kybern.io/default-namespace"


@dataclass(frozen=True, slots=True)
class Credential:
    """A user's token, with the default namespace for the kubeconfig."""

    token: str = field(repr=False)
    namespace: str
    # The cluster may have shortened the lifetime that was asked for.
    expires: datetime


@contextlib.contextmanager
def ignoring(reason: Reason) -> Iterator[None]:
    """Suppress a StatusError with this reason, which ends the block."""
    try:
        yield
    except StatusError as error:
        if error.reason != reason:
            raise


def check_name(name: str) -> None:
    """Check a user's name.

    Raises:
        UserError: when it is not valid, or reserved.
    """
    if problems := names.label(name):
        raise UserError(f"NAME {name!r}: {problems[0]}")
    if name in (DEFAULT_ACCOUNT, ADMIN_USER):
        raise UserError(f"NAME {name!r}: that name is reserved")


async def add(
    api: ObjectsClient, name: str, role: str, namespaces: Sequence[str], lifetime: timedelta
) -> tuple[Credential, list[str]]:
    """Create a user with a role in these namespaces, or in all if there are none. Returns its credential, and warnings.

    Raises:
        UserError: when the user exists, the role or a namespace does not, or the role would give more than it says.
    """
    role_namespaces = await _namespaces_for_role(api, role, namespaces)
    if (existing := await find(api, SERVICE_ACCOUNTS, name)) is not None:
        if EXPIRES in existing.metadata.annotations:
            remedy = f"`kybern user renew {name}` writes another kubeconfig"
        else:
            remedy = f"if adding that user was interrupted, run `kybern user remove {name}` first"
        raise UserError(f"there is a user {name} already", remedy)
    warnings = await confinement.confine(api, name, role, role_namespaces)
    with ignoring(Reason.ALREADY_EXISTS):
        await api.create(NAMESPACES, {"metadata": {"name": USERS_NAMESPACE}})
    annotations = {DEFAULT_NAMESPACE: namespaces[0]} if namespaces else {}
    # Of two administrators who add the same name, the second fails here, before it touches a binding.
    await api.create(SERVICE_ACCOUNTS, {"metadata": {"name": name, "annotations": annotations}}, USERS_NAMESPACE)
    try:
        # An interrupted removal or a restored namespace may have left the bindings of an earlier user of this name.
        await _unbind(api, name)
        for namespace in [each.name for each in role_namespaces] or [""]:
            await api.create(_binding_resource(namespace), _binding(name, role), namespace)
        credential = await issue(api, name, lifetime)
    except StatusError:
        with contextlib.suppress(StatusError):
            await remove(api, name)
        raise
    return credential, warnings


async def set_role(api: ObjectsClient, name: str, role: str, namespaces: Sequence[str]) -> list[str]:
    """Replace the role that `add` gave to a user, whose credentials stay valid. Returns warnings.

    Raises:
        UserError: when the user, the role or a namespace does not exist, or the role would give more than it says.
    """
    role_namespaces = await _namespaces_for_role(api, role, namespaces)
    if await find(api, SERVICE_ACCOUNTS, name) is None:
        raise _no_such_user(name)
    warnings = await confinement.confine(api, name, role, role_namespaces)
    rights, new_scopes = await rights_of(api, name), [each.name for each in role_namespaces] or [""]
    old_roles = {right.namespace: right.role for right in rights if right.binding == binding_name(name)}
    for namespace in new_scopes:
        if old_roles.get(namespace) != role:
            await _rebind(api, name, namespace, old_roles.get(namespace), role)
    for namespace in old_roles.keys() - new_scopes:
        await delete_at_once(api, _binding_resource(namespace), binding_name(name), namespace)
    annotations = {DEFAULT_NAMESPACE: new_scopes[0] or None}
    await api.patch(SERVICE_ACCOUNTS, name, {"metadata": {"annotations": annotations}}, USERS_NAMESPACE)
    others = [right for right in rights if right.binding != binding_name(name)]
    kept = [f"The binding {right.binding} stays, and gives {name} {right}." for right in others]
    return [*kept, *warnings]


async def _rebind(api: ObjectsClient, name: str, namespace: str, before: str | None, role: str) -> None:
    """Delete and recreate a user's binding, as its role cannot be changed. A failure restores the role `before`."""
    resource = _binding_resource(namespace)
    await delete_at_once(api, resource, binding_name(name), namespace)
    try:
        await api.create(resource, _binding(name, role), namespace)
    except StatusError:
        if before is not None:
            with contextlib.suppress(StatusError):
                await api.create(resource, _binding(name, before), namespace)
        raise


async def _namespaces_for_role(api: ObjectsClient, role: str, namespaces: Sequence[str]) -> list[Object]:
    """Read the namespaces in which a role is to apply. Raises UserError if the role or a namespace does not exist."""
    if not role or names.path_segment(role) or await find(api, CLUSTER_ROLES, role) is None:
        raise UserError(f"--role {role}: there is no such ClusterRole", "try view, edit, admin or cluster-admin")
    objects = []
    for namespace in dict.fromkeys(namespaces):
        if names.label(namespace) or (stored := await find(api, NAMESPACES, namespace)) is None:
            raise UserError(f"--namespace {namespace}: there is no such namespace", "create it first")
        objects.append(stored)
    return objects


async def issue(api: ObjectsClient, name: str, lifetime: timedelta) -> Credential:
    """Issue a new token for a user, and note its expiry on the account. Earlier tokens stay valid.

    Raises:
        UserError: when there is no such user.
    """
    if (account := await find(api, SERVICE_ACCOUNTS, name)) is None:
        raise _no_such_user(name)
    token = await tokens.request_token(api, USERS_NAMESPACE, name, lifetime)
    if (claims := tokens.claims_of(token)) is None:
        raise UserError(f"the API at {api.server} has answered with an unknown kind of token")
    noted = account.metadata.annotations
    # The account notes the latest expiry of its tokens. An earlier token counts only if it has the same signing key and
    # makers as the new one, because otherwise it may have been revoked.
    chain = " ".join(claims.makers) if len(claims.makers) > 1 else None
    is_alike = (noted.get(KEY_ID), noted.get(TOKEN_MAKERS)) == (claims.key_id, chain)
    earlier = noted.get(EXPIRES, "") if is_alike else ""
    annotations = {EXPIRES: max(earlier, rfc3339(claims.expires)), KEY_ID: claims.key_id, TOKEN_MAKERS: chain}
    await api.patch(SERVICE_ACCOUNTS, name, {"metadata": {"annotations": annotations}}, USERS_NAMESPACE)
    return Credential(token, noted.get(DEFAULT_NAMESPACE, "default"), claims.expires)


async def listed(api: ObjectsClient, now: datetime, revocations: Mapping[str, str]) -> list[User]:
    """List all users, sorted by name."""
    accounts = [decode(item, Object) for item in (await api.list(SERVICE_ACCOUNTS, USERS_NAMESPACE)).items]
    return users_of(accounts, await all_bindings(api), await api.get(KEYS_PATH, {}), now, revocations)


async def rights_of(api: ObjectsClient, name: str) -> list[Right]:
    """Return a user's rights, even if an interrupted removal has deleted the account and left its bindings.

    Raises:
        UserError: when there is no such user.
    """
    rights = rights_in(name, await all_bindings(api))
    is_bound = any(right.binding == binding_name(name) for right in rights)
    if not is_bound and await find(api, SERVICE_ACCOUNTS, name) is None:
        raise _no_such_user(name)
    return rights


async def remove(api: ObjectsClient, name: str) -> list[Right]:
    """Delete a user's account and bindings. Returns the rights in bindings that `add` did not make."""
    await delete_at_once(api, SERVICE_ACCOUNTS, name, USERS_NAMESPACE)
    return await _unbind(api, name)


async def delete_at_once(api: ObjectsClient, resource: Resource, name: str, namespace: str) -> None:
    """Delete an account, a Secret or a binding, and clear its finalizers, which would keep its access in force."""
    with ignoring(Reason.NOT_FOUND):
        await api.delete(resource, name, namespace)
        await api.patch(resource, name, {"metadata": {"finalizers": None}}, namespace)


async def _unbind(api: ObjectsClient, name: str) -> list[Right]:
    """Delete the bindings that `add` made for a user, and return the user's rights in other bindings."""
    kept = []
    for right in rights_in(name, await all_bindings(api)):
        if right.binding == binding_name(name):
            await delete_at_once(api, _binding_resource(right.namespace), right.binding, right.namespace)
        else:
            kept.append(right)
    return kept


async def all_bindings(api: ObjectsClient) -> list[RoleBinding]:
    """List the ClusterRoleBindings, and the RoleBindings of all namespaces."""
    lists = [await api.list(resource) for resource in (CLUSTER_ROLE_BINDINGS, ROLE_BINDINGS)]
    return [decode(item, RoleBinding) for result in lists for item in result.items]


async def find(api: ObjectsClient, resource: Resource, name: str) -> Object | None:
    """Read a cluster-scoped object, or one in the users' namespace. Return None if it does not exist."""
    document = await read(api, resource, name)
    return decode(document, Object) if document is not None else None


async def read(api: ObjectsClient, resource: Resource, name: str) -> bytes | None:
    """Read an object as `find` does, but return its JSON."""
    document = None
    with ignoring(Reason.NOT_FOUND):
        document = await api.read(resource, name, USERS_NAMESPACE)
    return document


def _binding(name: str, role: str) -> Document:
    return {
        "metadata": {"name": binding_name(name)},
        "roleRef": {"apiGroup": CLUSTER_ROLES.group, "kind": CLUSTER_ROLES.kind, "name": role},
        "subjects": [{"kind": "ServiceAccount", "namespace": USERS_NAMESPACE, "name": name}],
    }


def _binding_resource(namespace: str) -> Resource:
    return ROLE_BINDINGS if namespace else CLUSTER_ROLE_BINDINGS


def _no_such_user(name: str) -> UserError:
    return UserError(f"there is no user {name}", "`kybern user list` shows the users")
