"""Checks the node's certificate on disk, which the next connection and the next start will use."""

from __future__ import annotations

from datetime import datetime, timedelta
from functools import partial

from kybern import pki, reasons
from kybern.clock import Clock
from kybern.config.models import Tls
from kybern.daemon import StartupError
from kybern.findings import Finding, Next, Severity
from kybern.formatting import sentence
from node.findings import on_node
from node.volumes.interface import Blocking

# Renewal is due when a third of the lifetime is left, so less than a quarter means that it fails.
_WARNING_PERIOD = timedelta(days=30)
_WARNING_SHARE = 4
_CRITICAL_PERIOD = timedelta(days=7)
_JOIN_AGAIN = Next("Run this on a master, and the printed command on the node with --force", "sudo kybern token create")


async def look(tls: Tls, clock: Clock, blocking: Blocking) -> list[Finding]:
    """Return a finding if the node's certificate is unusable or expires soon."""
    # A renewal replaces one file after the other, so a failed check is repeated once.
    return await blocking(partial(_findings, tls, clock.now())) and await blocking(partial(_findings, tls, clock.now()))


def _findings(tls: Tls, now: datetime) -> list[Finding]:
    """Read the certificate's files once, and return a finding if they are unusable or expire soon. Blocks."""
    try:
        pki.check_files(tls.cert, tls.key, tls.ca, now)
        certificate = pki.load_certificates(tls.cert)[0]
    except StartupError as error:
        cause = f"The node's agent will not start again: {sentence(str(error))}."
        return [Finding(reasons.CERTIFICATE_UNUSABLE, cause, _JOIN_AGAIN)]
    end = certificate.not_valid_after_utc
    if end - now > min(_WARNING_PERIOD, (end - certificate.not_valid_before_utc) / _WARNING_SHARE):
        return []
    cause = (
        f"The node's certificate expires at {end:%Y-%m-%d %H:%M} UTC, and the node is lost then. "
        "kybern-renew.timer should have renewed it."
    )
    severity = Severity.CRITICAL if end - now < _CRITICAL_PERIOD else Severity.WARNING
    return [
        Finding(reasons.CERTIFICATE_EXPIRING, cause, on_node("renew it", "sudo kybern certs renew"), severity=severity)
    ]
