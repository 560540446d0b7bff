"""Scenarios from seeds. The seed picks the area, so consecutive seeds cover all areas."""

from __future__ import annotations

from tests.compare.control.generators import access, api, nodes, objects, operations, policies, storage, workloads
from tests.compare.control.generators.script import Script
from tests.compare.scenario import Scenario

AREAS = {
    generator.__name__: generator
    for generator in (
        workloads.deployment, workloads.replicaset, workloads.statefulset, workloads.daemonset, workloads.job,
        workloads.cronjob, storage.claims, policies.quota, policies.limitrange, policies.budget, policies.admission,
        policies.scheduling, objects.garbage, objects.namespace, objects.crd, objects.endpoints, api.fields,
        api.names, api.updates, api.subresources, nodes.placement, nodes.preemption, nodes.node_life, access.rbac,
        access.pod_security, access.admission_policy, operations.kubectl, operations.adoption, operations.late,
        operations.refused, storage.reclaiming, access.escalation, access.node_identity, objects.collections,
    )
}  # fmt: skip


def generate(seed: int, areas: list[str] | None = None) -> Scenario:
    """The scenario of a seed."""
    area = (areas or list(AREAS))[seed % len(areas or AREAS)]
    script = Script(seed)
    AREAS[area](script)
    return Scenario(f"{area}-{seed}", script.steps, script.ordered)
