"""Tells whether a service is a server or a task that is meant to end. The file has no key for that.

`workload.py` makes a Job of a task, and keeps a server running. The guess comes from the service's ports and health
check, and from how other services use it. A service is `awaited` if another depends on it, and its *guests* are the
services that run in its pod through `network_mode: service:NAME`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.load.definitions import fields_of, variables_of

_KINDS = ("Job", "Deployment", "StatefulSet", "DaemonSet")


def serves(pod: PodBuilder) -> bool:
    """Return whether a service seems to be a server, which is restarted after a failure if it has no `restart`.

    The signs are ports, a health check, guests in its network, and other services that depend on it or name it.
    """
    if pod.container.get("ports") or pod.container.get("readinessProbe") or pod.guests:
        return True
    name = rf"(?<![\w.-]){re.escape(pod.service)}"
    if pod.awaited:
        guess = not _is_task_of_its_dependents(pod) or _is_mentioned(pod, rf"{name}(?![\w-])")
    else:
        guess = _is_mentioned(pod, rf"{name}:\d{{2,5}}(?![\w.-])")
    # Variables differ between checkouts, so a guess from them must not change the kind of an existing workload.
    applied = _applied_kind(pod)
    return applied != "Job" if applied and guess != pod.awaited else guess


def _applied_kind(pod: PodBuilder) -> str:
    return next((kind for kind in _KINDS if (kind, pod.label) in pod.building.settings.applied), "")


def _is_task_of_its_dependents(pod: PodBuilder) -> bool:
    """Return whether a service runs a command in the image of a service that waits for it, as a migration does."""
    own, name = pod.definition, pod.service
    if not own.get("command") and not own.get("entrypoint"):
        return False
    services = pod.building.project.services.values()
    dependents = [each for each in services if name in (each.get("depends_on") or ())]
    if any(_needs_it_running(each, name) for each in services):
        return False
    return any(_image_of(each) == _image_of(own) for each in dependents)


def _needs_it_running(service: Mapping[str, Any], name: str) -> bool:
    dependency = (service.get("depends_on") or {}).get(name) or {}
    return (
        dependency.get("condition") == "service_healthy"
        or any(str(link).partition(":")[0] == name for link in service.get("links") or ())
        or f"service:{name}" in (service.get("ipc"), service.get("pid"))
    )


def _image_of(service: Mapping[str, Any]) -> object:
    return service.get("image") or service.get("build")


def _is_mentioned(pod: PodBuilder, expression: str) -> bool:
    """Return whether a regular expression matches a variable, the command or the entrypoint of any other service."""
    project = pod.building.project
    for other in project.services.keys() - {pod.service}:
        fields = fields_of(project, other)
        texts = (*variables_of(project, other).values(), *fields.texts("command"), *fields.texts("entrypoint"))
        if any(re.search(expression, text) for text in texts):
            return True
    return False
