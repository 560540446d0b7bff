"""Debian's etcd as the store: the same hosts, ports and certificates, so that masters notice no difference."""

from __future__ import annotations

import http.client

from kybern.config.loading import load
from kybern.config.models import StoreConfig
from kybern.tls_client import context_trusting
from lab.cluster.state import Lab

# Seconds that it may take to answer.
_HEALTH_TIMEOUT = 3.0


def arguments(config: StoreConfig) -> list[str]:
    """The etcd flags equivalent to a member's `store.yaml`."""
    tls = config.tls
    client, peer = f"https://{config.client_address}", f"https://{config.peer_address}"
    cluster = ",".join(f"{name}=https://{address}" for name, address in sorted(config.members.items()))
    return [
        f"--name={config.name}",
        # Not the store's own folder: neither reads the other's files.
        f"--data-dir={config.data_dir.with_name('etcd')}",
        f"--listen-client-urls={client}",
        f"--advertise-client-urls={client}",
        f"--listen-peer-urls={peer}",
        f"--initial-advertise-peer-urls={peer}",
        f"--initial-cluster={cluster}",
        f"--initial-cluster-token={config.cluster_name}",
        f"--cert-file={tls.cert}",
        f"--key-file={tls.key}",
        f"--trusted-ca-file={tls.ca}",
        "--client-cert-auth",
        f"--peer-cert-file={tls.cert}",
        f"--peer-key-file={tls.key}",
        f"--peer-trusted-ca-file={tls.ca}",
        "--peer-client-cert-auth",
        # Like kybern-store; by default etcd never compacts.
        "--auto-compaction-mode=periodic",
        "--auto-compaction-retention=5m",
        "--logger=zap",
        "--log-level=warn",
    ]


def config_of(lab: Lab, host: str) -> StoreConfig:
    """Load a host's `store.yaml`.

    Raises:
        StartupError: when it cannot be read.
    """
    return load(lab.etc(host) / "store.yaml", StoreConfig)


def is_ready(lab: Lab, host: str) -> bool:
    """Whether the host's etcd is healthy (has a leader and commits). It writes no ready file.

    Uses HTTPS because this runs in several threads, which grpc.aio does not support.
    """
    files = lab.admin_files()
    context = context_trusting(files["store-ca"].read_text())
    context.load_cert_chain(files["store-cert"], files["store-key"])
    address, _, port = config_of(lab, host).client_address.rpartition(":")
    connection = http.client.HTTPSConnection(address, int(port), timeout=_HEALTH_TIMEOUT, context=context)
    try:
        connection.request("GET", "/health")
        return connection.getresponse().status == http.HTTPStatus.OK
    except (OSError, http.client.HTTPException):
        return False
    finally:
        connection.close()
