"""Users who act as others, and bootstrap tokens, as clients show them to the API server."""

from __future__ import annotations

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds import rbac
from master.auth import users
from master.interface import ANONYMOUS, User
from tests.integration.apiserver.api import Api, forbidden, namespace
from tests.integration.apiserver.bootstrap_tokens import secret
from tests.integration.apiserver.roles import ANN, binding, role


async def test_impersonation_needs_permission(api: Api) -> None:
    authenticator = api.server.authenticator

    async def acting(user: User, **headers: str) -> User:
        return await authenticator.impersonated(user, [(f"Impersonate-{k}", v) for k, v in headers.items()])

    assert await acting(ANN) is ANN
    bob = await acting(api.user, User="bob", Group="team")
    assert (bob.name, bob.groups) == ("bob", ("team", users.AUTHENTICATED))
    account = await acting(api.user, User="system:serviceaccount:default:default")
    assert "system:serviceaccounts:default" in account.groups
    assert (await acting(api.user, User=ANONYMOUS.name)).groups == ANONYMOUS.groups
    await forbidden(acting(ANN, User="bob"), 'cannot impersonate resource "users"')
    await api.create(rbac.CLUSTER_ROLES, role("act", "users", "impersonate", resourceNames=["bob"]))
    await api.create(rbac.CLUSTER_ROLE_BINDINGS, binding("act", "ClusterRole", "act"))
    assert (await acting(ANN, User="bob")).name == "bob"
    await forbidden(acting(ANN, User="bob", Group="system:masters"), 'cannot impersonate resource "groups"')
    with pytest.raises(StatusError, match="without a user name"):
        await acting(api.user, Group="team")


async def test_bootstrap_tokens_authenticate_their_user(api: Api) -> None:
    token = "abcdef.0123456789abcdef"
    await api.create(resources.NAMESPACES, namespace("kube-system"), "")
    with pytest.raises(StatusError, match="Unauthorized"):
        await api.server.authenticator.token(token)
    await api.create(resources.SECRETS, secret(expiration="2999-01-01T00:00:00Z"), "kube-system")
    user = await api.server.authenticator.token(token)
    assert user.name == "system:bootstrap:abcdef"
    assert {"system:bootstrappers", "system:bootstrappers:kubeadm:default-node-token"} <= set(user.groups)
    for wrong in ("abcdef.0123456789abcdee", "abcdeg.0123456789abcdef"):
        with pytest.raises(StatusError, match="Unauthorized"):
            await api.server.authenticator.token(wrong)
    for change in ({"expiration": "2001-01-01T00:00:00Z"}, {"usage-bootstrap-authentication": "false"}):
        await api.update(resources.SECRETS, secret(**change), "kube-system")
        await api.list(resources.SECRETS, "kube-system")
        with pytest.raises(StatusError, match="Unauthorized"):
            await api.server.authenticator.token(token)
