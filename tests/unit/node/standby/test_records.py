"""The records that an agent leaves for its stand-in."""

from __future__ import annotations

import asyncio
import errno
import os
from contextlib import closing
from ipaddress import IPv4Address
from unittest import mock

from kybern.api import resources
from kybern.api.records.compose.docker_network import DOCKER_DNS
from kybern.client import kinds
from kybern.client.fake import FakeClient
from kybern.client.informer import Informers
from kybern.clock import run_virtual
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster, ClusterDns
from kybern.key import Key
from kybern.problems import problems
from node.network.linux.fd_store import FdStore
from node.network.local_pods import LocalPods
from node.standby import records
from tests.unit.node.proxy.objects import SETTINGS, service_document


def test_they_follow_every_change_stay_bounded_and_survive_a_kill_in_mid_line() -> None:
    async def main(store: FdStore) -> None:
        client, pods, live = FakeClient(), LocalPods(), LiveSettings(Cluster())
        informers = Informers(client)
        pods.follow(informers.of(kinds.PODS))
        recorder = records.Recorder(store, SETTINGS, [], live, informers, pods)
        client.put(resources.SERVICES, service_document("gone", "10.96.0.21"))
        for name, asks in (("compose", "true"), ("plain", "false")):
            metadata = {"name": name, "namespace": "default", "annotations": {DOCKER_DNS: asks}}
            client.put(resources.PODS, {"metadata": metadata, "spec": {"containers": []}})
        tasks = [asyncio.create_task(informers.run()), asyncio.create_task(recorder.follow_settings())]
        await informers.synced()
        recorder.start()

        for number in range(30):
            padded = service_document("web", f"10.96.1.{number}", annotations={"padding": "x" * 100_000})
            client.put(resources.SERVICES, padded)
            await asyncio.sleep(1)
        await client.delete(resources.SERVICES, "gone", "default")
        for number, name in enumerate(("compose", "plain"), 2):
            pod = informers.of(kinds.PODS).get(Key("default", name))
            assert pod is not None
            pods.place(pod, IPv4Address(f"10.244.1.{number}"))
        live.set(Cluster(dns=ClusterDns(hosts={"git.example.org": ["192.0.2.7"]})))
        await asyncio.sleep(1)
        (file,) = store.get(("records",))
        os.write(file, b'["services","default/web",nu')

        settings, tables = records.read(store)
        assert [kinds.SERVICES.read(one).spec.cluster_ip for one in tables["services"]] == ["10.96.1.29"]
        assert [kinds.PODS.read(one).status.pod_ip for one in tables["pods"]] == ["10.244.1.2"]
        assert settings.cluster().dns == live.current.dns
        assert os.fstat(file).st_size < 1_500_000
        for task in tasks:
            task.cancel()

    with closing(FdStore()) as store:
        run_virtual(main(store))


def test_a_change_that_could_not_be_written_is_made_up_for_and_is_no_finding() -> None:
    async def main(store: FdStore) -> None:
        client = FakeClient()
        informers = Informers(client)
        recorder = records.Recorder(store, SETTINGS, [], LiveSettings(Cluster()), informers, LocalPods())
        running = asyncio.create_task(informers.run())
        await informers.synced()
        recorder.start()
        with mock.patch.object(records, "_write", side_effect=OSError(errno.EFBIG, "File too large")):
            client.put(resources.SERVICES, service_document("web", "10.96.1.1"))
            await asyncio.sleep(25)
        await asyncio.sleep(15)
        assert len(records.read(store)[1]["services"]) == 1
        assert not problems().current()
        running.cancel()

    with closing(FdStore()) as store:
        run_virtual(main(store))
