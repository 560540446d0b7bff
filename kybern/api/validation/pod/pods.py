"""Rules for pods and pod templates."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any

from kybern.api.field_errors import Causes, duplicate, forbidden, in_range, invalid, non_negative, one_of, required
from kybern.api.helpers.pods.pod_totals import containers_total, format_amount, stated
from kybern.api.syntax import names
from kybern.api.validation import metadata
from kybern.api.validation.pod import containers, scheduling, volumes

_RESTART_POLICIES = frozenset({"Always", "OnFailure", "Never"})
_DNS_POLICIES = frozenset({"ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"})
_PREEMPTION_POLICIES = frozenset({"Never", "PreemptLowerPriority"})
_OPERATING_SYSTEMS = frozenset({"linux", "windows"})
# Bounds of resolv.conf that Kubernetes keeps.
_MAX_NAMESERVERS = 3
_MAX_SEARCHES = 32
_MAX_SEARCH_CHARACTERS = 2048
_MAX_INT32 = 2**31 - 1
_MAX_SYSCTL_LENGTH = 253
_SYSCTL = re.compile(r"([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?")


def pod(document: Mapping[str, Any], out: Causes) -> None:
    """Validate a Pod."""
    spec = document.get("spec") or {}
    validate_spec(spec, "spec", out)
    # Not in templates, where a blank stands for an image that a webhook or a trigger fills in.
    for field in ("initContainers", "containers", "ephemeralContainers"):
        for index, container in enumerate(spec.get(field) or ()):
            if (image := container.get("image") or "") != image.strip():
                out.append(
                    invalid(f"spec.{field}[{index}].image", image, "must not have leading or trailing whitespace")
                )


def new_pod(document: Mapping[str, Any], out: Causes) -> None:
    """Reject fields that can only be added to an existing Pod, and containers that exceed their pod."""
    spec = document.get("spec") or {}
    if spec.get("ephemeralContainers"):
        out.append(forbidden("spec.ephemeralContainers", "cannot be set on create"))
    if spec.get("nodeName") and spec.get("schedulingGates"):
        out.append(forbidden("spec.nodeName", "cannot be set while the pod has scheduling gates"))
    containers_within_pod(spec, out)


def containers_within_pod(spec: Mapping[str, Any], out: Causes) -> None:
    """Reject containers that request more together than their pod, or of which one has a higher limit."""
    if not spec.get("resources"):
        return
    needed, limits = containers_total(spec, "requests"), stated(spec, "limits")
    for name, amount in stated(spec, "requests").items():
        if amount < needed.get(name, amount):
            detail = f"must be greater than or equal to aggregate container requests of {format_amount(needed[name])}"
            out.append(invalid(f"spec.resources.requests[{name}]", format_amount(amount), detail))
    for index, container in enumerate(spec.get("containers") or ()):
        for name, amount in stated(container, "limits").items():
            if amount > limits.get(name, amount):
                detail = f"must be less than or equal to pod limits of {format_amount(limits[name])}"
                out.append(invalid(f"spec.containers[{index}].resources.limits[{name}]", format_amount(amount), detail))


def validate_template(template: Mapping[str, Any], path: str, out: Causes) -> None:
    """Validate a pod template."""
    template_metadata = template.get("metadata") or {}
    metadata.validate_labels(template_metadata.get("labels"), f"{path}.metadata.labels", out)
    metadata.validate_annotations(template_metadata.get("annotations"), f"{path}.metadata.annotations", out)
    spec = template.get("spec") or {}
    validate_spec(spec, f"{path}.spec", out)
    if spec.get("ephemeralContainers"):
        out.append(forbidden(f"{path}.spec.ephemeralContainers", "ephemeral containers not allowed in pod template"))


def validate_spec(spec: Mapping[str, Any], path: str, out: Causes) -> None:
    """Validate a pod spec."""
    volume_names = volumes.validate_all(spec, path, out)
    containers.validate_all(spec, path, volume_names, out)
    one_of(f"{path}.restartPolicy", spec.get("restartPolicy"), _RESTART_POLICIES, out)
    one_of(f"{path}.dnsPolicy", spec.get("dnsPolicy"), _DNS_POLICIES, out)
    if spec.get("activeDeadlineSeconds") is not None:
        in_range(f"{path}.activeDeadlineSeconds", spec["activeDeadlineSeconds"], 1, _MAX_INT32, out)
    one_of(f"{path}.preemptionPolicy", spec.get("preemptionPolicy"), _PREEMPTION_POLICIES, out, needed=False)
    _text_rules(spec, path, out)
    scheduling.validate(spec, path, out)
    if spec.get("securityContext"):
        _security(spec["securityContext"], f"{path}.securityContext", out)
    for field, rule in _RARE.items():
        if spec.get(field):
            rule(spec, f"{path}.{field}", out)
    if spec.get("dnsPolicy") == "None" and not (spec.get("dnsConfig") or {}).get("nameservers"):
        detail = "must provide at least one DNS nameserver when `dnsPolicy` is None"
        out.append(required(f"{path}.dnsConfig.nameservers", detail))
    if spec.get("resources"):
        containers.validate_resources(spec["resources"], f"{path}.resources", out)


_TEXT_RULES: Mapping[str, Callable[[str], tuple[str, ...]]] = {
    "serviceAccountName": names.subdomain,
    "nodeName": names.subdomain,
    "hostname": names.label,
    "subdomain": names.label,
    "priorityClassName": names.subdomain,
    "runtimeClassName": names.subdomain,
}


def _text_rules(spec: Mapping[str, Any], path: str, out: Causes) -> None:
    for field, rule in _TEXT_RULES.items():
        value = spec.get(field)
        if value:
            wrong = rule(value)
            if wrong:
                out += [invalid(f"{path}.{field}", value, w) for w in wrong]


def _security(security: Mapping[str, Any], path: str, out: Causes) -> None:
    for field in ("runAsUser", "runAsGroup", "fsGroup"):
        non_negative(f"{path}.{field}", security.get(field), out)
    for index, group in enumerate(security.get("supplementalGroups") or ()):
        non_negative(f"{path}.supplementalGroups[{index}]", group, out)
    seen: set[str] = set()
    for index, sysctl in enumerate(security.get("sysctls") or ()):
        at, name = f"{path}.sysctls[{index}].name", sysctl.get("name")
        if not name:
            out.append(required(at))
        elif name in seen:
            out.append(duplicate(at, name))
        elif len(name) > _MAX_SYSCTL_LENGTH or not _SYSCTL.fullmatch(name):
            detail = f"must have at most {_MAX_SYSCTL_LENGTH} characters and match regex ^{_SYSCTL.pattern}$"
            out.append(invalid(at, name, detail))
        seen.add(name or "")


# --- fields that few pods have


def _host_aliases(spec: Mapping[str, Any], path: str, out: Causes) -> None:
    for index, alias in enumerate(spec["hostAliases"]):
        address = alias.get("ip") or ""
        out += [invalid(f"{path}[{index}].ip", address, w) for w in names.ip_address(address)]
        for number, name in enumerate(alias.get("hostnames") or ()):
            out += [invalid(f"{path}[{index}].hostnames[{number}]", name, w) for w in names.subdomain(name)]


def _dns_config(spec: Mapping[str, Any], path: str, out: Causes) -> None:
    config = spec["dnsConfig"]
    servers, searches = config.get("nameservers") or (), config.get("searches") or ()
    if len(servers) > _MAX_NAMESERVERS:
        detail = f"must not have more than {_MAX_NAMESERVERS} nameservers"
        out.append(invalid(f"{path}.nameservers", servers, detail))
    for index, address in enumerate(servers):
        out += [invalid(f"{path}.nameservers[{index}]", address, w) for w in names.ip_address(address)]
    if len(searches) > _MAX_SEARCHES:
        out.append(invalid(f"{path}.searches", searches, f"must not have more than {_MAX_SEARCHES} search paths"))
    if len(" ".join(searches)) > _MAX_SEARCH_CHARACTERS:
        detail = f"must not have more than {_MAX_SEARCH_CHARACTERS} characters (including spaces) in the search list"
        out.append(invalid(f"{path}.searches", searches, detail))
    for index, option in enumerate(config.get("options") or ()):
        if not option.get("name"):
            out.append(required(f"{path}.options[{index}]", "must not be empty"))


def _readiness_gates(spec: Mapping[str, Any], path: str, out: Causes) -> None:
    for index, gate in enumerate(spec["readinessGates"]):
        kind = gate.get("conditionType") or ""
        out += [invalid(f"{path}[{index}].conditionType", kind, w) for w in names.qualified(kind)]


def _scheduling_gates(spec: Mapping[str, Any], path: str, out: Causes) -> None:
    seen: set[str] = set()
    for index, gate in enumerate(spec["schedulingGates"]):
        name = gate.get("name") or ""
        out += [invalid(f"{path}[{index}]", name, w) for w in names.qualified(name)]
        if name in seen:
            out.append(duplicate(f"{path}[{index}]", name))
        seen.add(name)


def _operating_system(spec: Mapping[str, Any], path: str, out: Causes) -> None:
    one_of(f"{path}.name", spec["os"].get("name"), _OPERATING_SYSTEMS, out)


def _overhead(spec: Mapping[str, Any], path: str, out: Causes) -> None:
    containers.validate_amounts(spec["overhead"], path, out)


_RARE: Mapping[str, Callable[[Mapping[str, Any], str, Causes], None]] = {
    "hostAliases": _host_aliases,
    "dnsConfig": _dns_config,
    "readinessGates": _readiness_gates,
    "schedulingGates": _scheduling_gates,
    "os": _operating_system,
    "overhead": _overhead,
}
