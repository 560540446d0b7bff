"""Rules for statuses; light, since components of the cluster write them."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

from kybern.api import quantity
from kybern.api.field_errors import Causes, duplicate, forbidden, invalid, non_negative, one_of, required
from kybern.api.syntax import names
from kybern.api.validation.checks import DRIVER, LABEL, SUBDOMAIN, among, matching, needs
from kybern.api.validation.pod import scheduling

_PHASES = frozenset({"Pending", "Running", "Succeeded", "Failed", "Unknown"})
_STATUSES = frozenset({"True", "False", "Unknown"})
_HEALTH = frozenset({"Healthy", "Unhealthy", "Unknown"})
_UID = matching(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "must be a lowercase UUID")
_REASON = re.compile(r"[A-Za-z]([A-Za-z0-9_,:]{0,1022}[A-Za-z0-9_])?")
_RESIZE_STATES = among(
    "ControllerResizeInProgress", "ControllerResizeInfeasible", "NodeResizePending", "NodeResizeInProgress",
    "NodeResizeInfeasible",
)  # fmt: skip
_COUNTS = (
    "replicas", "updatedReplicas", "readyReplicas", "availableReplicas", "unavailableReplicas", "fullyLabeledReplicas",
    "terminatingReplicas", "currentReplicas", "collisionCount", "observedGeneration",
)  # fmt: skip


def pod(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Validate a Pod's status."""
    status, before = new.get("status") or {}, old.get("status") or {}
    one_of("status.phase", status.get("phase"), _PHASES, out, needed=False)
    non_negative("status.observedGeneration", status.get("observedGeneration"), out)
    _pod_addresses(status, before, out)
    known = {condition.get("type") for condition in before.get("conditions") or ()}
    for index, condition in enumerate(status.get("conditions") or ()):
        if condition.get("observedGeneration", 0) < 0:
            non_negative(f"status.conditions[{index}].observedGeneration", condition["observedGeneration"], out)
        if (kind := condition.get("type") or "") not in known:
            out += [invalid(f"status.conditions[{index}].type", kind, w) for w in names.qualified(kind)]
    for field in ("initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses"):
        for index, container in enumerate(status.get(field) or ()):
            if "user" in container or "allocatedResourcesStatus" in container:
                _container(container, f"status.{field}[{index}]", out)
    if (claims := status.get("resourceClaimStatuses")) and claims != before.get("resourceClaimStatuses"):
        _pod_claims(claims, old.get("spec") or {}, out)
    if before.get("qosClass") and status.get("qosClass") != before["qosClass"]:
        out.append(invalid("status.qosClass", status.get("qosClass"), "field is immutable"))
    if (old.get("spec") or {}).get("restartPolicy") == "Never":
        _no_resurrection(status, before, old["spec"], out)


def _pod_addresses(status: Mapping[str, Any], before: Mapping[str, Any], out: Causes) -> None:
    for field in ("podIPs", "hostIPs"):
        seen: set[str] = set()
        for index, entry in enumerate(status.get(field) or ()):
            ip = entry.get("ip") or ""
            out += [invalid(f"status.{field}[{index}].ip", ip, w) for w in names.ip_address(ip)]
            if ip in seen:
                out.append(duplicate(f"status.{field}[{index}]", ip))
            seen.add(ip)
    for field, rule in (("podIP", names.ip_address), ("nominatedNodeName", names.subdomain)):
        if (value := status.get(field)) and value != before.get(field):
            out += [invalid(f"status.{field}", value, w) for w in rule(value)]


def _container(status: Mapping[str, Any], path: str, out: Causes) -> None:
    user = (status.get("user") or {}).get("linux") or {}
    groups = {f"supplementalGroups[{n}]": group for n, group in enumerate(user.get("supplementalGroups") or ())}
    for field, number in {"uid": user.get("uid"), "gid": user.get("gid"), **groups}.items():
        non_negative(f"{path}.user.linux.{field}", number, out)
    for index, allocated in enumerate(status.get("allocatedResourcesStatus") or ()):
        at = f"{path}.allocatedResourcesStatus"
        if path.startswith("status.ephemeral"):
            out.append(forbidden(at, "must not be specified for an ephemeral container"))
        for number, device in enumerate(allocated.get("resources") or ()):
            one_of(f"{at}[{index}].resources[{number}].health", device.get("health"), _HEALTH, out)


def _pod_claims(statuses: Sequence[Mapping[str, Any]], spec: Mapping[str, Any], out: Causes) -> None:
    unused = {claim.get("name") for claim in spec.get("resourceClaims") or ()}
    for index, claim in enumerate(statuses):
        path = f"status.resourceClaimStatuses[{index}]"
        if claim.get("name") not in unused:
            out.append(invalid(f"{path}.name", claim.get("name"), "must name an entry of `spec.resourceClaims`, once"))
        unused.discard(claim.get("name"))
        if "resourceClaimName" in claim:
            SUBDOMAIN(claim["resourceClaimName"], f"{path}.resourceClaimName", out)


def _no_resurrection(
    status: Mapping[str, Any], before: Mapping[str, Any], spec: Mapping[str, Any], out: Causes
) -> None:
    """Containers that are never restarted stay terminated."""
    specs = {c.get("name"): c for c in (*(spec.get("initContainers") or ()), *(spec.get("containers") or ()))}
    rules = (rule for c in specs.values() for rule in c.get("restartPolicyRules") or ())
    if any(rule.get("action") == "RestartAllContainers" for rule in rules):
        return
    ended = {
        c.get("name")
        for c in before.get("containerStatuses") or ()
        if (terminated := (c.get("state") or {}).get("terminated")) is not None
        and not _may_restart(specs.get(c.get("name"), {}), terminated.get("exitCode", 0))
    }
    for index, container in enumerate(status.get("containerStatuses") or ()):
        if container.get("name") in ended and (container.get("state") or {}).get("terminated") is None:
            detail = "may not be transitioned to non-terminated state"
            out.append(forbidden(f"status.containerStatuses[{index}].state", detail))


def _may_restart(container: Mapping[str, Any], exit_code: int) -> bool:
    """Whether a container's own policy or rules override the pod's `Never`."""
    conditions = (rule.get("exitCodes") or {} for rule in container.get("restartPolicyRules") or ())
    return container.get("restartPolicy") in ("Always", "OnFailure") or any(
        (exit_code in (codes.get("values") or ())) == (codes.get("operator") == "In") for codes in conditions
    )


def workload(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Validate the status of a Deployment or ReplicaSet."""
    del old
    status = new.get("status") or {}
    for field in _COUNTS:
        non_negative(f"status.{field}", status.get(field), out)
    replicas = max(status.get("replicas") or 0, 0)
    for field in ("updatedReplicas", "readyReplicas", "availableReplicas", "fullyLabeledReplicas"):
        if (status.get(field) or 0) > replicas:
            out.append(invalid(f"status.{field}", status[field], "cannot be greater than status.replicas"))
    if (status.get("availableReplicas") or 0) > max(status.get("readyReplicas") or 0, 0):
        detail = "cannot be greater than readyReplicas"
        out.append(invalid("status.availableReplicas", status["availableReplicas"], detail))


def node(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Validate a Node's status."""
    del old
    for field in ("capacity", "allocatable"):
        for name, amount in ((new.get("status") or {}).get(field) or {}).items():
            if quantity.of(amount) < 0:
                out.append(invalid(f"status.{field}.{name}", amount, "must be greater than or equal to 0"))
    seen: set[tuple[Any, Any]] = set()
    for index, address in enumerate((new.get("status") or {}).get("addresses") or ()):
        key = (address.get("type"), address.get("address"))
        if key in seen:
            out.append(duplicate(f"status.addresses[{index}]", dict(address)))
        seen.add(key)


def namespace(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """A namespace's phase follows from whether it is being deleted."""
    phase, going = (new.get("status") or {}).get("phase"), "deletionTimestamp" in old["metadata"]
    if phase != (expected := "Terminating" if going else "Active"):
        detail = f"may only be '{expected}' if `deletionTimestamp` is {'not ' if going else ''}empty"
        out.append(invalid("status.phase", phase, detail))


def standard_conditions(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Validate the changed conditions of a kind that uses meta/v1 `Condition`."""
    stored, seen = (old.get("status") or {}).get("conditions") or (), set()
    for index, condition in enumerate((new.get("status") or {}).get("conditions") or ()):
        path, kind, reason = f"status.conditions[{index}]", condition.get("type") or "", condition.get("reason") or ""
        if condition not in stored:
            out += [duplicate(f"{path}.type", kind)] if kind in seen else []
            out += [invalid(f"{path}.type", kind, w) for w in names.qualified(kind)]
            one_of(f"{path}.status", condition.get("status"), _STATUSES, out)
            non_negative(f"{path}.observedGeneration", condition.get("observedGeneration"), out)
            if not condition.get("lastTransitionTime"):
                out.append(required(f"{path}.lastTransitionTime"))
            if not _REASON.fullmatch(reason):
                out.append(invalid(f"{path}.reason", reason, "must be a word such as 'MyReason'"))
        seen.add(kind)


def _changed(new: Mapping[str, Any], old: Mapping[str, Any], field: str) -> Any:
    """A field of the status, unless it is as it was stored."""
    value = (new.get("status") or {}).get(field)
    return value if value != (old.get("status") or {}).get(field) else None


def autoscaler(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Validate a HorizontalPodAutoscaler's status."""
    for field in ("currentReplicas", "desiredReplicas"):
        non_negative(f"status.{field}", _changed(new, old, field), out)


def attachment(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Validate a VolumeAttachment's status."""
    for field in ("attachError", "detachError"):
        non_negative(f"status.{field}.errorCode", (_changed(new, old, field) or {}).get("errorCode"), out)


def api_service(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Validate an APIService's status."""
    for index, condition in enumerate(_changed(new, old, "conditions") or ()):
        one_of(f"status.conditions[{index}].status", condition.get("status"), _STATUSES, out)


def flow_control(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Validate the status of a FlowSchema or PriorityLevelConfiguration."""
    seen = set()
    for index, condition in enumerate(_changed(new, old, "conditions") or ()):
        needs("type")(condition, f"status.conditions[{index}]", out)
        if condition.get("type") in seen:
            out.append(duplicate(f"status.conditions[{index}].type", condition.get("type")))
        seen.add(condition.get("type"))


def admission_policy(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Validate a ValidatingAdmissionPolicy's status."""
    standard_conditions(new, old, out)
    for index, warning in enumerate((_changed(new, old, "typeChecking") or {}).get("expressionWarnings") or ()):
        needs("fieldRef", "warning")(warning, f"status.typeChecking.expressionWarnings[{index}]", out)


def volume_claim(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Validate a PersistentVolumeClaim's status."""
    for field in ("capacity", "allocatedResources"):
        for name, amount in (_changed(new, old, field) or {}).items():
            if quantity.of(amount) < 0:
                out.append(invalid(f"status.{field}[{name}]", amount, "must be greater than or equal to 0"))
    for field in ("allocatedResources", "allocatedResourceStatuses"):
        for name in _changed(new, old, field) or ():
            if name != "storage" and ("/" not in name or names.qualified(name)):
                out.append(invalid(f"status.{field}", name, "must be `storage` or a name with a domain"))
    for state in (_changed(new, old, "allocatedResourceStatuses") or {}).values():
        _RESIZE_STATES(state, "status.allocatedResourceStatuses", out)


def resource_claim(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Validate a ResourceClaim's status: what is reserved or reported must be allocated."""
    allocation = (new.get("status") or {}).get("allocation")
    if _changed(new, old, "allocation") is not None:
        if "allocation" in (old.get("status") or {}):
            out.append(invalid("status.allocation", allocation, "field is immutable"))
        _allocation(allocation or {}, ((old.get("spec") or {}).get("devices") or {}).get("requests") or (), out)
    for index, consumer in enumerate(_changed(new, old, "reservedFor") or ()):
        needs("resource", "name", "uid")(consumer, f"status.reservedFor[{index}]", out)
        if allocation is None and not index:
            out.append(forbidden("status.reservedFor", "may not be specified when `allocated` is not set"))
    results = ((allocation or {}).get("devices") or {}).get("results") or ()
    identity = ("driver", "pool", "device", "shareID")
    allocated = {tuple(map(result.get, identity)) for result in results}
    for index, device in enumerate(_changed(new, old, "devices") or ()):
        if tuple(map(device.get, identity)) not in allocated:
            out.append(invalid(f"status.devices[{index}]", device.get("device"), "must be an allocated device"))


def _allocation(allocation: Mapping[str, Any], requests: Sequence[Mapping[str, Any]], out: Causes) -> None:
    known = {request.get("name") for request in requests}
    known |= {f"{r.get('name')}/{sub.get('name')}" for r in requests for sub in r.get("firstAvailable") or ()}

    def request(name: str, path: str) -> None:
        if name not in known:
            out.append(invalid(path, name, "must be the name of a request in the claim"))

    if "nodeSelector" in allocation:
        scheduling.node_selector(allocation["nodeSelector"], "status.allocation.nodeSelector", out)
    for index, result in enumerate((allocation.get("devices") or {}).get("results") or ()):
        path = f"status.allocation.devices.results[{index}]"
        request(result.get("request", ""), f"{path}.request")
        DRIVER(result.get("driver", ""), f"{path}.driver", out)
        SUBDOMAIN(result.get("pool", "").replace("/", "."), f"{path}.pool", out)
        LABEL(result.get("device", ""), f"{path}.device", out)
        if "shareID" in result:
            _UID(result["shareID"], f"{path}.shareID", out)
    for index, config in enumerate((allocation.get("devices") or {}).get("config") or ()):
        path = f"status.allocation.devices.config[{index}]"
        among("FromClass", "FromClaim")(config.get("source"), f"{path}.source", out)
        needs("opaque")(config, path, out)
        for number, name in enumerate(config.get("requests") or ()):
            request(name, f"{path}.requests[{number}]")
