"""Which certificates each kind of host gets (docs/design/architecture.md, Identities). Pure but for the random keys.

A host's files are a mapping from their path below the configuration folder to their content.
"""

from __future__ import annotations

import base64
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path

from kybern import pki
from kybern.cli.cluster import ClusterFile, api_names, kubeconfig, server_names
from kybern.pki import Identity, KeyPair

Files = dict[str, bytes]

ADMIN = "kubernetes-admin"
# An EncryptionConfiguration. It contains keys, so it is stored with the private keys.
ENCRYPTION = "pki/encryption.key"
# The group in the certificates of store members.
STORE_MEMBERS = "kybern:store"


@dataclass(frozen=True, slots=True)
class Authorities:
    """Both authorities and the key that service account tokens are signed with."""

    api: KeyPair
    store: KeyPair
    service_account_key: bytes
    # The encryption configuration; empty if encryption is off.
    encryption: bytes = b""

    def files(self) -> Files:
        """The authorities' private keys, for hosts that issue certificates."""
        return {"pki/ca.key": self.api.key_pem, "pki/store-ca.key": self.store.key_pem}


def new_authorities(cluster: str, now: datetime) -> Authorities:
    """Authorities of a new cluster."""
    return Authorities(
        pki.new_authority(f"{cluster}-ca", now),
        pki.new_authority(f"{cluster}-store-ca", now),
        pki.new_private_key_pem(),
    )


def master_files(file: ClusterFile, name: str, by: Authorities, now: datetime, lifetime: timedelta) -> Files:
    """Authorities' certificates, and everything that a master and its store member show to others."""
    hosts = [name, file.members[name], "localhost", "127.0.0.1"]
    pairs = {
        "master": pki.issue(
            by.api,
            Identity("kubernetes"),
            now,
            hosts=server_names(file, name),
            server=True,
            client=False,
            lifetime=lifetime,
        ),
        "master-client": pki.issue(
            by.api, Identity(f"{pki.MASTER_USER_PREFIX}{name}", (pki.GROUP_MASTERS,)), now, lifetime=lifetime
        ),
        "store": pki.issue(
            by.store, Identity(name, (STORE_MEMBERS,)), now, hosts=hosts, server=True, lifetime=lifetime
        ),
        "store-client": pki.issue(by.store, Identity(name, (pki.GROUP_MASTERS,)), now, lifetime=lifetime),
    }
    trusted = {"pki/ca.crt": by.api.cert_pem, "pki/store-ca.crt": by.store.cert_pem}
    kept = {ENCRYPTION: by.encryption} if by.encryption else {}
    return {**trusted, "pki/service-account.key": by.service_account_key, **kept, **_pem(pairs)}


def node_files(file: ClusterFile, name: str, address: str, by: KeyPair, now: datetime, lifetime: timedelta) -> Files:
    """The API's authority, and the node's one certificate for both directions."""
    identity = Identity(f"{pki.NODE_USER_PREFIX}{name}", (pki.GROUP_NODES,))
    # Clients recognize the API by these names, so a node called the same must not get a certificate for them.
    # A master that is a node too keeps its own name.
    names = [] if name in api_names(file) and file.members.get(name) != address else [name]
    pair = pki.issue(by, identity, now, hosts=[*names, address], server=True, lifetime=lifetime)
    return {"pki/ca.crt": by.cert_pem, **_pem({"node": pair})}


def admin_files(file: ClusterFile, by: KeyPair, now: datetime, lifetime: timedelta, own: str = "") -> Files:
    """The administrator's certificate, and a kubeconfig that defaults to the master `own`."""
    pair = pki.issue(by, Identity(ADMIN, (pki.GROUP_ADMINS,)), now, lifetime=lifetime)
    return {**_pem({"admin": pair}), **_kubeconfig(file, by.cert_pem, pair.cert_pem, pair.key_pem, own)}


def kubeconfig_of(file: ClusterFile, folder: Path, own: str) -> Files:
    """Rebuild the administrator's kubeconfig from the certificate in a configuration folder."""
    ca, cert, key = ((folder / "pki" / name).read_bytes() for name in ("ca.crt", "admin.crt", "admin.key"))
    return _kubeconfig(file, ca, cert, key, own)


def _kubeconfig(file: ClusterFile, ca: bytes, cert: bytes, key: bytes, own: str) -> Files:
    text = kubeconfig(file, user=ADMIN, ca=_base64(ca), cert=_base64(cert), key=_base64(key), own=own)
    return {"admin.kubeconfig": text.encode()}


def _pem(pairs: dict[str, KeyPair]) -> Files:
    files: Files = {}
    for name, pair in pairs.items():
        files[f"pki/{name}.crt"] = pair.cert_pem
        files[f"pki/{name}.key"] = pair.key_pem
    return files


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()
