"""The user names and groups of certificates, service accounts and built-in components."""

from __future__ import annotations

from dataclasses import replace

from kybern.pki import NODE_USER_PREFIX, Identity
from master.interface import ANONYMOUS, User

AUTHENTICATED = "system:authenticated"
UNAUTHENTICATED = "system:unauthenticated"
Extra = tuple[tuple[str, tuple[str, ...]], ...]

ACCOUNT_PREFIX = "system:serviceaccount:"
NODES_GROUP = "system:nodes"

SCHEDULER = User("system:kube-scheduler", (AUTHENTICATED,))
CONTROLLERS = User("system:kube-controller-manager", (AUTHENTICATED,))
# The API server itself, when it reconciles objects of its own.
APISERVER = User("system:apiserver", ("system:masters", AUTHENTICATED))


def of_identity(identity: Identity) -> User:
    """The user of a certificate; without a name nobody is known."""
    if not identity.name:
        return ANONYMOUS
    return User(identity.name, (*identity.groups, AUTHENTICATED), makers=identity.makers, expires=identity.expires)


def of_account(namespace: str, name: str, uid: str, extra: Extra = ()) -> User:
    """The user that a service account is."""
    groups = ("system:serviceaccounts", f"system:serviceaccounts:{namespace}", AUTHENTICATED)
    return User(f"{ACCOUNT_PREFIX}{namespace}:{name}", groups, uid, extra)


# The account that queries metrics servers; their manifests grant it the necessary rights.
AUTOSCALER = of_account("kube-system", "horizontal-pod-autoscaler", "")


def account_of(user: User) -> tuple[str, str] | None:
    """Namespace and name of the service account that a user is; None for others."""
    namespace, colon, name = user.name.removeprefix(ACCOUNT_PREFIX).partition(":")
    return (namespace, name) if colon and user.name.startswith(ACCOUNT_PREFIX) else None


def completed(user: User) -> User:
    """An explicitly named user, with the groups that authentication would have added."""
    groups, account = user.groups, account_of(user)
    if account is not None and not groups:
        groups = of_account(*account, "").groups
    has_auth_group = AUTHENTICATED in groups or UNAUTHENTICATED in groups
    if not has_auth_group:
        groups = (*groups, UNAUTHENTICATED if user.name == ANONYMOUS.name else AUTHENTICATED)
    return replace(user, groups=groups)


def node_name(user: User) -> str:
    """The user's node name; empty if the user is not a node."""
    if NODES_GROUP not in user.groups or not user.name.startswith(NODE_USER_PREFIX):
        return ""
    return user.name.removeprefix(NODE_USER_PREFIX)
