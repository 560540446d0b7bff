"""Scenarios from seeds. The seed picks the area, so consecutive seeds cover all areas."""

from __future__ import annotations

from tests.compare.control.generators import api, objects, policies, storage, workloads
from tests.compare.control.generators.script import Script
from tests.compare.scenario import Scenario

AREAS = {
    generator.__name__: generator
    for generator in (
        workloads.deployment, workloads.replicaset, workloads.statefulset, workloads.daemonset, workloads.job,
        workloads.cronjob, storage.claims, policies.quota, policies.limitrange, policies.budget, policies.admission,
        policies.scheduling, objects.garbage, objects.namespace, objects.crd, objects.endpoints, api.fields,
        api.names, api.updates, api.subresources,
    )
}  # fmt: skip


def generate(seed: int, areas: list[str] | None = None) -> Scenario:
    """The scenario of a seed."""
    area = (areas or list(AREAS))[seed % len(areas or AREAS)]
    script = Script(seed)
    AREAS[area](script)
    return Scenario(f"{area}-{seed}", script.steps, script.ordered)
