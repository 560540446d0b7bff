"""What an object asks for that k3s' packaged components would provide, and Kybern does not."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from kybern import reasons
from kybern.api import k3s
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.resources import PODS, Resource
from kybern.api.types import Pod
from kybern.explain.model import Diagnosis, State
from kybern.findings import Finding, Next, Ref, Severity
from kybern.formatting import printable, several
from master.explain.cluster_state import ClusterState
from master.explain.kinds.volumes import claims_of


def not_provided(world: ClusterState, resource: Resource, namespace: str, name: str) -> Iterator[Finding]:
    """A warning for each difference from k3s that lasts as long as the object stays as it is."""
    kind = resource.api_version, resource.kind
    if kind not in k3s.BY_KIND or (manifest := world.get(resource, k3s.Manifest, name, namespace)) is None:
        return

    def listing(listed: Resource, within: str) -> Sequence[k3s.Manifest] | None:
        return world.find(listed, k3s.Manifest, within) if world.may_find(listed, within) else None

    about = Ref(resource.kind, name, manifest.namespace)
    for difference in k3s.BY_KIND[kind]:
        if difference.mark is not None and (fields := list(difference.fields(manifest, listing))):
            cause = f"{resource.kind} {name}, {printable(several(fields))}: {difference.effect}."
            step = Next(difference.advice, difference.command)
            yield Finding(reasons.NOT_PROVIDED, cause, step, about, severity=Severity.WARNING)


def of_unscheduled_pods(world: ClusterState, verdict: Diagnosis) -> Iterator[Finding]:
    """The same for the claims of a verdict's pods that have no node, because a claim may be what ties them to one."""
    for link in verdict.chain:
        if link.object.kind != "Pod" or link.state is State.FINE:
            continue
        pod = world.peek(PODS, Pod, link.object.name, link.object.namespace)
        for claim in claims_of(world, pod) if pod is not None and not pod.spec.node_name else ():
            yield from not_provided(world, PERSISTENT_VOLUME_CLAIMS, claim.namespace, claim.name)
