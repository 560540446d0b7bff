"""Prints the cluster's findings about a Compose service with commands that work in the project's folder.

The masters word a finding for any reader: with kubectl, and with the project's name, namespace and file spelled out.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

from cli.util.compose_words import without_pods
from cli.util.findings import finding_lines
from kybern import struct
from kybern.findings import Finding, Next
from kybern.formatting import argument, several

if TYPE_CHECKING:
    from cli.compose.cluster.status import ServiceStatus

_SPELLED_OUT = re.compile(r"kybern compose -p \S+ -n \S+(?: -f FILE)?")
# The commands that only look at an object. For a service, its log is what a user of Compose can look at.
_LOOKS = re.compile(r"kubectl -n \S+ (?:logs|describe|get) .*")
_ABOUT_A_CLAIM = re.compile(
    r"^(?P<verb>kybern (?:backup )?volume \w+) (?P<claim>[a-z0-9][\w.-]*)"
    r"(?P<options>(?: --[^;&|]*?)?) -n (?P<namespace>\S+)"
)
_KEPT_LOG = re.compile(r"kybern logs .* (?P<since>--since \S+)")


def cause_lines(finding: Finding, service: str, reword: Callable[[str], str] | None) -> list[str]:
    """Return the lines of a finding about a service.

    `reword` adds the user's options to a quoted command. Without it, the finding keeps the masters' words.
    """
    if reword is not None:
        step = struct.replace(finding.next, text=without_pods(finding.next.text))
        finding = struct.replace(finding, cause=without_pods(finding.cause), next=step)
    if reword is not None and finding.next.command:
        step = _next_step(finding.next, argument(service))
        command = reword(f"`{step.command}`").strip("`")
        finding = struct.replace(finding, next=struct.replace(step, command=command))
    return list(finding_lines(finding, "Cause: "))


def _next_step(step: Next, service: str) -> Next:
    if _LOOKS.fullmatch(step.command):
        text = step.text if " logs " in step.command else "See what the service has written"
        return Next(text, f"kybern compose logs --tail 50 {service}")
    if kept := _KEPT_LOG.fullmatch(step.command):
        return Next(step.text, f"kybern compose logs {kept['since']} {service}")
    command = _ABOUT_A_CLAIM.sub(r"\g<verb> \g<namespace>/\g<claim>\g<options>", step.command)
    return struct.replace(step, command=_SPELLED_OUT.sub("kybern compose", command))


def format_causes(
    statuses: Sequence[ServiceStatus], names: Mapping[str, str], reword: Callable[[str], str] | None
) -> str:
    """Say why these services do not work, each cause once. `names` has the file's spellings of their labels."""
    by_cause: dict[tuple[str, ...], list[str]] = {}
    for each in statuses:
        name = names.get(each.service, each.service)
        lines = cause_lines(each.finding, name, reword) if each.finding else [each.detail]
        by_cause.setdefault(tuple(lines), []).append(name)
    return "\n".join(line for lines, services in by_cause.items() for line in ("", f"{several(services, 8)}:", *lines))
