"""The table of rules by struct, under the names of the published definitions. `structs` applies it."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from kybern.api import names
from kybern.api.validation import scheduling, selectors, storage
from kybern.api.validation.checks import (
    DRIVER,
    LABEL,
    QUALIFIED,
    SEGMENT,
    SUBDOMAIN,
    Check,
    among,
    between,
    exactly_one,
    named,
    needs,
    only_with,
    unique_names,
)
from kybern.api.validation.field import Causes, forbidden, invalid, not_found, not_supported

Struct = Mapping[str, Any]

_HEADER = re.compile(r"[-A-Za-z0-9_]+")
_AMOUNTS = [f"{side}.{name}" for side in ("limits", "requests") for name in ("cpu", "memory", "ephemeral-storage")]
_COUNTED = (
    "cpu memory ephemeral-storage requests.storage pods services services.nodeports services.loadbalancers secrets "
    "configmaps replicationcontrollers resourcequotas persistentvolumeclaims"
)


def _pod(spec: Struct, path: str, out: Causes) -> None:
    """Fields of a pod and of its containers that contradict each other."""
    if spec.get("hostPID") and spec.get("shareProcessNamespace"):
        text = "ShareProcessNamespace and HostPID cannot both be enabled"
        out.append(invalid(f"{path}.shareProcessNamespace", True, text))
    if spec.get("hostUsers") is False:
        out += [forbidden(f"{path}.{f}", "when `hostUsers` is false") for f in ("hostPID", "hostIPC") if spec.get(f)]
    for field in ("initContainers", "containers"):
        for index, container in enumerate(spec.get(field) or ()):
            _container(spec, container, f"{path}.{field}[{index}]", out)


def _container(spec: Struct, container: Struct, path: str, out: Causes) -> None:
    grace = spec.get("terminationGracePeriodSeconds", 30)
    for hook in ("postStart", "preStop") if "lifecycle" in container else ():
        seconds = container["lifecycle"].get(hook, {}).get("sleep", {}).get("seconds", 0)
        if seconds > grace:
            text = f"must be non-negative and less than terminationGracePeriodSeconds ({grace})"
            out.append(invalid(f"{path}.lifecycle.{hook}.sleep", seconds, text))
    for index, mount in enumerate(container.get("volumeMounts") or ()):
        both_ways = mount.get("mountPropagation") == "Bidirectional"
        if both_ways and not container.get("securityContext", {}).get("privileged"):
            text = "Bidirectional mount propagation is available only to privileged containers"
            out.append(forbidden(f"{path}.volumeMounts[{index}].mountPropagation", text))
    for index, claim in enumerate(container.get("resources", {}).get("claims") or ()):
        if not any(known.get("name") == claim.get("name") for known in spec.get("resourceClaims") or ()):
            out.append(not_found(f"{path}.resources.claims[{index}]", claim.get("name")))


def _amount(name: str, path: str, out: Causes) -> None:
    if name and name not in _AMOUNTS and not name.startswith(("limits.hugepages-", "requests.hugepages-")):
        out.append(not_supported(path, name, _AMOUNTS))


def _quota(hard: Struct, path: str, out: Causes) -> None:
    """A misspelt name would limit nothing."""
    for name in hard:
        if "/" not in name and "hugepages-" not in name and name not in (*_AMOUNTS, *_COUNTED.split()):
            out.append(invalid(f"{path}[{name}]", name, "must be a standard resource type or fully qualified"))


def _limit_type(name: str) -> tuple[str, ...]:
    known = "/" in name or name in ("Pod", "Container", "PersistentVolumeClaim")
    return names.qualified(name) if known else ("must be a standard limit type or fully qualified",)


def _header(name: str) -> tuple[str, ...]:
    return () if _HEADER.fullmatch(name) else ("a valid HTTP header must consist of alphanumeric characters or '-'",)


def _search_domain(name: str) -> tuple[str, ...]:
    return () if name == "." else names.subdomain(name.removesuffix(".").replace("_", "a").lower())


def _relative(name: str) -> tuple[str, ...]:
    return ("must be a relative path without '..'",) if name.startswith("/") or ".." in name.split("/") else ()


def _label_keys(term: Struct, path: str, out: Causes) -> None:
    for field in ("matchLabelKeys", "mismatchLabelKeys"):
        if field in term and "labelSelector" not in term:
            out.append(forbidden(f"{path}.{field}", "must not be specified when labelSelector is not set"))


def _claim_template(template: Struct, path: str, out: Causes) -> None:
    storage.claim_spec(template.get("spec") or {}, f"{path}.spec", out)


_PROFILES = among("Localhost", "RuntimeDefault", "Unconfined")
_PROFILE = (needs("type"), only_with("localhostProfile", "type", "Localhost"))
_SOURCE = {"apiGroup": SUBDOMAIN}
_DEVICES = {"deviceClassName": SUBDOMAIN, "allocationMode": among("All", "ExactCount"), "count": between(1)}
_SHARES = {"nominalConcurrencyShares": between(0), "lendablePercent": between(0, 100)}

# Checks of single fields that are set; of a list, each item is checked.
FIELDS: Mapping[str, Mapping[str, Check]] = {
    "admissionregistration.v1.MatchResources": {"matchPolicy": among("Equivalent", "Exact")},
    "admissionregistration.v1.Validation": {
        "reason": among("Forbidden", "Invalid", "RequestEntityTooLarge", "Unauthorized")
    },
    "apps.v1.StatefulSetSpec": {"serviceName": LABEL, "volumeClaimTemplates": _claim_template},
    "autoscaling.v2.CrossVersionObjectReference": {"kind": SEGMENT, "name": SEGMENT},
    "core.v1.AppArmorProfile": {"type": _PROFILES},
    "core.v1.ConfigMapEnvSource": {"name": SUBDOMAIN},
    "core.v1.ConfigMapKeySelector": {"name": SUBDOMAIN},
    "core.v1.CSIPersistentVolumeSource": {"driver": DRIVER},
    "core.v1.CSIVolumeSource": {"driver": DRIVER, "nodePublishSecretRef": needs("name")},
    "core.v1.EphemeralVolumeSource": {"volumeClaimTemplate": _claim_template},
    "core.v1.HTTPHeader": {"name": named(_header)},
    "core.v1.LimitRangeItem": {"type": named(_limit_type)},
    "core.v1.NodeSpec": {"podCIDR": named(names.cidr)},
    "core.v1.PersistentVolumeClaimSpec": {"volumeAttributesClassName": SUBDOMAIN},
    "core.v1.PodDNSConfig": {"searches": named(_search_domain)},
    "core.v1.PodResourceClaim": {"name": LABEL, "resourceClaimName": SUBDOMAIN, "resourceClaimTemplateName": SUBDOMAIN},
    "core.v1.PodSecurityContext": {
        "fsGroupChangePolicy": among("Always", "OnRootMismatch"),
        "seLinuxChangePolicy": among("MountOption", "Recursive"),
        "supplementalGroupsPolicy": among("Merge", "Strict"),
    },
    "core.v1.PodSpec": {"hostnameOverride": SUBDOMAIN},
    "core.v1.ResourceFieldSelector": {"resource": _amount},
    "core.v1.ResourceQuotaSpec": {"hard": _quota},
    "core.v1.ScopedResourceSelectorRequirement": {
        "operator": among("In", "NotIn", "Exists", "DoesNotExist"),
        "scopeName": among(
            "Terminating", "NotTerminating", "BestEffort", "NotBestEffort", "PriorityClass",
            "CrossNamespacePodAffinity", "VolumeAttributesClass",
        ),
    },
    "core.v1.SeccompProfile": {"type": _PROFILES, "localhostProfile": named(_relative)},
    "core.v1.SecretEnvSource": {"name": SUBDOMAIN},
    "core.v1.SecretKeySelector": {"name": SUBDOMAIN},
    "core.v1.SecurityContext": {"procMount": among("Default", "Unmasked")},
    "core.v1.ServiceSpec": {"trafficDistribution": among("PreferClose", "PreferSameZone", "PreferSameNode")},
    "core.v1.TopologySelectorLabelRequirement": {"key": QUALIFIED},
    "core.v1.TypedLocalObjectReference": _SOURCE,
    "core.v1.TypedObjectReference": _SOURCE,
    "core.v1.VolumeMount": {
        "mountPropagation": among("None", "HostToContainer", "Bidirectional"),
        "recursiveReadOnly": among("Disabled", "IfPossible", "Enabled"),
    },
    "core.v1.VolumeNodeAffinity": {"required": scheduling.node_selector},
    "discovery.v1.EndpointPort": {"appProtocol": QUALIFIED},
    "flowcontrol.v1.ExemptPriorityLevelConfiguration": _SHARES,
    "flowcontrol.v1.FlowDistinguisherMethod": {"type": among("ByNamespace", "ByUser")},
    "flowcontrol.v1.LimitedPriorityLevelConfiguration": {**_SHARES, "borrowingLimitPercent": between(0)},
    "flowcontrol.v1.LimitResponse": {"type": among("Queue", "Reject")},
    "flowcontrol.v1.QueuingConfiguration": dict.fromkeys(("queues", "handSize", "queueLengthLimit"), between(0)),
    "flowcontrol.v1.Subject": {"kind": among("Group", "ServiceAccount", "User")},
    "networking.v1.IngressClassParametersReference": {
        "apiGroup": SUBDOMAIN, "kind": SEGMENT, "name": SEGMENT, "scope": among("Cluster", "Namespace")
    },
    "networking.v1.IngressServiceBackend": {"name": LABEL},
    "networking.v1.IngressSpec": {"ingressClassName": SUBDOMAIN},
    "networking.v1.IngressTLS": {
        "hosts": named(lambda host: names.subdomain(host.removeprefix("*."))), "secretName": SUBDOMAIN
    },
    "networking.v1.ParentReference": {"group": SUBDOMAIN, "resource": SEGMENT, "namespace": SEGMENT, "name": SEGMENT},
    "resource.v1.Device": {"name": LABEL},
    "resource.v1.DeviceRequest": {"name": LABEL},
    "resource.v1.DeviceSubRequest": {"name": LABEL, **_DEVICES},
    "resource.v1.DeviceToleration": {
        "key": QUALIFIED, "operator": among("Equal", "Exists"), "effect": among("None", "NoExecute", "NoSchedule")
    },
    "resource.v1.ExactDeviceRequest": _DEVICES,
    "resource.v1.OpaqueDeviceConfiguration": {"driver": DRIVER},
    "resource.v1.ResourcePool": {"generation": between(0), "resourceSliceCount": between(1)},
    "resource.v1.ResourceSliceSpec": {
        "driver": DRIVER, "nodeName": SUBDOMAIN, "nodeSelector": scheduling.node_selector
    },
    "storage.v1.CSIDriverSpec": {
        "fsGroupPolicy": among("File", "None", "ReadWriteOnceWithFSType"),
        "volumeLifecycleModes": among("Persistent", "Ephemeral"),
    },
    "storage.v1.CSINodeDriver": {"name": DRIVER, "topologyKeys": QUALIFIED},
    "storage.v1.CSIStorageCapacity": {"storageClassName": SUBDOMAIN, "nodeTopology": selectors.validate},
    "storage.v1.TokenRequest": {"expirationSeconds": between(600, 2**32)},
    "storage.v1.VolumeAttachmentSpec": {"attacher": DRIVER, "nodeName": SUBDOMAIN},
    "storage.v1.VolumeAttributesClass": {"driverName": QUALIFIED},
    "storage.v1.VolumeNodeResources": {"count": between(0)},
}  # fmt: skip

# Checks of whole structs.
WHOLE: Mapping[str, tuple[Check, ...]] = {
    "admissionregistration.v1.ParamKind": (needs("apiVersion", "kind"),),
    "core.v1.AppArmorProfile": _PROFILE,
    "core.v1.CSIPersistentVolumeSource": (needs("driver", "volumeHandle"),),
    "core.v1.HTTPHeader": (needs("name"),),
    "core.v1.PodAffinityTerm": (_label_keys,),
    "core.v1.PodResourceClaim": (needs("name"), exactly_one("resourceClaimName", "resourceClaimTemplateName")),
    "core.v1.PodSpec": (_pod, unique_names("resourceClaims")),
    "core.v1.SeccompProfile": _PROFILE,
    "core.v1.TopologySelectorLabelRequirement": (needs("key", "values"),),
    "core.v1.TypedObjectReference": (needs("kind", "name"),),
    "core.v1.VolumeNodeAffinity": (needs("required"),),
    "flowcontrol.v1.LimitResponse": (needs("type"), only_with("queuing", "type", "Queue", needed=False)),
    "flowcontrol.v1.PolicyRulesWithSubjects": (needs("subjects"),),
    "flowcontrol.v1.PriorityLevelConfigurationSpec": (only_with("exempt", "type", "Exempt"),),
    "flowcontrol.v1.Subject": (
        needs("kind"),
        only_with("user", "kind", "User"),
        only_with("group", "kind", "Group"),
        only_with("serviceAccount", "kind", "ServiceAccount"),
    ),
    "networking.v1.IngressClassParametersReference": (
        needs("kind", "name"),
        only_with("namespace", "scope", "Namespace"),
    ),
    "node.v1.Scheduling": (scheduling.validate,),
    "resource.v1.DeviceClaim": (unique_names("requests"),),
    "resource.v1.DeviceClaimConfiguration": (needs("opaque"),),
    "resource.v1.DeviceClassConfiguration": (needs("opaque"),),
    "resource.v1.DeviceConstraint": (exactly_one("matchAttribute", "distinctAttribute"),),
    "resource.v1.DeviceRequest": (needs("name"), exactly_one("exactly", "firstAvailable")),
    "resource.v1.DeviceSelector": (needs("cel"),),
    "resource.v1.ExactDeviceRequest": (needs("deviceClassName"),),
    "resource.v1.OpaqueDeviceConfiguration": (needs("driver"),),
    "resource.v1.ResourceSliceSpec": (
        exactly_one("nodeName", "nodeSelector", "allNodes", "perDeviceNodeSelection"),
        unique_names("devices"),
    ),
    "storage.v1.CSINodeDriver": (needs("name", "nodeID"),),
    "storage.v1.VolumeAttachmentSource": (exactly_one("inlineVolumeSpec", "persistentVolumeName"),),
    "storage.v1.VolumeAttributesClass": (needs("parameters"),),
}

# Fields that do not change.
FIXED: Mapping[str, tuple[str, ...]] = {
    "apps.v1.ControllerRevision": ("data",),
    "networking.v1.IPAddressSpec": ("parentRef",),
    "resource.v1.ResourcePool": ("name",),
    "resource.v1.ResourceSliceSpec": ("driver", "nodeName"),
    "storage.v1.CSIDriverSpec": ("attachRequired", "volumeLifecycleModes"),
    "storage.v1.CSIStorageCapacity": ("nodeTopology", "storageClassName"),
    "storage.v1.VolumeAttributesClass": ("driverName", "parameters"),
}
