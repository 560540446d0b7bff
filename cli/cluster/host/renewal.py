"""Decides when this host's certificates are due for renewal, and gets new certificates from a master.

The caller is `kybern certs renew`, which a systemd timer runs with `--due`. Only a host without the CA's key asks a
master; a master that has the key issues its own certificates. The answer is a bundle, which is a tar file with the
certificates.
"""

from __future__ import annotations

import asyncio
import tempfile
from datetime import datetime
from pathlib import Path

import grpc
import grpc.aio

from cli.cluster.host.masters import grpc_addresses
from kybern import atomic_file
from kybern.bootstrap import membership
from kybern.bootstrap.bundles import load_config, read_cluster
from kybern.bootstrap.cluster_file import Layout
from kybern.bootstrap.health_checks import REQUEST_TIMEOUT, describe_rpc_error
from kybern.config.models import NodeConfig, Tls
from kybern.errors import UserError
from kybern.pb.v1 import joining_pb2, joining_pb2_grpc
from kybern.pki import load_certificates
from kybern.rpc.credentials import open_channel


def earliest_due_expiry(folder: Path, now: datetime) -> datetime | None:
    """Return the earliest expiry among this host's certificates that are due for renewal, or None if none is due.

    A certificate is due when at most a third of its lifetime is left. It is also due when it is not valid yet, which
    means that it was issued while a clock was ahead.

    Raises:
        StartupError: when one cannot be read.
        UserError: when the clock is so wrong that new certificates would be worse than the old ones.
    """
    if not any(
        ca.not_valid_before_utc <= now < ca.not_valid_after_utc for ca in load_certificates(folder / "pki/ca.crt")
    ):
        raise UserError(
            f"the cluster's CA is not valid at {now:%Y-%m-%d %H:%M} UTC; nothing was renewed",
            "check this host's clock",
        )
    expiries = []
    for path in sorted((folder / "pki").glob("*.crt")):
        cert = load_certificates(path)[0]
        remaining, lifetime = cert.not_valid_after_utc - now, cert.not_valid_after_utc - cert.not_valid_before_utc
        if path.stem not in ("ca", "store-ca") and not lifetime / 3 < remaining <= lifetime:
            expiries.append(cert.not_valid_after_utc)
    return min(expiries, default=None)


def renew_through_master(folder: Path, *, with_ca_keys: bool) -> list[str]:
    """Fetch and install new certificates from another master, and return the names of the written files."""
    file, bundles = read_cluster(folder), []
    if local_master := membership.local_master_name(folder):
        others = [f"{address}:{file.ports.grpc}" for name, address in file.members.items() if name != local_master]
        bundles.append(
            asyncio.run(
                _request_renewal(others, Layout(folder, folder).tls("master-client", "ca"), file.members[local_master])
            )
        )
    if (node := load_config(folder / "node.yaml", NodeConfig)) is not None:
        bundles.append(asyncio.run(_request_renewal(grpc_addresses(folder), node.tls, node.address)))
    written = []
    with tempfile.TemporaryDirectory() as scratch:
        for data in bundles:
            atomic_file.write(bundle := Path(scratch) / "renewed.tar", data)
            written += membership.renew_from(folder, bundle, with_ca_keys=with_ca_keys)
    return written


async def _request_renewal(masters: list[str], tls: Tls, address: str) -> bytes:
    """Ask the masters in turn for new certificates, and return the first bundle that one issues."""
    reasons = []
    for master in masters:
        async with open_channel(master, tls) as channel:
            stub = joining_pb2_grpc.CertificatesStub(channel)
            try:
                response = await stub.Renew(joining_pb2.RenewRequest(address=address), timeout=REQUEST_TIMEOUT * 3)
            except grpc.aio.AioRpcError as error:
                reasons.append(f"{master}: {describe_rpc_error(error)}")
            else:
                return response.bundle
    raise UserError(
        f"no master renewed this host's certificates: {'; '.join(reasons)}",
        "check this host's clock with `timedatectl`; if it is right and they are not valid, run `kybern token create` "
        "on a master, then its command here with --force",
    )
