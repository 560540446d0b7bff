"""Plugins for queueing and binding."""

from __future__ import annotations

from typing import Any

from typing_extensions import override

from kybern.api import resources, wellknown
from kybern.api.pod_resources import NO_RESOURCE_CLAIMS
from master.scheduler.plugins.base import BindPlugin, Handle, PreEnqueuePlugin, QueueSortPlugin
from master.scheduler.pods import PodInfo


class PrioritySort(QueueSortPlugin):
    """The most important pods come first."""

    name = "PrioritySort"

    def __init__(self, handle: Handle) -> None:
        pass

    @override
    def order(self, pod: PodInfo) -> tuple[Any, ...]:
        return (-pod.priority,)


class SchedulingGates(PreEnqueuePlugin):
    """Holds back pods that still have scheduling gates."""

    name = "SchedulingGates"

    def __init__(self, handle: Handle) -> None:
        pass

    @override
    def hold(self, pod: PodInfo) -> tuple[str, str] | None:
        return wellknown.SCHEDULING_GATED if pod.pod.spec.scheduling_gates else None


class DynamicResources(PreEnqueuePlugin):
    """Holds back pods with ResourceClaims. Nodes cannot prepare such devices, so the pod would run without them."""

    name = "DynamicResources"

    def __init__(self, handle: Handle) -> None:
        pass

    @override
    def hold(self, pod: PodInfo) -> tuple[str, str] | None:
        if not pod.pod.spec.resource_claims:
            return None
        return "Unschedulable", NO_RESOURCE_CLAIMS


class DefaultBinder(BindPlugin):
    """Binds through the API's own subresource."""

    name = "DefaultBinder"

    def __init__(self, handle: Handle) -> None:
        self._client = handle.client

    @override
    async def bind(self, pod: PodInfo, node: str) -> bool:
        if self._client is None:
            return False
        binding = {
            "apiVersion": "v1",
            "kind": "Binding",
            "metadata": {"name": pod.key.name, "namespace": pod.namespace, "uid": pod.uid},
            "target": {"apiVersion": "v1", "kind": "Node", "name": node},
        }
        await self._client.create(resources.PODS, binding, pod.namespace, name=pod.key.name, subresource="binding")
        return True
