"""Puts the advice for a workload of a Helm release in Helm's terms. Pure.

Helm 4 applies on the server, so a change with kubectl would stop the next `helm upgrade` with a conflict.
"""

from __future__ import annotations

from kybern import reasons
from kybern.api.types.base import Object
from kybern.api.wellknown import ANNOTATION_HELM_RELEASE
from kybern.explain.model import Diagnosis
from kybern.findings import Finding, Next
from kybern.formatting import argument, command_line, ref
from kybern.struct import replace
from master.explain.cluster_state import ClusterState
from master.explain.owners import owners, workload_changed_by


def in_terms_of_the_release(world: ClusterState, subject: Object, verdict: Diagnosis) -> Diagnosis:
    """The verdict, with a Helm command in the place of each command that would change a release's workload."""
    if not any(workload_changed_by(finding.next, subject.namespace) for finding in verdict.findings):
        return verdict
    releases = {
        str(ref(each)): release
        for each in (subject, *owners(world, subject))
        if (release := each.metadata.annotations.get(ANNOTATION_HELM_RELEASE))
    }
    return replace(verdict, findings=tuple(_reworded(each, releases, subject.namespace) for each in verdict.findings))


def _reworded(finding: Finding, releases: dict[str, str], namespace: str) -> Finding:
    if not (release := releases.get(workload_changed_by(finding.next, namespace))):
        return finding
    if finding.reason == reasons.ROLLOUT_STUCK:
        rollback = command_line("helm", "-n", argument(namespace), "rollback", argument(release))
        return replace(finding, next=Next("Roll the release back", rollback))
    text = f"{finding.next.text}. Helm manages this workload, so change its values"
    return replace(finding, next=Next(text, upgrade_command(release, namespace)))


def upgrade_command(release: str, namespace: str) -> str:
    """The command that gives a release changed values."""
    return command_line("helm", "-n", argument(namespace), "upgrade", argument(release), "CHART", "--values", "FILE")
