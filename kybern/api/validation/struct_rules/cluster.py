"""Struct rules for nodes, events, quotas, limit ranges, flow control and API extensions."""

from __future__ import annotations

from kybern.api.field_errors import Causes, invalid, required
from kybern.api.syntax import names
from kybern.api.validation.checks import (
    SUBDOMAIN,
    FieldRules,
    FixedFields,
    Struct,
    StructRules,
    among,
    amount,
    between,
    implies,
    named,
    needs,
    not_empty,
    only_with,
)
from kybern.api.validation.pod import containers, scheduling
from kybern.api.validation.pod.containers import AMOUNTS

_COUNTED = (
    "cpu memory ephemeral-storage requests.storage pods services services.nodeports services.loadbalancers secrets "
    "configmaps replicationcontrollers resourcequotas persistentvolumeclaims"
)
_SHARES = {"nominalConcurrencyShares": between(0), "lendablePercent": between(0, 100)}


def _quota(hard: Struct, path: str, out: Causes) -> None:
    """A misspelt name would limit nothing."""
    for name in hard:
        if "/" not in name and "hugepages-" not in name and name not in (*AMOUNTS, *_COUNTED.split()):
            out.append(invalid(f"{path}[{name}]", name, "must be a standard resource type or fully qualified"))


def _limit_type(name: str) -> tuple[str, ...]:
    valid = "/" in name or name in ("Pod", "Container", "PersistentVolumeClaim")
    return names.qualified(name) if valid else ("must be a standard limit type or fully qualified",)


def _scope_values(requirement: Struct, path: str, out: Causes) -> None:
    values = requirement.get("values", [])
    if bool(values) != (requirement.get("operator") in ("In", "NotIn")):
        out.append(invalid(f"{path}.values", values, "must be set if and only if `operator` is 'In' or 'NotIn'"))


def _ratios(ratios: Struct, path: str, out: Causes) -> None:
    containers.validate_amounts(ratios, path, out)
    for name, ratio in ratios.items():
        amount(1)(ratio, f"{path}[{name}]", out)


def _storage_limit(item: Struct, path: str, out: Causes) -> None:
    if item.get("type") == "PersistentVolumeClaim" and not any("storage" in item.get(f, ()) for f in ("min", "max")):
        out.append(required(path, "either a minimum or a maximum for storage is required"))


def _deprecation(version: Struct, path: str, out: Causes) -> None:
    if "deprecationWarning" in version and not version.get("deprecated"):
        text = version["deprecationWarning"]
        out.append(invalid(f"{path}.deprecationWarning", text, "can only be set for deprecated versions"))


FIELDS: FieldRules = {
    "apiregistration.v1.APIServiceSpec": {"service": not_empty},
    "core.v1.LimitRangeItem": {"type": named(_limit_type), "maxLimitRequestRatio": _ratios},
    "core.v1.NodeSpec": {"podCIDR": named(names.cidr)},
    "core.v1.ResourceQuotaSpec": {"hard": _quota},
    "core.v1.ScopedResourceSelectorRequirement": {
        "operator": among("In", "NotIn", "Exists", "DoesNotExist"),
        "scopeName": among(
            "Terminating",
            "NotTerminating",
            "BestEffort",
            "NotBestEffort",
            "PriorityClass",
            "CrossNamespacePodAffinity",
            "VolumeAttributesClass",
        ),
    },
    "flowcontrol.v1.ExemptPriorityLevelConfiguration": _SHARES,
    "flowcontrol.v1.FlowDistinguisherMethod": {"type": among("ByNamespace", "ByUser")},
    "flowcontrol.v1.LimitResponse": {"type": among("Queue", "Reject")},
    "flowcontrol.v1.LimitedPriorityLevelConfiguration": {**_SHARES, "borrowingLimitPercent": between(0)},
    "flowcontrol.v1.PriorityLevelConfigurationReference": {"name": SUBDOMAIN},
    "flowcontrol.v1.QueuingConfiguration": dict.fromkeys(("queues", "handSize", "queueLengthLimit"), between(0)),
    "flowcontrol.v1.Subject": {"kind": among("Group", "ServiceAccount", "User")},
}

WHOLE: StructRules = {
    "apiextensions.v1.CustomResourceDefinitionVersion": (_deprecation,),
    "core.v1.Event": (implies("eventTime", "reportingComponent"),),
    "core.v1.LimitRangeItem": (_storage_limit,),
    "core.v1.ScopedResourceSelectorRequirement": (_scope_values,),
    "flowcontrol.v1.LimitResponse": (needs("type"), only_with("queuing", "type", "Queue", needed=False)),
    "flowcontrol.v1.PolicyRulesWithSubjects": (needs("subjects"),),
    "flowcontrol.v1.PriorityLevelConfigurationSpec": (only_with("exempt", "type", "Exempt"),),
    "flowcontrol.v1.Subject": (
        needs("kind"),
        only_with("user", "kind", "User"),
        only_with("group", "kind", "Group"),
        only_with("serviceAccount", "kind", "ServiceAccount"),
    ),
    "node.v1.Scheduling": (scheduling.validate,),
}

FIXED: FixedFields = {
    "core.v1.NodeSpec": ("externalID",),
}
