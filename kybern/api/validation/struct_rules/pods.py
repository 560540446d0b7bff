"""Struct rules for pods and their containers."""

from __future__ import annotations

import re

from kybern.api import names
from kybern.api.field_errors import Causes, forbidden, invalid, not_found, not_supported, required
from kybern.api.validation.checks import (
    LABEL,
    LABEL_VALUE,
    QUALIFIED,
    RELATIVE,
    SUBDOMAIN,
    FieldRules,
    FixedFields,
    Struct,
    StructRules,
    among,
    amount,
    exactly_one,
    implies,
    matching,
    named,
    needs,
    not_empty,
    only_with,
    unique_names,
    without,
)
from kybern.api.validation.pod import containers
from kybern.api.validation.pod.containers import AMOUNTS

_HEADER = re.compile(r"[-A-Za-z0-9_]+")
_PROFILES = among("Localhost", "RuntimeDefault", "Unconfined")
_PROFILE = (needs("type"), only_with("localhostProfile", "type", "Localhost"))


def _pod(spec: Struct, path: str, out: Causes) -> None:
    """Fields of a pod and of its containers that contradict each other."""
    if spec.get("hostPID") and spec.get("shareProcessNamespace"):
        text = "ShareProcessNamespace and HostPID cannot both be enabled"
        out.append(invalid(f"{path}.shareProcessNamespace", True, text))
    if spec.get("hostUsers") is False:
        out += [forbidden(f"{path}.{f}", "when `hostUsers` is false") for f in ("hostPID", "hostIPC") if spec.get(f)]
    _windows_options(spec, spec, path, out)
    volumes = {volume.get("name"): volume for volume in spec.get("volumes") or ()}
    for field in ("initContainers", "containers"):
        for index, container in enumerate(spec.get(field) or ()):
            _container(spec, container, f"{path}.{field}[{index}]", out)
            _volume_types(spec, volumes, container, f"{path}.{field}[{index}]", out)


def _container(spec: Struct, container: Struct, path: str, out: Causes) -> None:
    grace = spec.get("terminationGracePeriodSeconds", 30)
    for hook in ("postStart", "preStop") if "lifecycle" in container else ():
        seconds = container["lifecycle"].get(hook, {}).get("sleep", {}).get("seconds", 0)
        if seconds > max(grace, 0):
            text = f"must be non-negative and less than terminationGracePeriodSeconds ({grace})"
            out.append(invalid(f"{path}.lifecycle.{hook}.sleep", seconds, text))
    for index, mount in enumerate(container.get("volumeMounts") or ()):
        both_ways = mount.get("mountPropagation") == "Bidirectional"
        if both_ways and not container.get("securityContext", {}).get("privileged"):
            text = "Bidirectional mount propagation is available only to privileged containers"
            out.append(forbidden(f"{path}.volumeMounts[{index}].mountPropagation", text))
    for index, claim in enumerate(container.get("resources", {}).get("claims") or ()):
        if not any(pod_claim.get("name") == claim.get("name") for pod_claim in spec.get("resourceClaims") or ()):
            out.append(not_found(f"{path}.resources.claims[{index}]", claim.get("name")))
    _windows_options(spec, container, path, out)


def _windows_options(spec: Struct, holder: Struct, path: str, out: Causes) -> None:
    options = holder.get("securityContext", {}).get("windowsOptions")
    if options is None:
        return
    path = f"{path}.securityContext.windowsOptions"
    if spec.get("os", {}).get("name") == "linux":
        out.append(forbidden(path, "windows options cannot be set for a linux pod"))
    if options.get("hostProcess") and not spec.get("hostNetwork"):
        out.append(invalid(f"{path}.hostProcess", True, "requires hostNetwork"))


def _volume_types(spec: Struct, volumes: Struct, container: Struct, path: str, out: Causes) -> None:
    for index, variable in enumerate(container.get("env") or ()):
        file = variable.get("valueFrom", {}).get("fileKeyRef")
        if file and "emptyDir" not in volumes.get(file.get("volumeName"), ()):
            at = f"{path}.env[{index}].valueFrom.fileKeyRef.volumeName"
            out.append(invalid(at, file.get("volumeName"), "must name an emptyDir volume"))
    for index, device in enumerate(container.get("volumeDevices") or ()):
        at, volume = f"{path}.volumeDevices[{index}]", volumes.get(device.get("name"))
        if spec.get("hostUsers") is False:
            out.append(forbidden(at, "when `hostUsers` is false"))
        # A StatefulSet's claims are not among the volumes of its template.
        if volume and "persistentVolumeClaim" not in volume and "ephemeral" not in volume:
            out.append(invalid(f"{at}.name", volume["name"], "must name a persistentVolumeClaim or ephemeral volume"))


def _limited(resources: Struct, path: str, out: Causes) -> None:
    for name in resources.get("requests") or ():
        if containers.exclusive(name) and name not in resources.get("limits", ()):
            out.append(required(f"{path}.limits[{name}]", "this resource cannot be overcommitted"))


def _recursive_mount(mount: Struct, path: str, out: Causes) -> None:
    recursive = mount.get("recursiveReadOnly") in ("Enabled", "IfPossible")
    if recursive and (not mount.get("readOnly") or mount.get("mountPropagation", "None") != "None"):
        out.append(forbidden(f"{path}.recursiveReadOnly", "requires readOnly, and no mountPropagation"))


def _node_values(term: Struct, path: str, out: Causes) -> None:
    for field, check in (("matchExpressions", LABEL_VALUE), ("matchFields", SUBDOMAIN)):
        for index, requirement in enumerate(term.get(field) or ()):
            numeric = requirement.get("operator") in ("Gt", "Lt")
            for value in () if numeric else requirement.get("values") or ():
                check(value, f"{path}.{field}[{index}].values", out)


def _amount(name: str, path: str, out: Causes) -> None:
    if name and name not in AMOUNTS and not name.startswith(("limits.hugepages-", "requests.hugepages-")):
        out.append(not_supported(path, name, AMOUNTS))


def _header(name: str) -> tuple[str, ...]:
    return () if _HEADER.fullmatch(name) else ("a valid HTTP header must consist of alphanumeric characters or '-'",)


def _search_domain(name: str) -> tuple[str, ...]:
    return () if name == "." else names.subdomain(name.removesuffix(".").replace("_", "a").lower())


FIELDS: FieldRules = {
    "core.v1.AppArmorProfile": {"type": _PROFILES},
    "core.v1.ConfigMapEnvSource": {"name": SUBDOMAIN},
    "core.v1.ConfigMapKeySelector": {"name": SUBDOMAIN},
    "core.v1.Container": {"restartPolicy": not_empty, "resources": _limited},
    "core.v1.ContainerRestartRule": {"action": among("Restart", "RestartAllContainers")},
    "core.v1.ContainerRestartRuleOnExitCodes": {"operator": among("In", "NotIn")},
    "core.v1.FileKeySelector": {"path": RELATIVE},
    "core.v1.HTTPHeader": {"name": named(_header)},
    "core.v1.Lifecycle": {"stopSignal": not_empty},
    "core.v1.NodeSelector": {"nodeSelectorTerms": _node_values},
    "core.v1.ObjectFieldSelector": {"apiVersion": among("v1")},
    "core.v1.PodAffinityTerm": {"matchLabelKeys": QUALIFIED, "mismatchLabelKeys": QUALIFIED},
    "core.v1.PodDNSConfig": {"searches": named(_search_domain)},
    "core.v1.PodResourceClaim": {"name": LABEL, "resourceClaimName": SUBDOMAIN, "resourceClaimTemplateName": SUBDOMAIN},
    "core.v1.PodSecurityContext": {
        "fsGroupChangePolicy": among("Always", "OnRootMismatch"),
        "seLinuxChangePolicy": among("MountOption", "Recursive"),
        "supplementalGroupsPolicy": among("Merge", "Strict"),
    },
    "core.v1.PodSpec": {
        "hostnameOverride": SUBDOMAIN,
        "preemptionPolicy": not_empty,
        "runtimeClassName": not_empty,
        "resources": without("claims", reason="only containers can use claims"),
    },
    "core.v1.ResourceFieldSelector": {"resource": _amount, "divisor": amount(0)},
    "core.v1.SeccompProfile": {"type": _PROFILES, "localhostProfile": RELATIVE},
    "core.v1.SecretEnvSource": {"name": SUBDOMAIN},
    "core.v1.SecretKeySelector": {"name": SUBDOMAIN},
    "core.v1.SecurityContext": {"procMount": among("Default", "Unmasked")},
    "core.v1.TopologySpreadConstraint": {
        "matchLabelKeys": QUALIFIED,
        "nodeAffinityPolicy": not_empty,
        "nodeTaintsPolicy": not_empty,
    },
    "core.v1.VolumeMount": {
        "mountPropagation": among("None", "HostToContainer", "Bidirectional"),
        "recursiveReadOnly": among("Disabled", "IfPossible", "Enabled"),
    },
    "core.v1.WindowsSecurityContextOptions": {
        "gmsaCredentialSpec": not_empty,
        "gmsaCredentialSpecName": SUBDOMAIN,
        "runAsUserName": matching(r'[^"/:;|=,+*?<>@]+', "must be a Windows user name"),
    },
}

WHOLE: StructRules = {
    "core.v1.AppArmorProfile": _PROFILE,
    "core.v1.Container": (implies("restartPolicyRules", "restartPolicy"),),
    "core.v1.ContainerRestartRule": (needs("exitCodes"),),
    "core.v1.FileKeySelector": (needs("key", "path"),),
    "core.v1.HTTPHeader": (needs("name"),),
    "core.v1.PodAffinityTerm": (
        implies("matchLabelKeys", "labelSelector"),
        implies("mismatchLabelKeys", "labelSelector"),
    ),
    "core.v1.PodResourceClaim": (needs("name"), exactly_one("resourceClaimName", "resourceClaimTemplateName")),
    "core.v1.PodSpec": (_pod, unique_names("resourceClaims")),
    "core.v1.SeccompProfile": _PROFILE,
    "core.v1.TopologySpreadConstraint": (implies("matchLabelKeys", "labelSelector"),),
    "core.v1.VolumeMount": (_recursive_mount,),
}

FIXED: FixedFields = {}
