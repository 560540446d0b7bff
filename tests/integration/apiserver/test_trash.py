"""Only administrators get at the trash."""

from unittest.mock import Mock

import pytest

from kybern.api.errors import StatusError
from kybern.api.kinds.rbac import ROLE_BINDINGS
from master.apiserver.local_client import LocalClient
from master.interface import User
from master.rest.volume_imports import ImportHandler
from master.rest.volume_trash import TrashHandler
from tests.integration.apiserver.api import N1, Api

ENTRY = {"node": "n1", "entry": "20260101-00000000"}
REQUESTS: list[tuple[str, dict[str, str]]] = [
    ("GET", {}),
    ("GET", ENTRY),
    ("GET", ENTRY | {"reader": "a", "offset": "0"}),
    ("DELETE", ENTRY),
]


async def test_neither_a_node_nor_the_administrator_of_a_namespace_may_use_the_trash(api: Api) -> None:
    await api.bootstrap()
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}
    binding = {"metadata": {"name": "tenant"}, "roleRef": role, "subjects": [{"kind": "User", "name": "tenant"}]}
    await api.create(ROLE_BINDINGS, binding)
    await api.server.cacher.fresh()
    handler = TrashHandler(api.handlers, LocalClient(api.handlers, api.user), Mock())
    assert await handler.handle(api.user, "GET", {})
    for user in (User("tenant", ("system:authenticated",)), N1):
        for method, query in REQUESTS:
            with pytest.raises(StatusError, match="forbidden"):
                await handler.handle(user, method, query)


async def test_the_owner_of_a_claim_may_not_have_an_entry_renamed_into_it(api: Api) -> None:
    await api.bootstrap()
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}
    await api.create(
        ROLE_BINDINGS, {"metadata": {"name": "t"}, "roleRef": role, "subjects": [{"kind": "User", "name": "t"}]}
    )
    await api.server.cacher.fresh()
    handler = ImportHandler(api.handlers, LocalClient(api.handlers, api.user), Mock())
    query = {"namespace": "default", "claim": "data", "request": "1", "entry": "e"}
    with pytest.raises(StatusError, match=r"volumetrash.* is forbidden"):
        await handler.receive(User("t", ("system:authenticated",)), query, b"")
