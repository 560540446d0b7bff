"""Gets the cluster's findings and prints them, for `kybern status`, `why` and `upgrade`."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator, Sequence

import msgspec

from cli.cluster.host.status_report import ClusterStatus
from cli.util.console import run_with_spinner
from cli.util.quick_import import import_aiohttp
from cli.util.tables import render
from kybern.api.errors import StatusError
from kybern.client.kubeconfig import Access, KubeconfigError
from kybern.errors import UserError
from kybern.findings import (
    CLUSTER,
    PATH,
    Finding,
    HealthReport,
    Next,
    Ref,
    Severity,
    not_checked,
)
from kybern.formatting import count, printable, several

_WIDTH = 100
# More are counted, not printed.
_MAX_PRINTED = 50

# Seconds after which a master that is too slow is a finding itself. Alerts wait as long for the same checks.
_CHECK_TIMEOUT = 30.0


def report_for(access: Access) -> HealthReport:
    """Return the findings that a kubeconfig's user may see, or a finding that no master answers.

    Raises:
        UserError: the kubeconfig cannot be used, or the API refuses its user.
    """
    import_aiohttp()
    from kybern.client.rest import Api  # noqa: PLC0415 - half a second, which a host can do without

    step = Next(
        "Ask the machines over SSH. Without a cluster file, run `sudo kybern status` on a master instead",
        "kybern cluster status",
    )
    try:
        answer = run_with_spinner("checking the cluster", Api(access).get(PATH, {}, _CHECK_TIMEOUT))
        return msgspec.convert(answer, HealthReport)
    except KubeconfigError as error:
        raise UserError(str(error)) from error
    except msgspec.ValidationError as error:
        raise UserError(f"unexpected response from the API at {access.server}: {error}") from error
    except StatusError as error:
        if error.code in (401, 403):
            raise UserError(error.message) from error
        cause = f"Nothing is checked: {error.message}."
        return HealthReport((not_checked(CLUSTER, cause, step),), complete=False)


def is_healthy(findings: Sequence[Finding]) -> bool:
    """Whether everything was checked and works; there may be warnings."""
    return all(finding.severity is Severity.WARNING for finding in findings)


def format_findings(findings: Sequence[Finding], *, complete: bool) -> str:
    """Format findings as text for a terminal."""
    blocks = []
    for finding in findings[:_MAX_PRINTED]:
        heading = printable(f"{finding.severity}: {_named(finding.object or CLUSTER)} ({finding.reason})")
        blocks.append("\n".join([heading, *finding_lines(finding, "Cause: ")]))
    if len(findings) > _MAX_PRINTED:
        blocks.append(f"`-o json` shows {count(len(findings) - _MAX_PRINTED, 'more finding')}.")
    if not findings:
        blocks.append("No findings." if complete else "No findings about what you may read. The rest is unknown.")
    return "\n\n".join(blocks)


def finding_lines(finding: Finding, prefix: str) -> Iterator[str]:
    """Yield the lines of a finding: its cause, output, affected objects and next step.

    `prefix` goes before the cause, and must have seven characters.
    """
    indent = " " * len(prefix)

    def wrapped(first: str, text: str) -> list[str]:
        return textwrap.wrap(
            printable(text), _WIDTH, initial_indent=first, subsequent_indent=indent, break_on_hyphens=False
        )

    yield from wrapped(prefix, finding.cause)
    yield from (printable(f"         | {line}") for line in finding.lines)
    if finding.affected:
        yield from wrapped(indent, f"It affects {several([_named(ref) for ref in finding.affected], 6)}.")
    yield from wrapped("Next:  ", f"{finding.next.text}:" if finding.next.command else f"{finding.next.text}.")
    if finding.next.command:
        yield printable(f"         {finding.next.command}")


def _named(about: Ref) -> str:
    if about.name == about.kind.lower() and not about.namespace:
        return f"the {about.name}"
    return f"{about} in {about.namespace}" if about.namespace else str(about)


def table(status: ClusterStatus) -> str:
    """Format the cluster's status as text for a terminal."""
    rows = [("KIND", "NAME", "ADDRESS", "STATE", "LEADER", "VERSION", "DETAIL")]
    rows += [
        (r.kind, r.name, r.address, r.state, "yes" if r.leader else "", r.version, r.detail) for r in status.daemons
    ]
    return render(rows)
