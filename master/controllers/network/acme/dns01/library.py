"""Reports a master that lacks dns-lexicon. Every master does, since any of them may lead when a renewal is due."""

from __future__ import annotations

import asyncio

from kybern import reasons
from kybern.config.models import Cluster
from kybern.findings import Finding, Next, Severity
from kybern.host import dns_library
from kybern.problems import FindingSet

CHECK_INTERVAL = 5.0


async def report_while_missing(cluster: Cluster) -> None:
    """Run until cancelled, if the settings name a DNS provider."""
    provider, findings = cluster.acme.dns.provider, FindingSet()
    step = Next("On that master, install it; no restart is needed", dns_library.install_command(provider))
    try:
        while provider and cluster.acme.email:
            names = await asyncio.to_thread(dns_library.missing, provider)
            cause = f"The master lacks {', '.join(names)}, so it cannot get certificates by DNS-01."
            findings.replace(
                [Finding(reasons.DNS_LIBRARY_MISSING, cause, step, severity=Severity.WARNING)] if names else []
            )
            await asyncio.sleep(CHECK_INTERVAL)
    finally:
        findings.replace([])
