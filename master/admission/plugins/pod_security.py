"""Pod security admission: applies the levels that a namespace's labels `pod-security.kubernetes.io/MODE` name."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import islice

from kybern.api import errors, resources
from kybern.api.field_errors import Causes, invalid
from kybern.api.helpers.pods import apparmor, pod_security
from kybern.api.kinds import apps, batch
from kybern.api.kinds.core import workloads
from kybern.api.records.compose.docker_network import LOCALHOST, asks_for
from kybern.api.resources import Resource
from kybern.api.types import Object, decode
from master import audit_annotations
from master.admission.attributes import AdmissionRequest
from master.admission.plugins.pod_security_standards import LATEST, LEVELS, Json, containers_of, violations
from master.auth.rbac import RbacAuthorizer
from master.storage.entry import Entry
from master.storage.lookup import Lookup

_LABEL = pod_security.LABEL_PREFIX
_MODES = ("enforce", "warn", "audit")
_VERSION = re.compile(r"latest|v1\.(0|[1-9][0-9]*)")
# Bounds the work and the warnings when a namespace's level changes.
_MAX_PODS_CHECKED = 3000
_MAX_PODS_NAMED = 10
# Where each kind has its pod template. Workloads only cause warnings; it is their pods that are rejected.
TEMPLATES: Mapping[Resource, tuple[str, ...]] = {
    resources.PODS: (),
    workloads.POD_TEMPLATES: ("template",),
    batch.CRON_JOBS: ("spec", "jobTemplate", "spec", "template"),
    **dict.fromkeys(
        (apps.DEPLOYMENTS, apps.REPLICA_SETS, apps.STATEFUL_SETS, apps.DAEMON_SETS, batch.JOBS,
         workloads.REPLICATION_CONTROLLERS),
        ("spec", "template"),
    ),
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class Policy:
    """A level of the standards, at a version."""

    level: str
    version: str

    def __str__(self) -> str:
        return f"{self.level}:{self.version}"

    def violations(self, pod: Json) -> list[str]:
        """What a pod or template does that this policy forbids."""
        return violations(pod, self.level, LATEST if self.version == "latest" else int(self.version[3:]))

    def complaint(self, pod: Json) -> str:
        """The same as one text; empty if there is nothing."""
        broken = self.violations(pod)
        return f'PodSecurity "{self}": {", ".join(broken)}' if broken else ""


def policy_of(labels: Mapping[str, str], mode: str) -> Policy:
    """A namespace's policy in one mode. An unknown level enforces `restricted`; an unknown version is `latest`."""
    level, version = labels.get(_LABEL + mode, "privileged"), labels.get(f"{_LABEL}{mode}-version", "latest")
    if level not in LEVELS:
        level = "restricted" if mode == "enforce" else "privileged"
    return Policy(level, version if _VERSION.fullmatch(version) else "latest")


def template_in(resource: Resource, document: Json) -> Json:
    """The pod template of an object of one of `TEMPLATES`. That of a pod is the pod itself."""
    for key in TEMPLATES[resource]:
        document = document.get(key) or {}
    return document


def lacks_level(namespace: Entry, roles: RbacAuthorizer) -> bool:
    """Whether a namespace has tenants and no level. The add-ons in kube-system need privileges, so it never counts."""
    is_open = pod_security.ENFORCE not in namespace.labels and namespace.name != "kube-system"
    return is_open and roles.has_tenants(namespace.name)


class PodSecurity:
    """Refuses pods that break their namespace's level, or warns of them."""

    def __init__(self, lookup: Lookup, roles: RbacAuthorizer) -> None:
        self._lookup = lookup
        self._roles = roles

    async def admit(self, request: AdmissionRequest) -> None:
        """Check pods, the pod templates of workloads, and the labels of namespaces."""
        if request.document is None or request.has_own_kind:
            return
        if request.resource == resources.NAMESPACES:
            await self._check_namespace(request, request.document)
        elif request.resource == resources.PODS:
            # A pod that predates the level must still accept new labels and the removal of its finalizers.
            if request.old is None or _significant(request.document) != _significant(request.old):
                await self._check_pod(request, request.document)
        elif not request.subresource and request.resource in TEMPLATES:
            await self._check_pod(request, template_in(request.resource, request.document))

    async def _check_pod(self, request: AdmissionRequest, pod: Json) -> None:
        # A namespace that is too new for the cache must not pass for one without labels.
        namespace = await self._lookup.get(resources.NAMESPACES, "", request.namespace)
        if namespace is None:
            raise errors.not_found("namespaces", "", request.namespace)
        labels = namespace.labels
        if lacks_level(namespace, self._roles):
            # A tenant could be faster than the master that writes this label.
            labels = {**labels, pod_security.ENFORCE: pod_security.FOR_TENANTS}
        enforce, warn, audit = (policy_of(labels, mode) for mode in _MODES)
        if text := audit.complaint(pod):
            audit_annotations.add(f"{_LABEL}audit-violations", f"would violate {text}")
        enforced = enforce.complaint(pod)
        if request.resource == resources.PODS:
            audit_annotations.add(f"{_LABEL}enforce-policy", str(enforce))
            if enforced:
                raise errors.forbidden("pods", "", request.name, f"violates {enforced}")
        if text := warn.complaint(pod) or enforced:
            request.warnings.append(f"would violate {text}")

    async def _check_namespace(self, request: AdmissionRequest, namespace: Json) -> None:
        before = (request.old["metadata"].get("labels") or {}) if request.old else {}
        labels = namespace["metadata"].get("labels") or {}
        changed = {k: v for k, v in labels.items() if k.startswith(_LABEL) and before.get(k) != v}
        if causes := _label_errors(changed):
            raise errors.invalid("Namespace", "", request.name, causes)
        policy = policy_of(labels, "enforce")
        if policy.level == "privileged" or policy == policy_of(before, "enforce"):
            return
        lines: list[str] = []
        for name, broken in islice(self._violations(request.name, policy), _MAX_PODS_CHECKED):
            if broken:
                lines.append(f"{name}: {', '.join(broken)}")
            if len(lines) == _MAX_PODS_NAMED:
                break
            # The namespace's users decide how large its pods are.
            await asyncio.sleep(0)
        if lines:
            subject = f'existing pods in namespace "{request.name}"'
            request.warnings += [f'{subject} violate the new PodSecurity enforce level "{policy}"', *lines]

    def _violations(self, namespace: str, policy: Policy) -> Iterator[tuple[str, list[str]]]:
        """What a level forbids of each pod, of the next pod of each CronJob, and of each Service."""
        for resource, prefix in ((resources.PODS, ""), (batch.CRON_JOBS, "cronjob/")):
            for entry in list(self._lookup.all(resource, namespace)):
                yield prefix + entry.name, policy.violations(template_in(resource, entry.document()))
        for entry in list(self._lookup.all(resources.SERVICES, namespace)):
            yield f"service/{entry.name}", ["ports on localhost"] * asks_for(decode(entry.raw, Object), LOCALHOST)


def _label_errors(labels: Mapping[str, str]) -> Causes:
    """A misspelt label would silently leave the namespace unprotected."""
    causes = []
    for key, value in labels.items():
        mode, path = key.removeprefix(_LABEL), f"metadata.labels[{key}]"
        if mode in _MODES and value not in LEVELS:
            causes.append(invalid(path, value, f"must be one of {', '.join(LEVELS)}"))
        elif mode.endswith("-version") and not _VERSION.fullmatch(value):
            causes.append(invalid(path, value, 'must be "latest" or "v1.x"'))
    return causes


def _significant(pod: Json) -> tuple[list[str], dict[str, str]]:
    """What can change in a pod and decides what runs: images, ephemeral containers, and AppArmor annotations."""
    images = [container.get("image", "") for container in containers_of(pod.get("spec") or {})]
    return images, apparmor.profile_annotations(pod["metadata"].get("annotations"))
