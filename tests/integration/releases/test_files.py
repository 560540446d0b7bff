"""Today's code reads each release's configuration files, pushed images, logs, usage history and exports."""

from __future__ import annotations

import asyncio
import json
import tarfile
from datetime import UTC, datetime
from unittest.mock import Mock

from cli.cluster.fleet.planning import inventory
from cli.data.moving import folder
from kybern.bootstrap.cluster_file import ClusterFile
from kybern.clock import SystemClock
from kybern.config import legacy_defaults, settings
from kybern.config.loading import load
from kybern.config.models import MasterConfig, NodeConfig, StoreConfig
from kybern.images import references
from kybern.images.manifests import blobs_of, digest_of
from kybern.sites import Site
from master.images.catalog import Catalog
from master.usage import saving
from master.usage.history import TIERS, History
from node.images.blob_store import BlobStore
from node.images.service import BLOBS_FOLDER
from node.proxy.ingress.haproxy import log_files
from node.runtime.interface import LogOptions
from node.runtime.logs import reader
from node.runtime.logs.archive import LogArchive
from tests.integration.releases.catalog import LAYER, Format
from tests.integration.releases.stored import each_release_with


@each_release_with(Format.STORE)
def test_the_configuration_files_are_loaded(stored):
    store = load(stored.folder / "etc/store.yaml", StoreConfig)
    master = load(stored.folder / "etc/master.yaml", MasterConfig)
    node = load(stored.folder / "etc/node.yaml", NodeConfig)
    cluster = load(stored.folder / "etc/cluster.yaml", ClusterFile).cluster
    assert (store.name, master.name, node.name) == ("m1", "m1", "n1")
    assert master.store == [store.client_address]
    assert master.cluster == cluster
    assert node.cluster == cluster
    assert (cluster.name, cluster.pod_cidr) == ("stored", "10.244.0.0/16")


@each_release_with(Format.NEW_CLUSTER_SETTINGS)
def test_the_settings_that_a_new_cluster_got_stay_in_effect(stored):
    path = stored.folder / "etc/master.yaml"
    migrated = legacy_defaults.migrated(legacy_defaults.file_settings(path.read_bytes()), {})
    master = settings.overlay(load(path, MasterConfig).cluster, migrated)
    assert (master.public_addresses, master.volume_backup_pause, master.tenant_placement) == ("auto", "auto", "strict")
    assert (master.max_token_ttl, master.image_keep_last, master.leftover_days) == (365 * 86_400, 10, 90)
    node = load(stored.folder / "etc/node.yaml", NodeConfig).cluster
    assert settings.overlay(node, migrated) == master


@each_release_with(Format.CLUSTER_FILE)
def test_the_cluster_file_is_loaded_and_not_rewritten(stored):
    machines = inventory.load(stored.folder / "machines.yaml")
    assert machines is not None
    hosts = {name: (host.ssh, host.role, host.address) for name, host in machines.hosts.items()}
    assert hosts == {"m1": ("admin@192.0.2.1", "master", "10.0.0.1"), "n1": ("192.0.2.2", "node", "")}
    assert (machines.name, machines.identity, machines.network) == ("shop", "~/.ssh/shop", "10.0.0.0/24")
    assert (machines.runtime, machines.assignments()) == ("containerd", ["node_grace_period=90"])
    assert not inventory.save(stored.folder / "machines.yaml", machines)


@each_release_with(Format.IMAGES)
async def test_a_pushed_image_is_found_and_its_blobs_are_read(stored):
    store = await stored.memory_store()
    image = await Catalog(store).find(references.parse("shop:1"))
    await store.close()
    assert image is not None
    blobs = BlobStore(stored.folder / "node" / BLOBS_FOLDER, {}, SystemClock())
    config, layer = [b"".join([chunk async for chunk in blobs.read(blob)]) for blob in blobs_of(image.variants)]
    assert json.loads(config)["rootfs"]["diff_ids"] == [digest_of(LAYER)]
    assert layer == LAYER


@each_release_with(Format.KEPT_LOGS)
async def test_the_kept_log_of_a_deleted_pod_is_listed_and_read(stored):
    archive = LogArchive(stored.folder / "node/logs", load(stored.folder / "etc/node.yaml", NodeConfig).kept_logs)
    (log,) = archive.of("default")
    assert (log.origin.pod, log.container, log.exit_code) == ("writer", "main", 0)
    assert log.origin.namespace_uid == stored.document("namespaces/default")["metadata"]["uid"]
    pieces = reader.read(archive.path(log), reader.any_format, LogOptions(), lambda: asyncio.sleep(0))
    assert b"".join([piece async for piece in pieces]) == b"order saved\n"


@each_release_with(Format.ACCESS_LOGS)
async def test_the_access_log_of_a_site_is_read(stored):
    (key,) = (key for key in stored.values if key.endswith(b"/site/site.example"))
    uid = stored.document(key.decode().removeprefix("/registry/"))["metadata"]["uid"]
    pieces = log_files.read(stored.folder / "node/ingress", Site("Ingress", "site", "site.example", uid), LogOptions())
    assert b" GET site.example/cart 404 " in b"".join([piece async for piece in pieces])


@each_release_with(Format.USAGE)
async def test_the_usage_history_is_taken_over(stored):
    file, scraper = stored.folder / saving.FILE, Mock(history=History())
    clock = Mock(now=lambda: datetime.fromtimestamp(file.stat().st_mtime + 120, UTC))
    await saving.HistoryFile(file, stored.document("namespaces/kube-system")["metadata"]["uid"], scraper, clock).load()
    (node,) = scraper.history.series([each for each in scraper.history.subjects() if each.name == "n1"], TIERS["1h"])
    assert any(node.values["memory"])


@each_release_with(Format.EXPORTS)
def test_an_exported_namespace_has_its_objects_and_its_files(stored):
    export = stored.folder / "export"
    index = folder.read_index(export)
    assert (index.namespace, index.complete) == ("site", True)
    assert {"Ingress", "CronJob", "StatefulSet"} <= {each["kind"] for _, each in folder.read_manifests(export)}
    archive = index.volumes["pages"]
    assert archive is not None
    folder.verify(export, archive, lambda *_: None)
    with tarfile.open(export / archive.file) as files:
        assert {member.name: member.size for member in files}["./index"] == len("welcome\n")
