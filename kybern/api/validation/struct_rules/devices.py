"""Struct rules for device classes, claims and slices."""

from __future__ import annotations

from kybern.api.field_errors import Causes, forbidden, invalid, too_long
from kybern.api.syntax import names
from kybern.api.validation.checks import (
    DRIVER,
    LABEL,
    LABEL_VALUE,
    QUALIFIED,
    SUBDOMAIN,
    FieldRules,
    FixedFields,
    Struct,
    StructRules,
    among,
    between,
    exactly_one,
    matching,
    named,
    needs,
    not_empty,
    unique_names,
)
from kybern.api.validation.pod import scheduling

_DEVICES = {"deviceClassName": SUBDOMAIN, "allocationMode": among("All", "ExactCount"), "count": between(1)}
_MAX_EXPRESSION_BYTES = 10 * 1024
_ATTRIBUTE = matching(r"[^/]+/.+", "must include a domain")
# `int-or-string` is how a schema says that a value may have any type.
_BY_DOMAIN_AND_NAME = {"type": "object", "additionalProperties": {"x-kubernetes-int-or-string": True}}
# What a selector's variable `device` has.
_DEVICE = {
    "type": "object",
    "properties": {
        "driver": {"type": "string"},
        "allowMultipleAllocations": {"type": "boolean"},
        "attributes": _BY_DOMAIN_AND_NAME,
        "capacity": _BY_DOMAIN_AND_NAME,
    },
}


def _selector_expression(text: str, path: str, out: Causes) -> None:
    if len(text.encode()) > _MAX_EXPRESSION_BYTES:
        out.append(too_long(path, _MAX_EXPRESSION_BYTES))
        return
    from kybern.api import cel  # noqa: PLC0415 - slow, and a command that validates Compose objects does without it

    try:
        cel.compile_expression(text, {"device": cel.Declared(_DEVICE)}, "bool")
    except cel.CompileError as error:
        out.append(invalid(path, text, f"compilation failed: {error}"))


def _devices(spec: Struct, path: str, out: Causes) -> None:
    out += [
        invalid(f"{path}.{f}", False, "must be unset or true")
        for f in ("allNodes", "perDeviceNodeSelection")
        if spec.get(f) is False
    ]
    for index, device in enumerate(spec.get("devices") or ()):
        at, placement = f"{path}.devices[{index}]", ("nodeName", "nodeSelector", "allNodes")
        if spec.get("perDeviceNodeSelection"):
            exactly_one(*placement)(device, at, out)
        else:
            out += [forbidden(f"{at}.{f}", "requires perDeviceNodeSelection") for f in placement if f in device]
        for name, capacity in device.get("capacity", {}).items():
            if "requestPolicy" in capacity and not device.get("allowMultipleAllocations"):
                out.append(forbidden(f"{at}.capacity[{name}].requestPolicy", "requires allowMultipleAllocations"))


def _count(request: Struct, path: str, out: Causes) -> None:
    if request.get("allocationMode") == "All" and request.get("count"):
        out.append(invalid(f"{path}.count", request["count"], "must not be specified when allocationMode is 'All'"))


def _known_requests(claim: Struct, path: str, out: Causes) -> None:
    known = set()
    for request in claim.get("requests") or ():
        name = request.get("name", "")
        known |= {name, *(f"{name}/{choice.get('name', '')}" for choice in request.get("firstAvailable") or ())}
    for field in ("constraints", "config"):
        for index, entry in enumerate(claim.get(field) or ()):
            out += [
                invalid(
                    f"{path}.{field}[{index}].requests[{number}]", name, "must be the name of a request in the claim"
                )
                for number, name in enumerate(entry.get("requests") or ())
                if name not in known
            ]


FIELDS: FieldRules = {
    "resource.v1.CELDeviceSelector": {"expression": _selector_expression},
    "resource.v1.CounterSet": {"name": LABEL},
    "resource.v1.Device": {"name": LABEL},
    "resource.v1.DeviceAttribute": {
        "version": matching(r"[0-9]+\.[0-9]+\.[0-9]+([-+].+)?", "must be a semantic version")
    },
    "resource.v1.DeviceConstraint": {"matchAttribute": _ATTRIBUTE, "distinctAttribute": _ATTRIBUTE},
    "resource.v1.DeviceRequest": {"name": LABEL},
    "resource.v1.DeviceSubRequest": {"name": LABEL, **_DEVICES},
    "resource.v1.DeviceTaint": {
        "key": QUALIFIED,
        "value": LABEL_VALUE,
        "effect": among("None", "NoExecute", "NoSchedule"),
    },
    "resource.v1.DeviceToleration": {
        "key": QUALIFIED,
        "operator": among("Equal", "Exists"),
        "effect": among("None", "NoExecute", "NoSchedule"),
        "value": LABEL_VALUE,
    },
    "resource.v1.ExactDeviceRequest": _DEVICES,
    "resource.v1.OpaqueDeviceConfiguration": {"driver": DRIVER},
    "resource.v1.ResourcePool": {
        "generation": between(0),
        "resourceSliceCount": between(1),
        "name": named(lambda name: names.subdomain(name.replace("/", "."))),
    },
    "resource.v1.ResourceSliceSpec": {
        "driver": DRIVER,
        "nodeName": SUBDOMAIN,
        "nodeSelector": scheduling.node_selector,
    },
}

WHOLE: StructRules = {
    "resource.v1.CounterSet": (needs("counters"),),
    "resource.v1.DeviceAttribute": (not_empty,),
    "resource.v1.DeviceClaim": (unique_names("requests"), _known_requests),
    "resource.v1.DeviceClaimConfiguration": (needs("opaque"),),
    "resource.v1.DeviceClassConfiguration": (needs("opaque"),),
    "resource.v1.DeviceConstraint": (exactly_one("matchAttribute", "distinctAttribute"),),
    "resource.v1.DeviceCounterConsumption": (needs("counterSet", "counters"),),
    "resource.v1.DeviceRequest": (needs("name"), exactly_one("exactly", "firstAvailable")),
    "resource.v1.DeviceSelector": (needs("cel"),),
    "resource.v1.DeviceSubRequest": (_count,),
    "resource.v1.ExactDeviceRequest": (needs("deviceClassName"), _count),
    "resource.v1.OpaqueDeviceConfiguration": (needs("driver"),),
    "resource.v1.ResourceSliceSpec": (
        exactly_one("nodeName", "nodeSelector", "allNodes", "perDeviceNodeSelection"),
        unique_names("devices"),
        _devices,
    ),
}

FIXED: FixedFields = {
    "resource.v1.ResourcePool": ("name",),
    "resource.v1.ResourceSliceSpec": ("driver", "nodeName"),
}
