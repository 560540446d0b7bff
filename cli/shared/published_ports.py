"""Finds the published ports that a host's firewall closes, or that a program of a host keeps. Asks `kybern why`."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import msgspec

from kybern import reasons
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.client.objects import ObjectsClient
from kybern.explain.model import Explanation
from kybern.findings import Finding

_REASONS = (reasons.PUBLISHED_PORT_CLOSED, reasons.PUBLISHED_PORT_IN_USE)
# A DaemonSet has a pod with the same host ports on every node.
_MAX_PODS = 10


async def obstacles(api: ObjectsClient, namespace: str, labels: str) -> list[Finding]:
    """Return the findings for the Services and pods with these labels. They are advice, so failures are ignored."""

    async def ask(kind: str, name: str) -> list[Finding]:
        with suppress(StatusError, msgspec.ValidationError):
            answer = await api.get("/kybern/v1/why", {"kind": kind, "name": name, "namespace": namespace})
            explanation = msgspec.convert(answer, Explanation)
            return [each for each in (explanation.finding, *explanation.others) if each and each.reason in _REASONS]
        return []

    try:
        services, pods = await asyncio.gather(
            *(api.documents(resource, namespace, labels=labels) for resource in (resources.SERVICES, resources.PODS))
        )
    except StatusError:
        return []
    published = [each for each in services if each["spec"].get("type") in ("LoadBalancer", "NodePort")]
    with_ports = [
        pod
        for pod in pods
        if any(port.get("hostPort") for container in pod["spec"]["containers"] for port in container.get("ports", ()))
    ]
    answers = await asyncio.gather(
        *(ask("Service", service["metadata"]["name"]) for service in published),
        *(ask("Pod", pod["metadata"]["name"]) for pod in with_ports[:_MAX_PODS]),
    )
    return list({finding.cause: finding for findings in answers for finding in findings}.values())
