"""A master tells commands its cluster's restore and masters."""

from __future__ import annotations

import contextlib
from dataclasses import replace

import pytest

from kybern import pki
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.wellknown import HEADER_ASK_CLUSTER
from kybern.client import rest
from kybern.client._failover import known_cluster
from kybern.client.kubeconfig import read_access
from kybern.client.memory_store import MemoryStore
from kybern.client.rest import Api
from kybern.config.models import Cluster
from kybern.version import version
from master.apiserver.bootstrap.controller import api_slices
from master.apiserver.bootstrap.master_leases import Address
from master.apiserver.local_client import LocalClient
from master.apiserver.server import ApiServer
from master.auth.users import APISERVER
from master.rest.cluster_headers import ClusterHeaders
from master.rest.server import RestServer
from tests.integration.apiserver.bootstrapping import bootstrap
from tests.integration.control.served import SIGNING_KEY
from tests.integration.rest.serving import Served, make_config
from tests.ports import free_port


@contextlib.asynccontextmanager
async def master(folder, *groups):
    """The administrator's access to a master. Its Service has a master that is up, and one that is down."""
    store, config = MemoryStore(), make_config(folder)
    own = pki.issue(pki.new_ca("ca", pki.utc_now()), pki.Identity("m1", groups), pki.utc_now())
    own.write(config.client_tls.cert, config.client_tls.key)
    async with ApiServer(store, cluster=Cluster(), signing_key=SIGNING_KEY) as server:
        await bootstrap(server)
        (masters,) = api_slices([Address("192.0.2.1", 6443)], ["192.0.2.1", "192.0.2.2"])
        await LocalClient(server.handlers, APISERVER).create(resources.ENDPOINT_SLICES, masters, "default")
        await server.lookup.catch_up()
        serving = RestServer(server.handlers, server.authenticator, config, lookup=server.lookup)
        await serving.start()
        try:
            yield read_access([Served(serving, config, folder).kubeconfig()])
        finally:
            await serving.stop(0)
    await store.close()


async def test_the_first_answer_names_the_restore_and_all_masters(tmp_path):
    async with master(tmp_path, "kybern:restored:copy") as access:
        await Api(access).get("/api", {})
    known = known_cluster(access)
    assert (known.restore_id, known.learned) == ("copy", ("https://192.0.2.1:6443", "https://192.0.2.2:6443"))


async def test_a_stranger_learns_of_no_master(tmp_path):
    async with master(tmp_path) as access:
        await Api(stranger := replace(access, certificate=b"", key=b"", token="")).get("/version", {})
    assert known_cluster(stranger).learned == ()


async def test_a_command_does_not_turn_to_a_restored_copy(tmp_path):
    async with master(tmp_path, "kybern:restored:copy") as access:
        original = replace(access, server=f"https://127.0.0.1:{free_port()}", masters=(("m2", access.server),))
        with pytest.raises(StatusError, match="belongs to another cluster"):
            await Api(original).get("/api", {})


async def test_a_client_that_is_too_old_is_refused_before_its_write(tmp_path, monkeypatch):
    path, document = "/api/v1/namespaces", b'{"metadata": {"name": "new"}}'
    async with master(tmp_path) as access:
        with monkeypatch.context() as patch:
            patch.setitem(rest._ASK_CLUSTER, HEADER_ASK_CLUSTER, "0.5.0")
            with pytest.raises(StatusError, match=r"needs kybern 0\.6\.0 or later"):
                await Api(access).ask("POST", path, {}, document)
        # The clients of 0.6.0 name no version.
        monkeypatch.setitem(rest._ASK_CLUSTER, HEADER_ASK_CLUSTER, "true")
        await Api(access).ask("POST", path, {}, document)


@pytest.mark.parametrize("has_headers", [True, False])
async def test_a_master_that_is_too_old_is_refused_each_time(tmp_path, monkeypatch, has_headers):
    monkeypatch.setattr("kybern.version.RELEASE", "0.5.0")
    version.cache_clear()
    if not has_headers:
        monkeypatch.setattr(ClusterHeaders, "add", lambda *_: None)
    monkeypatch.setattr(rest, "from_git_version", lambda _: version())
    try:
        async with master(tmp_path) as access:
            for _ in range(2):
                with pytest.raises(StatusError, match=r"runs Kybern 0\.5\.0.*kybern cluster upgrade"):
                    await Api(access).get("/api", {})
    finally:
        version.cache_clear()
