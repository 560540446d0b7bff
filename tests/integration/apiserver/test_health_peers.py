"""Masters ask each other how they are."""

from __future__ import annotations

import asyncio
import ssl
from datetime import timedelta
from pathlib import Path

import grpc.aio
import pytest

from kybern import pki
from kybern.bootstrap import health_checks
from kybern.client.memory_store import MemoryStore
from kybern.client.store import Put
from kybern.config.addresses import split
from kybern.config.models import Cluster
from kybern.explain import control_plane
from kybern.findings import Finding, Next, Ref
from kybern.pb.v1 import health_pb2, health_pb2_grpc
from kybern.problems import PROBLEMS, Problems
from kybern.reasons import FindingReason
from kybern.rpc.revocations import RevokedCertificates
from kybern.rpc.server import RpcServer
from kybern.struct import replace
from master.apiserver.server import ApiServer
from master.health import peers
from master.health.peers import Peers
from master.storage import keys
from tests.integration.rest.serving import make_config, tls
from tests.jumping_clock import LaterClock


async def test_a_master_learns_the_problems_and_the_clock_of_another(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(health_checks, "REQUEST_TIMEOUT", 60.0)
    config, store, own = make_config(tmp_path), MemoryStore(), Problems()
    await store.txn((), [Put(keys.MASTERS + b"m2", b"127.0.0.1:6443")])
    own.report(Finding(FindingReason("Odd"), "It is odd.", Next("Look")))
    rpc = RpcServer(config.grpc_address, config.tls, [])
    async with (
        ApiServer(store, cluster=Cluster()) as first,
        ApiServer(store, cluster=Cluster(), clock=LaterClock(minutes=3)) as second,
    ):
        token = PROBLEMS.set(own)
        Peers(replace(config, name="m2"), store, second, RevokedCertificates()).serve(rpc)
        PROBLEMS.reset(token)
        await rpc.start()
        try:
            plane = await Peers(config, store, first, RevokedCertificates()).gather()
            async with health_checks.channel(config.grpc_address, tls(tmp_path, "node")) as channel:
                with pytest.raises(grpc.aio.AioRpcError, match="only a master"):
                    await health_pb2_grpc.MasterHealthStub(channel).Report(health_pb2.HealthReportRequest())
        finally:
            await rpc.stop(0)
        found = {finding.key for finding in control_plane.findings(plane, first.clock.now())}
    assert {("ClockSkew", Ref("Master", "m2")), ("Odd", Ref("Master", "m2"))} <= found
    assert {host for host, _ in control_plane.certificates_of(plane)} == {"m1", "m2"}


async def test_a_master_whose_certificate_has_expired_is_told_from_one_that_is_down(
    tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr(health_checks, "REQUEST_TIMEOUT", 60.0)
    monkeypatch.setattr(peers, "_HANDSHAKE_TIMEOUT", 60.0)
    config, store, old = make_config(tmp_path), MemoryStore(), tls(tmp_path, "old")
    await store.txn((), [Put(keys.MASTERS + b"m2", b"127.0.0.1:6443")])
    authority, issued = pki.load_key_pair(old.ca, tmp_path / "ca.key"), pki.utc_now() - timedelta(days=400)
    pki.issue(authority, pki.Identity("master"), issued, hosts=["127.0.0.1"], server=True).write(old.cert, old.key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(old.cert, old.key)
    context.set_alpn_protocols(["h2"])
    async with ApiServer(store, cluster=Cluster()) as server:

        async def about_m2() -> list[str]:
            found = control_plane.findings(
                await Peers(config, store, server, RevokedCertificates()).gather(), server.clock.now()
            )
            return [finding.reason for finding in found if finding.object == Ref("Master", "m2")]

        assert await about_m2() == ["NotChecked"]
        async with await asyncio.start_server(lambda *_: None, *split(config.grpc_address), ssl=context):
            assert await about_m2() == ["CertificateExpired"]
