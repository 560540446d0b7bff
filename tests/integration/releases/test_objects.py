"""Today's API server serves the objects and the settings that each release has stored."""

from __future__ import annotations

import base64
import contextlib
import json
from collections.abc import AsyncIterator

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError, unavailable
from kybern.client.encrypted import EncryptedStore, sealed_with
from kybern.client.fake import FakeClient
from kybern.client.settings import SettingsFollower
from kybern.clock import LoopClock
from kybern.config import settings
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster
from master.apiserver.local_client import LocalClient
from master.apiserver.server import ApiServer
from master.auth import users
from master.storage.keys import object_key, resource_prefix
from tests.integration.control.served import SIGNING_KEY
from tests.integration.releases.catalog import Format
from tests.integration.releases.stored import Stored, each_release_with
from tests.virtual_time import virtual


@contextlib.asynccontextmanager
async def serving(stored: Stored) -> AsyncIterator[LocalClient]:
    store = EncryptedStore(await stored.memory_store(), stored.keyring)
    async with ApiServer(store, cluster=Cluster(), signing_key=SIGNING_KEY, clock=LoopClock()) as server:
        yield LocalClient(server.handlers, users.APISERVER)
    await store.close()


@each_release_with(Format.STORE)
@virtual
async def test_every_object_is_served_as_it_was_stored_and_can_be_updated(stored):
    unseen = {key for key in stored.values if key.startswith(b"/registry/")}
    async with serving(stored) as client:
        for resource in resources.built_in().stored():
            if not any(key.startswith(resource_prefix(resource)) for key in unseen):
                continue
            for served in map(json.loads, (await client.list(resource)).items):
                metadata = served["metadata"]
                name, namespace = metadata["name"], metadata.get("namespace", "")
                key = object_key(resource, namespace, name)
                unseen.remove(key)
                original = stored.document(key.decode().removeprefix("/registry/"))
                original["metadata"]["resourceVersion"] = metadata["resourceVersion"]
                assert served == original
                await client.patch(resource, name, {"metadata": {"labels": {"opened": "today"}}}, namespace)
    assert not unseen


@each_release_with(Format.STORE)
@virtual
async def test_the_users_values_are_served_and_a_services_address_and_port_stay_taken(stored):
    async with serving(stored) as client:
        secret = json.loads(await client.get(resources.SECRETS, "shop", "default"))
        assert base64.b64decode(secret["data"]["password"]) == b"open sesame"
        assert json.loads(await client.get(resources.CONFIG_MAPS, "shop", "default"))["data"] == {"greeting": "Grüße"}
        for spec in (
            {"clusterIP": "10.96.7.7", "ports": [{"port": 80}]},
            {"type": "NodePort", "ports": [{"port": 80, "nodePort": 30777}]},
        ):
            with pytest.raises(StatusError, match="already allocated"):
                await client.create(resources.SERVICES, {"metadata": {"name": "other"}, "spec": spec}, "default")


@each_release_with(Format.ENCRYPTION)
def test_values_of_every_encryption_algorithm_are_decrypted(stored):
    for plural, algorithm in (("configmaps", "aescbc"), ("services", "secretbox"), ("deployments", "aesgcm")):
        assert sealed_with(stored.values[f"/registry/{plural}/default/shop".encode()]).startswith(f"{algorithm}/")
        assert stored.document(f"{plural}/default/shop")["metadata"]["name"] == "shop"


@each_release_with(Format.SETTINGS)
@virtual
async def test_the_settings_come_into_force_from_the_api_and_from_a_nodes_copy(stored):
    from_api, from_copy = LiveSettings(Cluster()), LiveSettings(Cluster())
    async with serving(stored) as client:
        await SettingsFollower(client, Cluster(), from_api).start(())
    unreachable = FakeClient(LoopClock())
    unreachable.fail_next("*", unavailable("no master answers"), times=1000)
    await SettingsFollower(unreachable, Cluster(), from_copy, stored.folder / "node" / settings.KEY).start(())
    for live in (from_api, from_copy):
        assert (live.current.node_grace_period, live.current.volume_backup.keep_monthly) == (90, 2)
