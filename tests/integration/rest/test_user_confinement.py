"""`kybern user add` gives no role with which its user could take over a node."""

from __future__ import annotations

from datetime import timedelta

import pytest

from cli.cluster.users import accounts
from kybern.api import resources
from kybern.api.helpers.pods.pod_security import ENFORCE
from kybern.api.kinds.rbac import ROLE_BINDINGS
from kybern.client.kubeconfig import read_access
from kybern.client.memory_store import MemoryStore
from kybern.client.objects import ObjectsClient
from kybern.errors import UserError
from master.apiserver.server import ApiServer
from master.rest.server import RestServer
from tests.integration.apiserver.api import pod, service
from tests.integration.apiserver.bootstrapping import bootstrap
from tests.integration.control.served import SIGNING_KEY
from tests.integration.rest.serving import Served, make_config


@pytest.fixture
async def api(tmp_path):
    store, config = MemoryStore(), make_config(tmp_path)
    async with ApiServer(store, signing_key=SIGNING_KEY) as server:
        await bootstrap(server)
        rest = RestServer(server.handlers, server.authenticator, config)
        await rest.start()
        api = ObjectsClient(read_access([Served(rest, config, tmp_path).kubeconfig()]))
        await api.create(resources.NAMESPACES, {"metadata": {"name": "shop"}})
        await api.create(resources.SERVICE_ACCOUNTS, {"metadata": {"name": "default"}}, "default")
        yield api
        await rest.stop(0)
    await store.close()


async def add(api, *namespaces, role="edit"):
    return (await accounts.add(api, "ada", role, namespaces, timedelta(days=1)))[1]


async def levels(api):
    namespaces = [await api.find(resources.NAMESPACES, name) for name in ("shop", "default")]
    return [namespace["metadata"]["labels"].get(ENFORCE) for namespace in namespaces]


async def test_only_a_role_that_starts_pods_brings_the_level(api):
    await api.create(resources.PODS, pod("plain"), "default")
    assert (await add(api, "shop", "default", role="view"), await levels(api)) == ([], [None, None])
    assert await accounts.set_role(api, "ada", "admin", ["default"]) == []
    assert await levels(api) == [None, "baseline"]


async def publish(api, name):
    local = service(name)
    local["metadata"]["annotations"] = {"kybern.io/localhost": "true"}
    await api.create(resources.SERVICES, local, "default")


async def test_a_published_port_leads_to_baseline_and_not_to_privileged(api):
    await publish(api, "db-published")
    with pytest.raises(UserError, match=r"service/db-published no longer answer on the nodes' 127\.0\.0\.1") as refused:
        await add(api, "shop", "default")
    assert await levels(api) == [None, None]
    assert refused.value.hint.endswith(f"kubectl label namespace default {ENFORCE}=baseline")
    await api.patch(resources.NAMESPACES, "default", {"metadata": {"labels": {ENFORCE: "baseline"}}})
    assert await add(api, "shop", "default") == []


async def test_an_application_that_needs_the_node_stops_the_command_before_any_change(api):
    await api.create(resources.PODS, pod("agent", hostNetwork=True), "default")
    await publish(api, "db-published")
    with pytest.raises(UserError, match=r"what runs in default: .*agent: ") as refused:
        await add(api, "shop", "default")
    assert await levels(api) == [None, None]
    assert not (await api.list(ROLE_BINDINGS, "shop")).items
    assert refused.value.hint.endswith(f"kubectl label namespace default {ENFORCE}=privileged")
    await api.patch(resources.NAMESPACES, "default", {"metadata": {"labels": {ENFORCE: "privileged"}}})
    (warning,) = await add(api, "shop", "default")
    assert "default has the Pod Security level privileged" in warning
    assert await levels(api) == ["baseline", "privileged"]


@pytest.mark.parametrize("namespaces", [(), ("shop", "kube-system")])
async def test_edit_where_it_makes_an_administrator_is_refused(api, namespaces):
    with pytest.raises(UserError, match="could become an administrator"):
        await add(api, *namespaces)
    assert await levels(api) == [None, None]
