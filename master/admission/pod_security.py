"""Pod security levels: what the pods of a namespace may do, by labels `pod-security.kubernetes.io/MODE: LEVEL`."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Any

from kybern.api import errors, resources
from kybern.api.kinds import apps, batch, core_workloads
from kybern.api.resources import Resource
from kybern.api.validation.field import Causes, invalid
from master import audit_annotations
from master.admission.request import Admission
from master.storage.lookup import Lookup

_LABEL = "pod-security.kubernetes.io/"
_CAPABILITIES = frozenset({
    "AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE", "SETFCAP",
    "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT",
})  # fmt: skip
_SYSCTLS = frozenset({
    "kernel.shm_rmid_forced", "net.ipv4.ip_local_port_range", "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.tcp_syncookies", "net.ipv4.ping_group_range", "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.tcp_keepalive_time", "net.ipv4.tcp_fin_timeout", "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes", "net.ipv4.tcp_rmem", "net.ipv4.tcp_wmem",
})  # fmt: skip
_SELINUX = frozenset({"", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"})
_VOLUMES = frozenset({
    "configMap", "csi", "downwardAPI", "emptyDir", "ephemeral", "image", "persistentVolumeClaim", "projected", "secret",
})  # fmt: skip
_MODES = ("enforce", "warn", "audit")
_LEVELS = ("privileged", "baseline", "restricted")
_VERSION = re.compile(r"latest|v1\.(0|[1-9][0-9]*)")
# Bounds the work and the warnings when a namespace's level changes.
_MAX_PODS_CHECKED = 3000
_MAX_PODS_NAMED = 10
# Where each kind has its pod spec. Workloads only cause warnings; it is their pods that are rejected.
_POD_SPECS: Mapping[Resource, tuple[str, ...]] = {
    resources.PODS: ("spec",),
    core_workloads.POD_TEMPLATES: ("template", "spec"),
    batch.CRON_JOBS: ("spec", "jobTemplate", "spec", "template", "spec"),
    **dict.fromkeys(
        (apps.DEPLOYMENTS, apps.REPLICA_SETS, apps.STATEFUL_SETS, apps.DAEMON_SETS, batch.JOBS,
         core_workloads.REPLICATION_CONTROLLERS),
        ("spec", "template", "spec"),
    ),
}  # fmt: skip

Json = Mapping[str, Any]


class PodSecurity:
    """Refuses pods that break their namespace's level, or warns of them."""

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup

    async def admit(self, request: Admission) -> None:
        """Check pods, the pod templates of workloads, and the labels of namespaces."""
        if request.subresource not in ("", "ephemeralcontainers") or request.document is None:
            return
        if request.resource == resources.NAMESPACES:
            self._check_namespace(request, request.document)
        elif (path := _POD_SPECS.get(request.resource)) is not None:
            spec = request.document
            for key in path:
                spec = spec.get(key) or {}
            self._check_pod(request, spec)

    def _check_pod(self, request: Admission, spec: Json) -> None:
        pod = request.resource == resources.PODS
        # A pod that predates the level must still accept new labels and the removal of its finalizers.
        if pod and request.old is not None and _images(spec) == _images(request.old["spec"]):
            return
        entry = self._lookup.cached(resources.NAMESPACES, "", request.namespace)
        labels = entry.labels if entry is not None else {}
        enforce, warn, audit = (labels.get(_LABEL + mode, "privileged") for mode in _MODES)
        if text := _complaint(spec, audit):
            audit_annotations.add(f"{_LABEL}audit-violations", f"would violate {text}")
        if pod:
            audit_annotations.add(f"{_LABEL}enforce-policy", f"{enforce}:latest")
        enforced = _complaint(spec, enforce)
        if pod and enforced:
            raise errors.forbidden("pods", "", request.name, f"violates {enforced}")
        if text := _complaint(spec, warn) or enforced:
            request.warnings.append(f"would violate {text}")

    def _check_namespace(self, request: Admission, namespace: Json) -> None:
        before = (request.old["metadata"].get("labels") or {}) if request.old else {}
        labels = namespace["metadata"].get("labels") or {}
        changed = {k: v for k, v in labels.items() if k.startswith(_LABEL) and before.get(k) != v}
        if causes := _label_errors(changed):
            raise errors.invalid("Namespace", "", request.name, causes)
        if level := changed.get(f"{_LABEL}enforce"):
            pods = islice(self._lookup.all(resources.PODS, request.name), _MAX_PODS_CHECKED)
            found = (f"{p.name}: {', '.join(v)}" for p in pods if (v := violations(p.document()["spec"], level)))
            if lines := list(islice(found, _MAX_PODS_NAMED)):
                subject = f'existing pods in namespace "{request.name}"'
                request.warnings += [f'{subject} violate the new PodSecurity enforce level "{level}:latest"', *lines]


def _label_errors(labels: Mapping[str, str]) -> Causes:
    """A misspelt label would silently leave the namespace unprotected."""
    causes = []
    for key, value in labels.items():
        mode, path = key.removeprefix(_LABEL), f"metadata.labels[{key}]"
        if mode in _MODES and value not in _LEVELS:
            causes.append(invalid(path, value, f"must be one of {', '.join(_LEVELS)}"))
        elif mode.endswith("-version") and not _VERSION.fullmatch(value):
            causes.append(invalid(path, value, 'must be "latest" or "v1.x"'))
    return causes


def _images(spec: Json) -> list[str]:
    return [container.get("image", "") for container in _containers(spec)]


def _complaint(spec: Json, level: str) -> str:
    broken = violations(spec, level)
    return f'PodSecurity "{level}:latest": {", ".join(broken)}' if broken else ""


def violations(spec: Json, level: str) -> list[str]:
    """What a pod does that a level (`baseline`, `restricted`) forbids."""
    if level not in ("baseline", "restricted"):
        return []
    return [*_baseline(spec), *(_restricted(spec) if level == "restricted" else ())]


def _containers(spec: Json) -> list[Json]:
    return [c for f in ("initContainers", "containers", "ephemeralContainers") for c in spec.get(f) or ()]


def _named(containers: list[str], what: str) -> Iterator[str]:
    if containers:
        listed = ", ".join(f'"{c}"' for c in containers)
        yield f"{'container' if len(containers) == 1 else 'containers'} {listed} {what}"


def _having(spec: Json, bad: Any) -> list[str]:
    return [str(c.get("name", "")) for c in _containers(spec) if bad(c.get("securityContext") or {})]


def _baseline(spec: Json) -> Iterator[str]:
    whole = spec.get("securityContext") or {}
    namespaces = [f"{f}=true" for f in ("hostNetwork", "hostPID", "hostIPC") if spec.get(f)]
    if namespaces:
        yield f"host namespaces ({', '.join(namespaces)})"
    if found := _having(spec, lambda s: s.get("privileged")):
        yield f"privileged ({next(_named(found, 'must not set securityContext.privileged=true'))})"

    def added(security: Json) -> bool:
        return bool(set((security.get("capabilities") or {}).get("add") or ()) - _CAPABILITIES)

    if found := _having(spec, added):
        text = "must not include more than the default ones in securityContext.capabilities.add"
        yield f"non-default capabilities ({next(_named(found, text))})"
    volumes = [str(v.get("name", "")) for v in spec.get("volumes") or () if "hostPath" in v]
    if volumes:
        yield f"hostPath volumes ({', '.join(volumes)})"
    ports = [str(c.get("name", "")) for c in _containers(spec) if any(p.get("hostPort") for p in c.get("ports") or ())]
    if ports:
        yield f"hostPort ({next(_named(ports, 'must not set hostPort'))})"
    if found := _having(spec, lambda s: s.get("procMount") not in (None, "", "Default")):
        yield f"procMount ({next(_named(found, 'must not set securityContext.procMount'))})"
    profiles = [whole, *(c.get("securityContext") or {} for c in _containers(spec))]
    if any((p.get("seccompProfile") or {}).get("type") == "Unconfined" for p in profiles):
        yield 'seccompProfile (must not set securityContext.seccompProfile.type to "Unconfined")'
    if any((p.get("appArmorProfile") or {}).get("type") == "Unconfined" for p in profiles):
        yield 'forbidden AppArmor profile (must not set securityContext.appArmorProfile.type to "Unconfined")'
    options = [p.get("seLinuxOptions") or {} for p in profiles]
    if any(o.get("type", "") not in _SELINUX or o.get("user") or o.get("role") for o in options):
        yield "seLinuxOptions (must not set user, role, or an unknown type)"
    sysctls = [s.get("name", "") for s in whole.get("sysctls") or () if s.get("name") not in _SYSCTLS]
    if sysctls:
        yield f"forbidden sysctls ({', '.join(sysctls)})"


def _restricted(spec: Json) -> Iterator[str]:
    whole = spec.get("securityContext") or {}
    kinds = sorted({k for v in spec.get("volumes") or () for k in v if k != "name"} - _VOLUMES)
    if kinds:
        yield f"restricted volume types ({', '.join(kinds)})"
    if found := _having(spec, lambda s: s.get("allowPrivilegeEscalation") is not False):
        text = "must set securityContext.allowPrivilegeEscalation=false"
        yield f"allowPrivilegeEscalation != false ({next(_named(found, text))})"

    def unrestricted(security: Json) -> bool:
        capabilities = security.get("capabilities") or {}
        return "ALL" not in (capabilities.get("drop") or ()) or bool(
            set(capabilities.get("add") or ()) - {"NET_BIND_SERVICE"}
        )

    if found := _having(spec, unrestricted):
        text = 'must set securityContext.capabilities.drop=["ALL"]'
        yield f"unrestricted capabilities ({next(_named(found, text))})"
    if found := _having(spec, lambda s: not s.get("runAsNonRoot", whole.get("runAsNonRoot"))):
        yield f"runAsNonRoot != true ({next(_named(found, 'must set securityContext.runAsNonRoot=true'))})"
    if whole.get("runAsUser") == 0 or _having(spec, lambda s: s.get("runAsUser") == 0):
        yield "runAsUser=0 (must not set runAsUser=0)"

    def unconfined(security: Json) -> bool:
        profile = security.get("seccompProfile") or whole.get("seccompProfile") or {}
        return profile.get("type") not in ("RuntimeDefault", "Localhost")

    if found := _having(spec, unconfined):
        text = 'must set securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost"'
        yield f"seccompProfile ({next(_named(found, text))})"
