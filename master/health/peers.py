"""Queries the health of all masters and store members, and serves kybern.v1.MasterHealth to the other masters."""

from __future__ import annotations

import asyncio
import contextlib
import math
import ssl
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import grpc.aio
import msgspec
from typing_extensions import override

from kybern import pki, reasons
from kybern.api import errors, resources
from kybern.api.records.users.credentials import RevocationStatus
from kybern.api.types import Lease
from kybern.api.types.base import decode
from kybern.bootstrap import health_checks
from kybern.bootstrap.health_checks import StoreStatus
from kybern.bootstrap.silent_hosts import unless_off
from kybern.client.encrypted import Keyring
from kybern.client.store import StoreClient, StoreRefusedError, StoreUnavailableError, prefix_end
from kybern.config.addresses import split
from kybern.config.models import MasterConfig
from kybern.daemon import StartupError
from kybern.errors import UserError
from kybern.explain.control_plane import Certificate, ControlPlane, MasterReport
from kybern.findings import Finding, Next
from kybern.pb.v1 import health_pb2 as pb
from kybern.pb.v1 import health_pb2_grpc
from kybern.problems import problems
from kybern.rpc.credentials import peer_identity
from kybern.rpc.errors import abort
from kybern.rpc.revocations import RevokedCertificates
from kybern.rpc.server import RpcServer
from kybern.struct import replace
from kybern.tls_client import context_trusting
from kybern.version import version
from master.apiserver.server import ApiServer
from master.auth.revocation import enforced
from master.health.ca_replacement import check_replacement
from master.storage import keys

SERVICE_NAME = pb.DESCRIPTOR.services_by_name["MasterHealth"].full_name
_STORE_TIMEOUT = 2.0
_HANDSHAKE_TIMEOUT = 1.0
_X509_V_ERR_CERT_HAS_EXPIRED = 10


class Peers(health_pb2_grpc.MasterHealthServicer):
    """Collects the health reports of all masters and store members on demand, and serves this master's report.

    In an API worker, `in_main` is false, and the worker's own master is queried over gRPC like the others.
    """

    def __init__(
        self,
        config: MasterConfig,
        store: StoreClient,
        server: ApiServer,
        revoked: RevokedCertificates,
        *,
        in_main: bool = True,
        keyring: Keyring | None = None,
    ) -> None:
        self._keyring = keyring or Keyring(())
        self._revoked = revoked
        self._config = config
        self._store = store
        self._server = server
        self._in_main = in_main
        # Calls are served in a context of their own.
        self._problems = problems()
        # As last known: the voters' client addresses, the learners, and the masters' hosts.
        self._members = {address: address for address in config.store}
        self._named = False
        self._learners: Mapping[str, str] = {}
        self._registered: Mapping[str, str] = {}

    def serve(self, server: RpcServer) -> None:
        """Register the MasterHealth service with a gRPC server that has not started yet."""
        health_pb2_grpc.add_MasterHealthServicer_to_server(self, server.services)

    @override
    async def Report(
        self, request: pb.HealthReportRequest, context: grpc.aio.ServicerContext[Any, Any]
    ) -> pb.HealthReportResponse:
        """Answer another master's gRPC call with this master's health report and its current time."""
        if pki.GROUP_MASTERS not in peer_identity(context).groups:
            await abort(context, errors.StatusError(403, errors.Reason.FORBIDDEN, "only a master asks for this report"))
        report = msgspec.json.encode(await self._own_report())
        return pb.HealthReportResponse(report=report, time=self._server.clock.now().timestamp())

    async def gather(self) -> ControlPlane:
        """Query all masters and store members, and return their state.

        This takes up to `REQUEST_TIMEOUT`, or twice as long if the answers reveal a change of the membership.
        """
        asked = self._members, self._hosts()
        plane = await self._query_all()
        return plane if asked == (self._members, self._hosts()) else await self._query_all()

    async def revocations(self) -> bytes:
        """Ask all masters which credential revocations they enforce, and return a `RevocationStatus` as JSON."""
        plane = await self.gather()
        reports = {name: report for name, report in plane.masters.items() if report is not None}
        answers = {name: report.revocations for name, report in reports.items() if report.revocations is not None}
        status = RevocationStatus(
            now=self._server.clock.now(),
            members=tuple(self._members if self._config.name in self._members else plane.masters),
            enforced=answers,
            silent=tuple(name for name in plane.masters if name not in answers),
            know_makers=tuple(answers),
        )
        return msgspec.json.encode(status)

    def _hosts(self) -> dict[str, str]:
        """Return the host address of each known master, by name.

        Each master has a store member of the same name, unless the store is an external etcd.
        """
        own = {self._config.name: split(self._config.grpc_address)[0]}
        members = self._members if self._config.name in self._members else {}
        return {name: split(address)[0] for name, address in members.items()} | dict(self._registered) | own

    async def _query_all(self) -> ControlPlane:
        """Query the known store members and masters once, concurrently, and combine their answers."""
        members, hosts = self._members, self._hosts()
        statuses, answers, registered = await asyncio.gather(
            asyncio.gather(*map(self._query_member, members.values())),
            asyncio.gather(*(self._query_master(name, host) for name, host in hosts.items())),
            self._live_masters(),
        )
        self._update_members([status for status in statuses if status is not None and status.members])
        masters, clocks = {}, {}
        for name, (report, offset) in zip(hosts, answers, strict=True):
            # A master whose certificate has expired cannot say whether it is ready.
            masters[name] = (
                report if report is None or report.name else replace(report, name=name, ready=name in registered)
            )
            if not math.isnan(offset):
                clocks[name] = offset
        by_name = dict(zip(members, statuses, strict=True))
        return ControlPlane(masters, by_name, self._learners, registered, hosts, clocks, self._leader(hosts))

    def _update_members(self, statuses: list[StoreStatus]) -> None:
        """Update the known voters and learners of the store from the most current member's answer.

        A member without a leader may have an outdated list, which is used only if no list is known yet.
        """
        best = max(statuses, key=lambda status: (bool(status.leader), status.term, status.revision), default=None)
        if best is not None and (best.leader or not self._named):
            self._members = {member.name: member.address for member in best.members if not member.learner}
            self._learners = {member.id: member.name for member in best.members if member.learner}
            self._named = True

    async def _query_member(self, address: str) -> StoreStatus | None:
        """Fetch the status of one store member. Return None if the member does not answer."""
        with contextlib.suppress(StartupError):
            return await health_checks.store_status(address, self._config.store_tls, thorough=True) if address else None
        return None

    async def _live_masters(self) -> frozenset[str]:
        """Return the names of the masters that are registered in the store, or none if the store does not answer."""
        with contextlib.suppress(StoreUnavailableError, StoreRefusedError, TimeoutError):
            async with asyncio.timeout(_STORE_TIMEOUT):
                page = await self._store.range(keys.MASTERS, prefix_end(keys.MASTERS))
            self._registered = {
                p.key.removeprefix(keys.MASTERS).decode(): split(p.value.decode())[0] for p in page.items
            }
            return frozenset(self._registered)
        return frozenset()

    async def _query_master(self, name: str, host: str) -> tuple[MasterReport | None, float]:
        """Fetch a master's health report, and the least number of seconds by which its clock is ahead.

        The report is None if the master does not answer, and the offset is NaN if it is unknown.
        """
        if name == self._config.name and self._in_main:
            return await self._own_report(), 0.0
        port = split(self._config.grpc_address)[1]
        address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        return await unless_off(address, self._query_peer(name, address)) or (None, math.nan)

    async def _query_peer(self, name: str, address: str) -> tuple[MasterReport | None, float]:
        config, clock, (host, port) = self._config, self._server.clock, split(address)
        try:
            async with health_checks.channel(address, config.client_tls) as channel:
                stub: health_pb2_grpc.MasterHealthAsyncStub = health_pb2_grpc.MasterHealthStub(channel)
                before = clock.now().timestamp()
                response = await stub.Report(pb.HealthReportRequest(), timeout=health_checks.REQUEST_TIMEOUT)
                after = clock.now().timestamp()
            report = decode(response.report, MasterReport)
        except grpc.aio.AioRpcError as error:
            if error.code() is grpc.StatusCode.UNAVAILABLE and await has_expired(host, port, config.client_tls.ca):
                cause = f"The certificate of master {name} has expired, so masters and nodes refuse it."
                finding = Finding(
                    reasons.CERTIFICATE_EXPIRED, cause, Next(f"Renew it on {name}", "sudo kybern certs renew", name)
                )
                return replace(_NO_REPORT, findings=(finding,)), math.nan
            return None, math.nan
        except (StartupError, msgspec.DecodeError):
            return None, math.nan
        if report.name != name:
            return None, math.nan
        return report, response.time - min(max(response.time, before), after)

    def _leader(self, names: Mapping[str, str]) -> str | None:
        """Return the name of the master that holds the controllers' Lease, or None while the cache is not ready."""
        if not self._server.ready():
            return None
        entry = self._server.lookup.cached(resources.LEASES, *health_checks.CONTROLLERS_LEASE)
        holder = decode(entry.raw, Lease).spec.holder_identity if entry is not None else ""
        return health_checks.holder_name(holder, names) or holder

    async def _own_report(self) -> MasterReport:
        """Build this master's health report: readiness, version, findings, certificates and settings."""
        findings, certificates = self._problems.current(), list[Certificate]()
        try:
            async with asyncio.timeout(_STORE_TIMEOUT):
                certificates = await asyncio.to_thread(_certificates, self._config)
                findings += await check_replacement(self._config.service_account_key.parent, self._server.lookup)
        except (StartupError, UserError, TimeoutError) as error:
            cause = (
                f"Master {self._config.name} cannot read its certificates: {str(error) or 'its disk does not answer'}."
            )
            findings.append(
                Finding(
                    reasons.CERTIFICATE_UNREADABLE,
                    cause,
                    Next(f"Issue them again on {self._config.name}", "sudo kybern certs renew"),
                )
            )
        settings = msgspec.json.decode(msgspec.json.encode(self._server.settings.current))
        ready = self._server.ready()
        return MasterReport(
            self._config.name,
            ready,
            version(),
            tuple(findings),
            tuple(certificates),
            settings,
            enforced(self._revoked),
            self._keyring.encrypts_secrets,
            knows_makers=True,
            encryption_keys=self._keyring.names,
        )


_NO_REPORT = MasterReport("", ready=False)


async def has_expired(host: str, port: int, ca: Path) -> bool:
    """Whether a server shows a certificate of this CA that has expired. gRPC only says that a handshake has failed."""
    try:
        context = context_trusting(await asyncio.to_thread(ca.read_text))
        context.check_hostname = False
        context.set_alpn_protocols(["h2"])
        async with asyncio.timeout(_HANDSHAKE_TIMEOUT):
            _, writer = await asyncio.open_connection(host, port, ssl=context)
    except ssl.SSLCertVerificationError as error:
        return error.verify_code == _X509_V_ERR_CERT_HAS_EXPIRED
    except OSError:
        return False
    writer.transport.abort()
    return False


def _certificates(config: MasterConfig) -> list[Certificate]:
    """Read the validity periods of this master's certificates and CAs from their files."""

    def read_validity(path: Path, *, is_ca: bool) -> Certificate:
        """Read a certificate file, and return its period of validity."""
        # While a CA is replaced, its file has the old one and the new one.
        chain = pki.load_certificates(path)
        certificate = max(chain, key=lambda one: one.not_valid_after_utc) if is_ca else chain[0]
        return Certificate(path.name, certificate.not_valid_before_utc, certificate.not_valid_after_utc, is_ca)

    all_tls = (config.tls, config.store_tls, config.client_tls)
    own = {tls.cert for tls in all_tls} | set(config.tls.cert.parent.glob("admin.crt"))
    return [
        *(read_validity(path, is_ca=False) for path in own),
        *(read_validity(path, is_ca=True) for path in {tls.ca for tls in all_tls}),
    ]
