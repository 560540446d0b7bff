"""Which certificates each kind of host gets (docs/design/architecture.md, Identities). Pure but for the random keys.

A host's files are a mapping from their path below the configuration folder to their content.
"""

from __future__ import annotations

import base64
import contextlib
import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from kybern import pki
from kybern.bootstrap.cluster_file import ClusterFile, api_names, kubeconfig, server_names
from kybern.config import encryption
from kybern.pki import Identity, KeyPair

Files = dict[str, bytes]

ADMIN_USER = "kubernetes-admin"
KUBECONFIG_FILE = "admin.kubeconfig"
STORE_CA_FILE = "pki/store-ca.crt"
TOKEN_KEY_FILE = "pki/service-account.key"  # noqa: S105 - the name of a file
# An EncryptionConfiguration. It contains keys, so it is stored with the private keys.
ENCRYPTION_FILE = "pki/encryption.key"
# The group in the certificates of store members.
GROUP_STORE_MEMBERS = "kybern:store"


@dataclass(frozen=True, slots=True)
class ClusterCAs:
    """Both CAs and the key that service account tokens are signed with."""

    api: KeyPair
    store: KeyPair
    service_account_key: bytes
    # The encryption configuration; empty if the master has none.
    encryption: bytes = b""

    def files(self) -> Files:
        """The CAs' private keys, for hosts that issue certificates."""
        return {"pki/ca.key": self.api.key_pem, "pki/store-ca.key": self.store.key_pem}


def new_cluster_cas(cluster: str, now: datetime) -> ClusterCAs:
    """The CAs and keys of a new cluster."""
    return ClusterCAs(
        pki.new_ca(f"{cluster}-ca", now),
        pki.new_ca(f"{cluster}-store-ca", now),
        pki.new_private_key_pem(),
        encryption.render(encryption.for_secrets(encryption.new_key(secrets.token_bytes(32)))).encode(),
    )


def master_files(
    file: ClusterFile, name: str, cas: ClusterCAs, now: datetime, lifetime: timedelta, api_addresses: Sequence[str] = ()
) -> Files:
    """CA certificates, and everything that a master and its store member show to others.

    `api_addresses` are the further addresses at which this master serves the API.
    """
    hosts = [name, file.members[name], "localhost", "127.0.0.1"]
    pairs = {
        "master": pki.issue(
            cas.api,
            Identity("kubernetes"),
            now,
            hosts=list(dict.fromkeys([*server_names(file, name), *api_addresses])),
            server=True,
            client=False,
            lifetime=lifetime,
        ),
        "master-client": pki.issue(
            cas.api,
            Identity(f"{pki.MASTER_USER_PREFIX}{name}", _groups(file, pki.GROUP_MASTERS)),
            now,
            lifetime=lifetime,
        ),
        "store": pki.issue(
            cas.store, Identity(name, (GROUP_STORE_MEMBERS,)), now, hosts=hosts, server=True, lifetime=lifetime
        ),
        "store-client": pki.issue(cas.store, Identity(name, (pki.GROUP_MASTERS,)), now, lifetime=lifetime),
    }
    trusted = {"pki/ca.crt": cas.api.cert_pem, STORE_CA_FILE: cas.store.cert_pem}
    encryption_files = {ENCRYPTION_FILE: cas.encryption} if cas.encryption else {}
    return {**trusted, TOKEN_KEY_FILE: cas.service_account_key, **encryption_files, **_pem(pairs)}


def node_files(file: ClusterFile, name: str, address: str, ca: KeyPair, now: datetime, lifetime: timedelta) -> Files:
    """The API's CA, and the node's one certificate for both directions."""
    identity = Identity(f"{pki.NODE_USER_PREFIX}{name}", _groups(file, pki.GROUP_NODES))
    # Clients recognize the API by these names, so a node called the same must not get a certificate for them.
    # A master that is a node too keeps its own name.
    names = [] if name in api_names(file) and file.members.get(name) != address else [name]
    pair = pki.issue(ca, identity, now, hosts=[*names, address], server=True, lifetime=lifetime)
    return {"pki/ca.crt": ca.cert_pem, **_pem({"node": pair})}


def admin_files(
    file: ClusterFile, ca: KeyPair, now: datetime, lifetime: timedelta, local_master: str = "", previous: bytes = b""
) -> Files:
    """The administrator's certificate, and a kubeconfig that defaults to the master `local_master`."""
    pair = pki.issue(ca, Identity(ADMIN_USER, _groups(file, pki.GROUP_ADMINS)), now, lifetime=lifetime)
    config = _kubeconfig(file, (ca.cert_pem, pair.cert_pem, pair.key_pem), local_master, previous)
    return {**_pem({"admin": pair}), **config}


def kubeconfig_of(file: ClusterFile, folder: Path, local_master: str) -> Files:
    """Rebuild the administrator's kubeconfig, if a configuration folder has one, from the certificate there."""
    paths = [folder / "pki" / name for name in ("ca.crt", "admin.crt", "admin.key")]
    if not all(path.exists() for path in (folder / KUBECONFIG_FILE, *paths)):
        return {}
    credentials = [path.read_bytes() for path in paths]
    return _kubeconfig(file, credentials, local_master, read_kubeconfig(folder))


def read_kubeconfig(folder: Path) -> bytes:
    """The administrator's kubeconfig; empty if there is none."""
    with contextlib.suppress(FileNotFoundError):
        return (folder / KUBECONFIG_FILE).read_bytes()
    return b""


def ca_in(files: Files, name: str = "ca") -> KeyPair | None:
    """The API's CA, or the CA of another name, if the files have its key."""
    pem = files.get(f"pki/{name}.key")
    key = load_pem_private_key(pem, password=None) if pem is not None else None
    if not isinstance(key, EllipticCurvePrivateKey):
        return None
    return KeyPair(x509.load_pem_x509_certificate(files[f"pki/{name}.crt"]), key)


def _groups(file: ClusterFile, role: str) -> tuple[str, ...]:
    return (role, pki.RESTORED_GROUP_PREFIX + file.restore_id) if file.restore_id else (role,)


def _kubeconfig(file: ClusterFile, credentials: Sequence[bytes], local_master: str, previous: bytes) -> Files:
    ca, cert, key = map(_base64, credentials)
    text = kubeconfig(file, user=ADMIN_USER, ca=ca, cert=cert, key=key, local_master=local_master, previous=previous)
    return {KUBECONFIG_FILE: text.encode()}


def _pem(pairs: dict[str, KeyPair]) -> Files:
    files: Files = {}
    for name, pair in pairs.items():
        files[f"pki/{name}.crt"] = pair.cert_pem
        files[f"pki/{name}.key"] = pair.key_pem
    return files


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()
