"""Everything that a master does for one virtual address: listening, the election, its certificate and kubeconfig."""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from pathlib import Path

from cryptography import x509

from kybern import command, pki, reasons
from kybern.api.reporting import READ_LOG, brief
from kybern.api.types import Object
from kybern.api.types.base import ObjectMeta
from kybern.backoff import Backoff
from kybern.bootstrap.cluster_file import Layout
from kybern.bootstrap.health_checks import answers_as_master
from kybern.client.events import WARNING, EventRecorder
from kybern.client.interface import Client
from kybern.client.store import StoreClient
from kybern.clock import Clock
from kybern.config.addresses import split
from kybern.config.models import MasterConfig
from kybern.daemon import StartupError
from kybern.errors import UserError
from kybern.findings import Finding, Next, Severity
from kybern.problems import problems
from master.virtual_address import helper
from master.virtual_address.election import LEASE, Election

log = logging.getLogger(__name__)

_CHECK_INTERVAL = 1.0
_ANSWER_TIMEOUT = 30.0
_SUBJECT = Object("coordination.k8s.io/v1", "Lease", ObjectMeta(name=LEASE.name, namespace=LEASE.namespace))


@dataclass(frozen=True, slots=True)
class MasterParts:
    """What the master lends."""

    config: MasterConfig
    client: Client
    store: StoreClient
    clock: Clock
    ready: Callable[[], bool]
    # Serves the REST API at another host address for the block. Raises OSError.
    listen: Callable[[str], AbstractAsyncContextManager[None]]
    # Notes the address in this host's files; empty for none. Raises UserError.
    record: Callable[[str], Awaitable[None]]


async def keep(address: str, parts: MasterParts) -> None:
    """Run until cancelled. Failures are reported as events and findings, and tried again."""
    with problems().scope():
        await _keep(address, parts)


async def _keep(address: str, parts: MasterParts) -> None:
    name = parts.config.name
    events = EventRecorder(parts.client, "virtual-address", parts.clock, host=name)

    def report(problem: str) -> None:
        log.warning("this master cannot take the virtual address: %s", problem)
        events.record(_SUBJECT, reasons.VIRTUAL_ADDRESS_FAILED, f"master {name}: {problem}", type=WARNING)

    election = Election(address, name, parts.client, parts.clock, ready=parts.ready, report=report, store=parts.store)
    backoff = Backoff(base=0.5, cap=30.0)
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(events.run(), name="virtual-address-events")
        tasks.create_task(_publish(address, parts, election), name="virtual-address-files")
        while True:
            began = parts.clock.monotonic()
            try:
                async with parts.listen(address), helper.connect() as connected:
                    await election.run(connected)
            except OSError as error:
                election.note(str(error) or "the helper for the address does not answer")
            if parts.clock.monotonic() - began > backoff.cap:
                backoff.reset()
            await asyncio.sleep(backoff.next())


async def _publish(address: str, parts: MasterParts, election: Election) -> None:
    """Put the address into this host's files once it works: a kubeconfig with a wrong one could not even unset it."""
    backoff, port = Backoff(base=2.0, cap=600.0), split(parts.config.rest_address)[1]
    while True:
        try:
            while not await asyncio.to_thread(answers_as_master, address, port, parts.config.client_tls):
                if election.problem:
                    problems().resolve(reasons.VIRTUAL_ADDRESS_UNUSABLE)
                    await parts.record("")
                else:
                    cause = f"No master answers at the virtual address {address}, as seen from this one."
                    step = Next("See which master holds it", f"kubectl -n {LEASE.namespace} get lease {LEASE.name}")
                    problems().report(Finding(reasons.VIRTUAL_ADDRESS_UNUSABLE, cause, step), after=_ANSWER_TIMEOUT)
                await asyncio.sleep(_CHECK_INTERVAL)
            problems().resolve(reasons.VIRTUAL_ADDRESS_UNUSABLE)
            await parts.record(address)
            await _renew_certificate(address, parts.config)
        except (UserError, StartupError, OSError) as error:
            log.warning("the virtual address is not in this master's files yet: %s", error)
            cause = f"This master's files and certificate lack the virtual address {address}: {brief(str(error))}."
            problems().report(Finding(reasons.VIRTUAL_ADDRESS_UNUSABLE, cause, READ_LOG, severity=Severity.WARNING))
            await asyncio.sleep(backoff.next())
        else:
            return


def is_certified(cert: Path, address: str) -> bool:
    """Whether a server certificate is valid for an address.

    Raises:
        StartupError: when it cannot be read.
    """
    extensions = (extension.value for extension in pki.load_certificates(cert)[0].extensions)
    names = (name for value in extensions if isinstance(value, x509.SubjectAlternativeName) for name in value)
    return any(str(name.value) == address for name in names)


async def _renew_certificate(address: str, config: MasterConfig) -> None:
    folder = config.issuing_dir
    if is_certified(config.tls.cert, address):
        return
    if folder is None or config.tls.cert != Layout(folder, folder).cert("master"):
        raise UserError(f"{config.tls.cert} is not valid for it, and is not Kybern's to renew")
    # As the daily timer does: a master without the CA's key asks one that has it.
    await command.run_async([Path(sys.executable).with_name("kybern"), "certs", "renew", "--dir", folder])
    if not is_certified(config.tls.cert, address):
        raise UserError("the master that issued the new certificate does not know the address yet")
    log.info("renewed this master's certificate for the virtual address %s", address)
