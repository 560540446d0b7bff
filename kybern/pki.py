"""Certificate authorities (CAs), issuing, and certificate identities.

Two CAs per cluster: `ca` for the API (masters, nodes, people) and `store-ca` for the store's members and its
clients (the masters), so that a node's credentials give no access to the store. Keys are EC P-256: small and quick to
check.
"""

from __future__ import annotations

import hashlib
import ipaddress
import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kybern import atomic_file
from kybern.daemon import StartupError

# Groups that certificates name in O=. The first and the third are Kubernetes' own names.
GROUP_ADMINS = "system:masters"
GROUP_MASTERS = "kybern:masters"
GROUP_NODES = "system:nodes"
# Followed by the id of a cluster that was restored from a backup; its masters and nodes are in that group.
RESTORED_GROUP_PREFIX = "kybern:restored:"
NODE_USER_PREFIX = "system:node:"
MASTER_USER_PREFIX = "system:kybern:master:"

_CLUSTER_ID_PREFIX = "kybern:cluster:"
_MAKER_PREFIX = "urn:kybern:made-by:"
_CLOCK_SKEW = timedelta(minutes=5)


@dataclass(frozen=True, slots=True)
class KeyPair:
    """A certificate and its private key."""

    cert: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    @property
    def cert_pem(self) -> bytes:
        """The certificate in PEM."""
        return self.cert.public_bytes(serialization.Encoding.PEM)

    @property
    def key_pem(self) -> bytes:
        """The private key in PEM, not encrypted."""
        return private_key_pem(self.key)

    def write(self, cert: Path, key: Path) -> None:
        """Write both files; the key is readable only by its owner."""
        atomic_file.write_all({key: (self.key_pem, 0o600), cert: (self.cert_pem, 0o644)})


@dataclass(frozen=True, slots=True)
class Identity:
    """A certificate's identity: CN= is the user, O= are the groups (Kubernetes' convention)."""

    name: str
    groups: tuple[str, ...] = ()
    # The users who have asked for the certificate (`kybern.api.records.users.makers`).
    makers: tuple[str, ...] = ()
    # When the certificate expires, in seconds since the epoch.
    expires: float | None = field(default=None, compare=False)


def new_ca(name: str, now: datetime, *, years: int = 10, replaces: x509.Certificate | None = None) -> KeyPair:
    """Create a self-signed CA that can only sign leaf certificates. It inherits the `cluster_id` of `replaces`."""
    key = ec.generate_private_key(ec.SECP256R1())
    attributes = [x509.NameAttribute(NameOID.COMMON_NAME, name)]
    if replaces is not None:
        attributes += [
            x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, _CLUSTER_ID_PREFIX + cluster_id(replaces)),
            # Some TLS libraries try only the first CA with the issuer's name, so the names must differ.
            x509.NameAttribute(NameOID.SERIAL_NUMBER, secrets.token_hex(8)),
        ]
    subject = x509.Name(attributes)
    identifier = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    cert = (
        _builder(subject, subject, key.public_key(), now, timedelta(days=365 * years))
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(sign_certificates=True), critical=True)
        .add_extension(identifier, critical=False)
        .sign(key, hashes.SHA256())
    )
    return KeyPair(cert, key)


def cluster_id(ca: x509.Certificate) -> str:
    """The id that a cluster's first CA shares with all its successors: a digest of the first CA's public key.

    The id tells clusters apart. It proves nothing, because any CA can claim any id.
    """
    for attribute in ca.subject.get_attributes_for_oid(NameOID.ORGANIZATIONAL_UNIT_NAME):
        if (unit := _text(attribute.value)).startswith(_CLUSTER_ID_PREFIX):
            return unit.removeprefix(_CLUSTER_ID_PREFIX)
    key = ca.public_key().public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(key).hexdigest()[:32]


def own_cluster_id(pem: bytes) -> str:
    """The `cluster_id` of a PEM file's first CA; empty if it has none. Later CAs in the file may be the user's own."""
    try:
        return cluster_id(x509.load_pem_x509_certificate(pem))
    except ValueError:
        return ""


def cluster_ids(pem: bytes) -> frozenset[str]:
    """The `cluster_id` of each CA in a PEM file; empty if the file holds no certificates."""
    try:
        return frozenset(map(cluster_id, x509.load_pem_x509_certificates(pem)))
    except ValueError:
        return frozenset()


def issue(
    ca: KeyPair,
    identity: Identity,
    now: datetime,
    *,
    hosts: Sequence[str] = (),
    server: bool = False,
    client: bool = True,
    lifetime: timedelta = timedelta(days=365),
) -> KeyPair:
    """Issue a certificate for `identity`; as a server certificate it is valid for `hosts`."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name(
        [
            *(x509.NameAttribute(NameOID.ORGANIZATION_NAME, group) for group in identity.groups),
            x509.NameAttribute(NameOID.COMMON_NAME, identity.name),
        ]
    )
    usages = [
        u for u, on in ((ExtendedKeyUsageOID.SERVER_AUTH, server), (ExtendedKeyUsageOID.CLIENT_AUTH, client)) if on
    ]
    builder = (
        _builder(subject, ca.cert.subject, key.public_key(), now, lifetime)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(sign_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(ca.key.public_key()), critical=False)
    )
    if hosts:
        builder = builder.add_extension(x509.SubjectAlternativeName([_general_name(h) for h in hosts]), critical=False)
    return KeyPair(builder.sign(ca.key, hashes.SHA256()), key)


def sign(
    ca: KeyPair,
    request: x509.CertificateSigningRequest,
    now: datetime,
    *,
    lifetime: timedelta,
    server: bool,
    makers: Sequence[str] = (),
) -> bytes:
    """Sign a request's subject and key, and for a server its names. Returns PEM, which names the `makers`."""
    usage = ExtendedKeyUsageOID.SERVER_AUTH if server else ExtendedKeyUsageOID.CLIENT_AUTH
    builder = (
        _builder(request.subject, ca.cert.subject, request.public_key(), now, lifetime)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(sign_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([usage]), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(ca.key.public_key()), critical=False)
    )
    if server:
        names = request.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        builder = builder.add_extension(names, critical=False)
    if makers:
        # Among the issuer's names, because a requester chooses the subject's, and those stand for hosts.
        uris = [x509.UniformResourceIdentifier(_MAKER_PREFIX + who) for who in makers]
        builder = builder.add_extension(x509.IssuerAlternativeName(uris), critical=False)
    return builder.sign(ca.key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def load_key_pair(cert: Path, key: Path) -> KeyPair:
    """Read a CA or a certificate with its key.

    Raises:
        StartupError: when a file cannot be read, is not PEM, or the two do not match.
    """
    try:
        private = serialization.load_pem_private_key(key.read_bytes(), password=None)
        public = x509.load_pem_x509_certificate(cert.read_bytes())
    except OSError as error:
        raise StartupError(f"cannot read {error.filename}: {error.strerror}", retry=True) from error
    except ValueError as error:
        raise StartupError(f"{cert} or {key} is not a PEM certificate with its key: {error}") from error
    if not isinstance(private, ec.EllipticCurvePrivateKey):
        raise StartupError(f"{key} is not an EC key; Kybern's CAs issue EC P-256 keys")
    if private.public_key() != public.public_key():
        # A renewal replaces one file after the other.
        raise StartupError(f"{key} is not the key of {cert}", retry=True)
    return KeyPair(public, private)


def load_certificates(path: Path) -> list[x509.Certificate]:
    """The certificates in a file, at least one: a daemon's own comes first.

    Raises:
        StartupError: when the file cannot be read or holds none.
    """
    try:
        return x509.load_pem_x509_certificates(path.read_bytes())
    except OSError as error:
        raise StartupError(f"cannot read {path}: {error.strerror}", retry=True) from error
    except ValueError as error:
        raise StartupError(f"{path} is not a PEM certificate: {error}") from error


def check_files(cert: Path, key: Path, ca: Path, now: datetime) -> Identity:
    """Check a daemon's own certificate before it serves: readable, currently valid, signed by its CA.

    Raises:
        StartupError: naming the file and what is wrong with it. It is retried if the clock may be set, the certificate
            renewed or its disk mounted meanwhile.
    """
    pair = load_key_pair(cert, key)
    # There are two during a CA rotation.
    cas = load_certificates(ca)
    issuers = [certificate for certificate in cas if is_issued_by(certificate, pair.cert)]
    if not issuers:
        raise StartupError(f"the certificate {cert} was not issued by the CA in {ca}")
    for name, certificate in ((cert, pair.cert), (ca, issuers[0])):
        if certificate.not_valid_after_utc <= now:
            raise StartupError(
                f"the certificate {name} expired at {certificate.not_valid_after_utc:%Y-%m-%d %H:%M} UTC; "
                "if this host's clock is right, see `kybern certs renew --help`",
                retry=True,
            )
        if certificate.not_valid_before_utc > now:
            raise StartupError(
                f"the certificate {name} is valid only from {certificate.not_valid_before_utc:%Y-%m-%d %H:%M} UTC on; "
                "check this host's clock",
                retry=True,
            )
    return identity_of(pair.cert)


def identity_of(cert: x509.Certificate | x509.CertificateSigningRequest) -> Identity:
    """User and groups that a certificate, or a request for one, names."""
    names = [_text(a.value) for a in cert.subject.get_attributes_for_oid(NameOID.COMMON_NAME)]
    groups = tuple(_text(a.value) for a in cert.subject.get_attributes_for_oid(NameOID.ORGANIZATION_NAME))
    if not isinstance(cert, x509.Certificate):
        return Identity(names[0] if names else "", groups)
    return Identity(names[0] if names else "", groups, _makers_of(cert), cert.not_valid_after_utc.timestamp())


def _makers_of(cert: x509.Certificate) -> tuple[str, ...]:
    try:
        issuers = cert.extensions.get_extension_for_class(x509.IssuerAlternativeName).value
    except x509.ExtensionNotFound:
        return ()
    uris = issuers.get_values_for_type(x509.UniformResourceIdentifier)
    return tuple(uri.removeprefix(_MAKER_PREFIX) for uri in uris if uri.startswith(_MAKER_PREFIX))


def issued_at(cert: x509.Certificate) -> datetime:
    """When a certificate was issued, to the second and by its issuer's clock."""
    return cert.not_valid_before_utc + _CLOCK_SKEW


def identity_of_pem(pem: bytes) -> Identity:
    """User and groups that a PEM certificate names.

    Raises:
        ValueError: when it is not a certificate.
    """
    return identity_of(x509.load_pem_x509_certificate(pem))


def restore_id_of(identity: Identity) -> str:
    """The id of the restore that a machine's or an administrator's groups name; empty if the cluster is an original."""
    restores = (group for group in identity.groups if group.startswith(RESTORED_GROUP_PREFIX))
    return next(restores, "").removeprefix(RESTORED_GROUP_PREFIX)


def identity_of_der(der: bytes) -> Identity:
    """User and groups that a DER certificate names.

    Raises:
        ValueError: when it is not a certificate.
    """
    return identity_of(x509.load_der_x509_certificate(der))


def new_private_key_pem() -> bytes:
    """A new EC P-256 key in PEM, for signing service account tokens."""
    return private_key_pem(ec.generate_private_key(ec.SECP256R1()))


def private_key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    """A private key in PEM, not encrypted.

    In the form of RFC 5915 (`BEGIN EC PRIVATE KEY`), as Kubernetes' own tools write it: some client libraries mistake
    anything that begins with `BEGIN PRIVATE KEY` for an RSA key.
    """
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
    )


def utc_now() -> datetime:
    """The wall clock; for command-line tools, which have no clock passed in."""
    return datetime.now(UTC)


def is_issued_by(ca: x509.Certificate, cert: x509.Certificate) -> bool:
    """Whether a CA has signed a certificate."""
    try:
        cert.verify_directly_issued_by(ca)
    except Exception:  # the library raises what its backend does, and each means no
        return False
    return True


def _builder(
    subject: x509.Name, issuer: x509.Name, public_key: CertificatePublicKeyTypes, now: datetime, lifetime: timedelta
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(public_key)
        .serial_number(x509.random_serial_number())
        # Backdate to allow for clock skew.
        .not_valid_before(now - _CLOCK_SKEW)
        .not_valid_after(now + lifetime)
    )


def _key_usage(*, sign_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=sign_certificates,
        crl_sign=sign_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _text(value: str | bytes) -> str:
    return value if isinstance(value, str) else value.decode()
