"""Tokens and certificate requests live as long as what they belong to."""

from __future__ import annotations

import asyncio
import base64

import pytest

from kybern.api.errors import StatusError
from kybern.api.kinds.certificates import POD_CERTIFICATE_REQUESTS
from kybern.api.records.users.credentials import USERS_NAMESPACE
from kybern.api.resources import NAMESPACES, NODES, SECRETS, SERVICE_ACCOUNTS
from kybern.clock import run_virtual
from master.controllers.auth import token_secrets
from tests.integration.apiserver.api import Api
from tests.integration.apiserver.valid import made
from tests.integration.control.served import serving
from tests.unit.master.cluster import CA


def test_token_secret_is_populated_and_deleted_with_its_service_account() -> None:
    async def main() -> None:
        async with serving(nodes=0) as world, world.reign("m1"):
            api = Api(world.server)
            metadata = {"name": "ci", "annotations": {token_secrets.NAME: "ci"}}
            await api.create(SECRETS, {"metadata": metadata, "type": token_secrets.TYPE})
            await asyncio.sleep(5)
            await api.create(SERVICE_ACCOUNTS, {"metadata": {"name": "ci"}})
            await world.until(lambda: "data" in (world.client.read(SECRETS, "ci", "default") or {}))
            data = {key: base64.b64decode(value) for key, value in (await api.get(SECRETS, "ci"))["data"].items()}
            user = await world.server.authenticator.token(data.pop("token").decode())
            assert (user.name, data) == ("system:serviceaccount:default:ci", {"ca.crt": CA, "namespace": b"default"})
            await api.delete(SERVICE_ACCOUNTS, "ci")
            await world.until(lambda: not world.client.all(SECRETS))

    run_virtual(main())


def test_a_token_that_is_bound_to_a_node_ends_with_it() -> None:
    async def main() -> None:
        async with serving(nodes=1) as world:
            api = Api(world.server)
            await api.create(SERVICE_ACCOUNTS, {"metadata": {"name": "ci"}})
            request = {"spec": {"boundObjectRef": {"kind": "Node", "name": "n1"}}}
            token = (await api.post(SERVICE_ACCOUNTS, "ci", "token", request))["status"]["token"]
            await world.server.authenticator.token(token)
            await api.delete(NODES, "n1")
            await api.list(NODES)
            with pytest.raises(StatusError, match="Unauthorized"):
                await world.server.authenticator.token(token)

    run_virtual(main())


def test_a_user_without_a_role_gets_only_an_own_token_that_gives_nothing_more() -> None:
    async def main() -> None:
        async with serving(nodes=1) as world:
            admin = Api(world.server)

            async def token(api: Api, name: str, namespace: str = USERS_NAMESPACE, **spec: object) -> Api:
                answer = await api.post(SERVICE_ACCOUNTS, name, "token", {"spec": spec}, namespace)
                return api.as_user(await world.server.authenticator.token(answer["status"]["token"]))

            await admin.create(NAMESPACES, {"metadata": {"name": USERS_NAMESPACE}})
            for name, namespace in (("ada", USERS_NAMESPACE), ("bob", USERS_NAMESPACE), ("ada", "default")):
                await admin.create(SERVICE_ACCOUNTS, {"metadata": {"name": name}}, namespace)
            node = {"kind": "Node", "name": "n1"}
            ada = await token(admin, "ada", expirationSeconds=7200)
            bound = await token(admin, "ada", expirationSeconds=7200, boundObjectRef=node)
            program = await token(admin, "ada", "default", expirationSeconds=7200)
            brief = await token(ada, "ada")
            assert brief.user.name == ada.user.name
            await asyncio.sleep(10)
            for refused in (
                lambda: token(brief, "ada"),
                lambda: token(ada, "ada", expirationSeconds=7200),
                lambda: token(ada, "ada", audiences=["vault"]),
                lambda: token(ada, "ada", boundObjectRef=node),
                lambda: token(ada, "bob"),
                lambda: token(ada, "ada", "default"),
                lambda: token(bound, "ada"),
                lambda: token(program, "ada"),
                lambda: token(program, "ada", "default"),
            ):
                with pytest.raises(StatusError, match="cannot create"):
                    await refused()

    run_virtual(main())


def test_old_pod_certificate_requests_are_deleted() -> None:
    async def main() -> None:
        async with serving(nodes=0) as world:
            api, kind = Api(world.server), POD_CERTIFICATE_REQUESTS
            await api.create(kind, made(kind, "old"))
            await asyncio.sleep(1795)
            await api.create(kind, made(kind, "new"))
            async with world.reign("m1"):
                await asyncio.sleep(10)
            assert await api.names(kind) == ["new"]

    run_virtual(main())
