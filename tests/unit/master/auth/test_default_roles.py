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
from master.auth.attributes import AccessRequest
from master.auth.default_roles import default_objects, reconcile_role
from master.auth.rbac import RbacAuthorizer
from master.controllers.auth.role_aggregation import aggregated_rules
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
def authorizer() -> RbacAuthorizer:
    return default_authorizer()


def default_authorizer() -> RbacAuthorizer:
    """Each default cluster role is bound to the user `as ROLE`, in the namespace `team`."""
    feed = Feed()
    result = RbacAuthorizer(feed)  # type: ignore[arg-type]
    objects = list(default_objects())
    cluster_roles = {
        default.document["metadata"]["name"]: decode(msgspec.json.encode(default.document), ClusterRole)
        for default in objects
        if default.resource == rbac.CLUSTER_ROLES
    }
    for name in ("view", "edit", "admin"):
        cluster_roles[name] = msgspec.structs.replace(
            cluster_roles[name], rules=aggregated_rules(cluster_roles[name], cluster_roles.values())
        )  # type: ignore[type-var]
    for default in objects:
        document = default.document
        if default.resource == rbac.CLUSTER_ROLES:
            document = {**document, "rules": msgspec.to_builtins(cluster_roles[document["metadata"]["name"]].rules)}
        feed.add(default.resource, default.namespace, document)
    for name in cluster_roles:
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
def test_user_facing_roles(authorizer: RbacAuthorizer, role: str) -> None:
    wrong = [
        (verb, resource.qualified)
        for resource in resources.BUILT_IN
        for verb in (*READ, *WRITE)
        if authorizer.decide(AccessRequest(User(f"as {role}"), verb, resource, "team")).allowed
        != expected(role, verb, resource)
    ]
    assert wrong == []
    # A binding in one namespace gives nothing in another.
    assert not authorizer.decide(AccessRequest(User(f"as {role}"), "get", resources.PODS, "other")).allowed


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
def test_paths(authorizer: RbacAuthorizer, user: User, path: str, allowed: bool) -> None:
    assert authorizer.decide(AccessRequest(user, "get", path=path)).allowed is allowed


def test_default_roles_are_as_they_should_be() -> None:
    objects = list(default_objects())
    names = [(default.resource.plural, default.namespace, default.document["metadata"]["name"]) for default in objects]
    assert len(set(names)) == len(names)
    assert all(reconcile_role(default.document, default.document) is None for default in objects)
