"""TLS contexts that reload a daemon's certificate files when they change.

Certificates expire after a year. If renewal needed a restart, one forgotten restart could take the cluster down. New
connections therefore use the current files; existing ones are unaffected.
"""

from __future__ import annotations

import logging
import ssl
from collections.abc import Callable, Sequence
from datetime import datetime, timedelta
from pathlib import Path
from typing import Generic, TypeVar

from cryptography import x509

from kybern import reasons
from kybern.clock import Clock, SystemClock
from kybern.config.models import Tls
from kybern.daemon import StartupError
from kybern.findings import Finding, Next, Severity
from kybern.pki import identity_of, load_certificates
from kybern.problems import problems
from kybern.tls_client import context_trusting

log = logging.getLogger(__name__)

T = TypeVar("T")

# How long before expiry to warn, and how often.
_EXPIRY_WARNING_PERIOD = timedelta(days=30)
_EXPIRY_WARNING_INTERVAL = timedelta(days=1)

# The files are looked at only when a connection is made.
_NOT_LOADED_TTL = 600.0

# A change marker per file; None for a missing file.
Stamp = tuple[tuple[int, int, int] | None, ...]


def stamp(tls: Tls) -> Stamp:
    """A value that changes when any of the files is replaced; cheap enough for every connection."""
    return tuple(file_stamp(path) for path in (tls.cert, tls.key, tls.ca))


class CertificateReloader(Generic[T]):
    """Caches what `make` builds from the most recent valid certificate files. Thread-safe.

    The certificate and key are separate files, so they briefly mismatch during rotation, and an operator may install
    the wrong ones. Either way the daemon logs it and keeps the previous value. A change of identity is ignored too,
    since peers would see a different daemon; that requires a restart.
    """

    def __init__(self, tls: Tls, make: Callable[[], T], clock: Clock | None = None) -> None:
        """Build the initial value.

        Raises:
            StartupError: when a file cannot be read, or is invalid.
        """
        self._tls = tls
        self._make = make
        self._problems = problems()
        self._refused = False
        self._clock = clock or SystemClock()
        # Stamp before reading, so that a concurrent change is seen next time.
        self._loaded_stamp = self._warned_stamp = stamp(tls)
        self._value = make()
        certificate = load_certificates(tls.cert)[0]
        self._identity = identity_of(certificate)
        self._expiry, self._next_warning = _expiry_and_warning_time(certificate)

    def get(self) -> T:
        """The value for the most recent valid files."""
        now = stamp(self._tls)
        if now != self._loaded_stamp:
            try:
                self._value = self._reload()
            except StartupError as error:
                if now != self._warned_stamp:
                    self._warned_stamp = now
                    log.warning("the certificate was not renewed, the previous one is still in use: %s", error)
                else:
                    # Not at the first sight: the files do not match for a moment while they are renewed.
                    self._report(error)
            else:
                self._loaded_stamp = self._warned_stamp = now
        if self._refused and now == self._loaded_stamp:
            self._refused = False
            self._problems.resolve(reasons.CERTIFICATE_NOT_LOADED)
        self._warn_of_expiry()
        return self._value

    def _report(self, error: StartupError) -> None:
        self._refused = True
        cause = f"A daemon cannot use its changed certificate files, and goes on with the previous ones: {error}."
        step = Next("On that machine, put the right files back, or renew them", "sudo kybern certs renew")
        finding = Finding(reasons.CERTIFICATE_NOT_LOADED, cause, step, severity=Severity.WARNING)
        self._problems.report(finding, ttl=_NOT_LOADED_TTL)

    def _reload(self) -> T:
        path = self._tls.cert
        certificate = load_certificates(path)[0]
        expiry = certificate.not_valid_after_utc
        if expiry <= self._clock.now():
            raise StartupError(f"that in {path} expired at {expiry:%Y-%m-%d %H:%M} UTC")
        if (identity := identity_of(certificate)) != self._identity:
            raise StartupError(
                f"{path} is for {identity.name!r} ({', '.join(identity.groups)}) now, not for "
                f"{self._identity.name!r} ({', '.join(self._identity.groups)}); restart the daemon if that is intended"
            )
        value = self._make()
        self._expiry, self._next_warning = _expiry_and_warning_time(certificate)
        log.info("the certificate in %s was renewed; it is valid until %s UTC", path, f"{expiry:%Y-%m-%d %H:%M}")
        return value

    def _warn_of_expiry(self) -> None:
        if (now := self._clock.now()) < self._next_warning:
            return
        self._next_warning = now + _EXPIRY_WARNING_INTERVAL
        log.warning(
            "the certificate in %s expires at %s UTC; see `kybern certs renew --help`",
            self._tls.cert,
            f"{self._expiry:%Y-%m-%d %H:%M}",
        )


def server_context(
    tls: Tls,
    *,
    verify: ssl.VerifyMode = ssl.CERT_REQUIRED,
    minimum: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3,
    protocols: Sequence[str] = (),
    clock: Clock | None = None,
) -> ssl.SSLContext:
    """A long-lived server context that uses the latest certificate and CA for each handshake.

    Raises:
        StartupError: when a file cannot be read, or is invalid.
    """

    def make() -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = minimum
        context.verify_mode = verify
        if protocols:
            context.set_alpn_protocols(list(protocols))
        _load(context, tls)
        return context

    reloader = CertificateReloader(tls, make, clock)
    first = reloader.get()

    def choose(connection: ssl.SSLObject, _name: str | None, _context: ssl.SSLContext) -> None:
        # OpenSSL calls this in every handshake, even without SNI.
        if (newest := reloader.get()) is not first:
            connection.context = newest

    # Only the initial context's callback is ever called.
    first.sni_callback = choose
    return first


def client_context(tls: Tls) -> ssl.SSLContext:
    """A client context for one connection to another daemon: TLS 1.3, without a hostname check.

    Raises:
        StartupError: when a file cannot be read or used.
    """
    # It starts without any CA, and verifies against the cluster's alone. The certificate names a daemon, not a host,
    # so the caller checks the name.
    context = context_trusting("", insecure_skip_verify=True)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.verify_mode = ssl.CERT_REQUIRED
    _load(context, tls)
    return context


def _load(context: ssl.SSLContext, tls: Tls) -> None:
    try:
        context.load_cert_chain(tls.cert, tls.key)
    except ssl.SSLError as error:
        raise StartupError(f"{tls.cert} and {tls.key} are not a certificate with its key: {error.reason}") from error
    except OSError as error:
        raise StartupError(f"cannot read {tls.cert} or {tls.key}: {error.strerror}") from error
    try:
        context.load_verify_locations(tls.ca)
    except ssl.SSLError as error:
        raise StartupError(f"{tls.ca} is not a PEM certificate: {error.reason}") from error
    except OSError as error:
        raise StartupError(f"cannot read {tls.ca}: {error.strerror}") from error


def _expiry_and_warning_time(certificate: x509.Certificate) -> tuple[datetime, datetime]:
    """A certificate's expiry and when to start warning; a short-lived one must not warn from the start."""
    expiry = certificate.not_valid_after_utc
    return expiry, expiry - min(_EXPIRY_WARNING_PERIOD, (expiry - certificate.not_valid_before_utc) / 3)


def file_stamp(path: Path) -> tuple[int, int, int] | None:
    """A value that changes when the file is written; None for a missing file."""
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_ino, status.st_mtime_ns, status.st_size
