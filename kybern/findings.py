"""A finding: something that is wrong, why, and what to do. Status, `why`, the dashboard and alerts all show these."""

from __future__ import annotations

import re
from collections.abc import Iterable
from enum import StrEnum

from msgspec import UNSET, UnsetType

from kybern import reasons
from kybern.reasons import FindingReason
from kybern.struct import Frozen, replace

# Serves a `HealthReport`.
PATH = "/kybern/v1/health"


class _Record(Frozen, rename="camel", gc=False):
    pass


class Severity(StrEnum):
    """How urgent a finding is."""

    # Something does not work, or data is at risk now.
    CRITICAL = "Critical"
    # It works, but will break, or less than was asked for is done.
    WARNING = "Warning"
    # It could not be checked.
    UNKNOWN = "Unknown"


class Ref(_Record):
    """Names an object; `namespace` is empty for kinds without one."""

    kind: str
    name: str
    namespace: str = ""

    def __str__(self) -> str:
        return f"{self.kind.lower()}/{self.name}"

    @property
    def is_shared(self) -> bool:
        """Whether it is the same thing in every namespace, as a registry is."""
        return self.kind in _SHARED_KINDS

    @property
    def itself(self) -> Ref:
        """The reference without its namespace if the object is shared by all namespaces, and otherwise unchanged."""
        return Ref(self.kind, self.name) if self.is_shared else self


# What findings are about besides objects of the API.
CLUSTER = Ref("Cluster", "cluster")
STORE = Ref("Store", "store")
MASTER = "Master"
STORE_MEMBER = "StoreMember"
REGISTRY = "Registry"
IMAGE = "Image"
WEBHOOK = "Webhook"
SCHEDULER = "Scheduler"
# What workloads of any namespace may need. A finding about one of these has the namespace that it hits.
_SHARED_KINDS = frozenset({REGISTRY, IMAGE, WEBHOOK, SCHEDULER, "PriorityClass", "CSIDriver"})

_FOR_SERVER = re.compile(
    r"(?:sudo|sudoedit|systemctl|journalctl|apt-get|cat|curl|df|findmnt|ip|docker pull|ctr|crictl)(?: |$)"
)


class Next(_Record):
    """The next step, in words and as a command. CAPITALS in the command are placeholders."""

    text: str
    command: str = ""
    # The machine on which a command for a server is typed, where that is known.
    machine: str | UnsetType = UNSET

    @property
    def is_for_server(self) -> bool:
        """Whether the command is typed on a machine of the cluster, and not wherever the user has a kubeconfig."""
        return bool(_FOR_SERVER.match(self.command))

    def on(self, machine: str) -> Next:
        """The step with the machine on which its command is typed, if that is a command for a server."""
        return replace(self, machine=machine) if self.is_for_server else self


class Finding(_Record):
    """Something that is wrong. Its reason and object identify it; the cause may be reworded while it lasts."""

    # One word for programs, such as ImageMissing. It does not change between releases.
    reason: FindingReason
    # One plain sentence.
    cause: str
    next: Next
    # The affected object. None in a daemon's report stands for the daemon's own host.
    object: Ref | None = None
    # The container's last log lines, or other supporting output.
    lines: tuple[str, ...] = ()
    severity: Severity = Severity.CRITICAL
    # Other objects that this cause breaks, such as the workloads of a lost node.
    affected: tuple[Ref, ...] = ()
    # Values from the cause that code needs, because it must not read the sentence: the closed ports of
    # IngressPortClosed, the scarce resource of Evicted, and the kinds of NodeNotFollowing.
    details: tuple[str, ...] | UnsetType = UNSET

    def has_detail(self, value: str) -> bool:
        """Whether a value is among the finding's `details`."""
        return self.details is not UNSET and value in self.details

    @property
    def key(self) -> Identity:
        """The finding's reason and object, which stay the same for as long as the finding lasts."""
        return self.reason, self.object


Identity = tuple[str, Ref | None]


class HealthReport(_Record):
    """The findings that a user may see, the worst first."""

    findings: tuple[Finding, ...]
    # Whether the user may see all findings, so that having none means that the whole cluster is healthy.
    complete: bool


_URGENCY = {Severity.CRITICAL: 0, Severity.UNKNOWN: 1, Severity.WARNING: 2}


def not_checked(about: Ref, cause: str, step: Next) -> Finding:
    """Return a finding of unknown severity, which says that an object could not be checked."""
    return Finding(reasons.NOT_CHECKED, cause, step, about, severity=Severity.UNKNOWN)


def merged(findings: Iterable[Finding]) -> list[Finding]:
    """Merge the findings that have the same reason and object, and sort the result by severity."""
    groups: dict[Identity, list[Finding]] = {}
    for finding in findings:
        groups.setdefault(finding.key, []).append(finding)
    return sorted(map(_merge_group, groups.values()), key=_order)


def across_namespaces(findings: Iterable[Finding]) -> list[Finding]:
    """Merge findings as `merged` does, and also across namespaces if they are about one shared object."""
    groups: dict[Identity, list[Finding]] = {}
    for finding in merged(findings):
        groups.setdefault((finding.reason, finding.object and finding.object.itself), []).append(finding)
    ones = (
        replace(_merge_group(group), object=key[1]) if len(group) > 1 else group[0] for key, group in groups.items()
    )
    return sorted(ones, key=_order)


def _merge_group(group: list[Finding]) -> Finding:
    """Return the most severe finding of a group, with the affected objects of the whole group."""
    worst = min(group, key=lambda finding: _URGENCY[finding.severity])
    affected = dict.fromkeys(ref for finding in group for ref in finding.affected if ref != worst.object)
    return replace(worst, affected=tuple(affected))


def _order(finding: Finding) -> tuple[int, str, str, str, str]:
    about = finding.object or CLUSTER
    return _URGENCY[finding.severity], about.namespace, about.kind, about.name, finding.reason
