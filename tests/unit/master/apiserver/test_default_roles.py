"""Every default role for people, verb and kind, against what Kubernetes' documentation says of the roles."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from kybern.api import resources
from kybern.api.kinds import rbac
from kybern.api.resources import Resource
from kybern.api.types.base import decode
from kybern.api.types.rbac import ClusterRole
from master.auth import users
from master.auth.default_roles import mended, standard
from master.auth.request import Access
from master.auth.roles import RoleAuthorizer
from master.controllers.role_aggregation import gathered
from master.interface import User
from master.storage.entry import Entry

READ, WRITE = ("get", "list", "watch"), ("create", "update", "patch", "delete", "deletecollection")
# "Allows read access to most objects in a namespace. It does not allow viewing roles or role bindings", nor Secrets.
UNSEEN = {
    "secrets", "roles.rbac.authorization.k8s.io", "rolebindings.rbac.authorization.k8s.io",
    # No role for people mentions these.
    "podtemplates", "csistoragecapacities.storage.k8s.io",
    "localsubjectaccessreviews.authorization.k8s.io", "leases.coordination.k8s.io",
    "podcertificaterequests.certificates.k8s.io",
}  # fmt: skip
# `edit` reads and writes these besides what `view` reads.
EDITED = {"secrets", "leases.coordination.k8s.io"}
# "It does not allow write access to resource quota or to the namespace itself", nor to where Services lead.
KEPT = {
    "limitranges", "resourcequotas", "namespaces", "endpoints", "endpointslices.discovery.k8s.io",
    "controllerrevisions.apps", "bindings",
}  # fmt: skip
GIVEN_ON = {"roles.rbac.authorization.k8s.io", "rolebindings.rbac.authorization.k8s.io"}


class Feed:
    """What the authorizer follows, fed with the default roles and a binding of each."""

    def __init__(self) -> None:
        self.listeners: dict[Resource, Callable[[Entry | None, Entry | None], None]] = {}

    def follow(self, resource: Resource, listener: Callable[[Entry | None, Entry | None], None]) -> None:
        self.listeners[resource] = listener

    def add(self, resource: Resource, namespace: str, document: dict[str, Any]) -> None:
        name = document["metadata"]["name"]
        key = f"{resource.plural}/{namespace}/{name}".encode()
        self.listeners[resource](None, Entry(key, namespace, name, msgspec.json.encode(document), 1))


@pytest.fixture(scope="module")
def authorizer() -> RoleAuthorizer:
    return default_authorizer()


def default_authorizer() -> RoleAuthorizer:
    """Each default cluster role is bound to the user `as ROLE`, in the namespace `team`."""
    feed = Feed()
    result = RoleAuthorizer(feed)  # type: ignore[arg-type]
    objects = list(standard())
    known = {
        it.document["metadata"]["name"]: decode(msgspec.json.encode(it.document), ClusterRole)
        for it in objects
        if it.resource == rbac.CLUSTER_ROLES
    }
    for name in ("view", "edit", "admin"):
        known[name] = msgspec.structs.replace(known[name], rules=gathered(known[name], known.values()))  # type: ignore[type-var]
    for it in objects:
        document = it.document
        if it.resource == rbac.CLUSTER_ROLES:
            document = {**document, "rules": msgspec.to_builtins(known[document["metadata"]["name"]].rules)}
        feed.add(it.resource, it.namespace, document)
    for name in known:
        reference = {"kind": "ClusterRole", "name": name}
        subjects = [{"kind": "User", "name": f"as {name}"}]
        feed.add(rbac.ROLE_BINDINGS, "team", {"metadata": {"name": name}, "roleRef": reference, "subjects": subjects})
    return result


def expected(role: str, verb: str, resource: Resource) -> bool:
    """What the documentation says, in the namespace `team`."""
    name = resource.qualified
    if role == "cluster-admin":
        return True
    if resource.group == "metrics.k8s.io":
        # As metrics-server's manifest has it.
        return verb in READ
    if not resource.namespaced and name != "namespaces":
        return False
    if role == "admin" and name in GIVEN_ON:
        return True
    if role == "admin" and name == "localsubjectaccessreviews.authorization.k8s.io":
        return verb == "create"
    if role == "view":
        return verb in READ and name not in UNSEEN
    return name in EDITED or (name not in UNSEEN and (verb in READ or name not in KEPT))


@pytest.mark.parametrize("role", ["cluster-admin", "admin", "edit", "view"])
def test_roles_for_people(authorizer: RoleAuthorizer, role: str) -> None:
    wrong = [
        (verb, resource.qualified)
        for resource in resources.BUILT_IN
        for verb in (*READ, *WRITE)
        if authorizer.decide(Access(User(f"as {role}"), verb, resource, "team")).allowed
        != expected(role, verb, resource)
    ]
    assert wrong == []
    # A binding in one namespace gives nothing in another.
    assert not authorizer.decide(Access(User(f"as {role}"), "get", resources.PODS, "other")).allowed


@pytest.mark.parametrize(
    ("user", "path", "allowed"),
    [
        (User("system:anonymous", ("system:unauthenticated",)), "/healthz", True),
        (User("system:anonymous", ("system:unauthenticated",)), "/version", True),
        (User("system:anonymous", ("system:unauthenticated",)), "/api", False),
        (User("ann", (users.AUTHENTICATED,)), "/apis/apps/v1", True),
        (User("ann", (users.AUTHENTICATED,)), "/metrics", False),
        (User("ann", (users.AUTHENTICATED,)), "/openid/v1/jwks", False),
        (User("prometheus", ("system:monitoring",)), "/metrics", True),
        (users.of_account("a", "b", ""), "/openid/v1/jwks", True),
    ],
)
def test_paths(authorizer: RoleAuthorizer, user: User, path: str, allowed: bool) -> None:
    assert authorizer.decide(Access(user, "get", path=path)).allowed is allowed


def test_default_roles_are_as_they_should_be() -> None:
    objects = list(standard())
    names = [(it.resource.plural, it.namespace, it.document["metadata"]["name"]) for it in objects]
    assert len(set(names)) == len(names)
    assert all(mended(it.document, it.document) is None for it in objects)
