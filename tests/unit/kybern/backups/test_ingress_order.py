"""A restore or an import never lets an open Ingress get the requests of a restricted one."""

import json
from unittest.mock import AsyncMock

import pytest

from cli.data.backups.restoring.object_creator import Creator
from kybern.api import errors
from kybern.api.records.ingress.ingress_annotations import NGINX
from kybern.backups.cluster_state import Stored


def ingress(name, host, path, annotations=None):
    metadata = {"namespace": "shop", "name": name, "annotations": annotations}
    spec = {"rules": [{"host": host, "http": {"paths": [{"path": path}]}}]}
    document = {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata, "spec": spec}
    return Stored(f"/registry/ingresses/shop/{name}".encode(), document)


@pytest.mark.parametrize(("refused", "expected"), [("", ["admin", "open", "other", "any"]), ("admin", ["other"])])
async def test_a_wider_rule_waits_for_the_restricted_one(refused, expected):
    created = []

    async def post(_method, _path, _query, body):
        name = json.loads(body)["metadata"]["name"]
        if name == refused:
            raise errors.bad_request("a webhook refuses it")
        created.append(name)
        return json.dumps({"metadata": {"name": name, "uid": name}}).encode()

    api = AsyncMock(ask=post, find=AsyncMock(return_value=None))
    admin = ingress("admin", "a.test", "/admin", {f"{NGINX}auth-type": "basic"})
    objects = [ingress("open", "a.test", "/"), ingress("other", "b.test", "/"), ingress("any", "*.test", "/"), admin]
    await Creator(api, "shop", "", ("", ""), lambda stored: stored.document, print).create(objects)
    assert created == expected
