"""Rules for workloads that keep pods running."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kybern.api import selectors as matching
from kybern.api.field_errors import IMMUTABLE, Causes, forbidden, invalid, non_negative, not_supported, one_of, required
from kybern.api.syntax import names
from kybern.api.validation import selectors
from kybern.api.validation.pod import pods

_NAMES = {
    "deployment": "Deployment", "replicaset": "ReplicaSet", "statefulset": "StatefulSet", "daemonset": "DaemonSet",
    "replicationcontroller": "ReplicationController",
}  # fmt: skip
_STRATEGIES = frozenset({"Recreate", "RollingUpdate"})


def deployment(document: Mapping[str, Any], out: Causes) -> None:
    """Validate a Deployment."""
    spec = document.get("spec") or {}
    non_negative("spec.replicas", spec.get("replicas"), out)
    _selector_and_template(spec, "deployment", out)
    _strategy(spec.get("strategy") or {}, out)
    for field in ("minReadySeconds", "revisionHistoryLimit", "progressDeadlineSeconds"):
        non_negative(f"spec.{field}", spec.get(field), out)
    deadline = spec.get("progressDeadlineSeconds")
    if deadline is not None and deadline <= (spec.get("minReadySeconds") or 0):
        out.append(invalid("spec.progressDeadlineSeconds", deadline, "must be greater than minReadySeconds"))


def replica_set(document: Mapping[str, Any], out: Causes) -> None:
    """Validate a ReplicaSet."""
    spec = document.get("spec") or {}
    non_negative("spec.replicas", spec.get("replicas"), out)
    non_negative("spec.minReadySeconds", spec.get("minReadySeconds"), out)
    _selector_and_template(spec, "replicaset", out)


_ORDERS = frozenset({"OrderedReady", "Parallel"})
_UPDATES = frozenset({"RollingUpdate", "OnDelete"})
_RETENTION = frozenset({"Retain", "Delete"})


def stateful_set(document: Mapping[str, Any], out: Causes) -> None:
    """Validate a StatefulSet."""
    spec = document.get("spec") or {}
    for field in ("replicas", "minReadySeconds"):
        non_negative(f"spec.{field}", spec.get(field), out)
    one_of("spec.podManagementPolicy", spec.get("podManagementPolicy"), _ORDERS, out)
    strategy = spec.get("updateStrategy") or {}
    one_of("spec.updateStrategy.type", strategy.get("type"), _UPDATES, out)
    rolling = strategy.get("rollingUpdate")
    if rolling is not None:
        if strategy.get("type") == "OnDelete":
            detail = "only allowed for updateStrategy 'RollingUpdate'"
            out.append(invalid("spec.updateStrategy.rollingUpdate", rolling, detail))
        non_negative("spec.updateStrategy.rollingUpdate.partition", rolling.get("partition"), out)
        if "maxUnavailable" in rolling:
            at = "spec.updateStrategy.rollingUpdate.maxUnavailable"
            number_or_percent(rolling["maxUnavailable"], at, out)
            if _amount(rolling["maxUnavailable"]) == 0:
                out.append(invalid(at, rolling["maxUnavailable"], "cannot be 0"))
    for field in ("whenDeleted", "whenScaled"):
        value = (spec.get("persistentVolumeClaimRetentionPolicy") or {}).get(field)
        one_of(f"spec.persistentVolumeClaimRetentionPolicy.{field}", value, _RETENTION, out)
    non_negative("spec.ordinals.start", (spec.get("ordinals") or {}).get("start"), out)
    claims = [(c.get("metadata") or {}).get("name") for c in spec.get("volumeClaimTemplates") or ()]
    _selector_and_template(spec, "statefulset", out, claims=frozenset(c for c in claims if c))


_MUTABLE_FIELDS = (
    "replicas", "ordinals", "template", "updateStrategy", "revisionHistoryLimit",
    "persistentVolumeClaimRetentionPolicy", "minReadySeconds",
)  # fmt: skip


def new_stateful_set(document: Mapping[str, Any], out: Causes) -> None:
    """A StatefulSet's name is the start of its pods' hostnames."""
    name = document["metadata"].get("name") or ""
    if not names.subdomain(name):
        out += [invalid("metadata.name", name, text) for text in names.label(name)]


def stateful_set_update(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Reject changes to the fields that identify a StatefulSet's pods and their data."""
    now, then = ({k: v for k, v in (d.get("spec") or {}).items() if k not in _MUTABLE_FIELDS} for d in (new, old))
    if now != then:
        mutable = ", ".join(f"'{f}'" for f in _MUTABLE_FIELDS[:-1]) + f" and '{_MUTABLE_FIELDS[-1]}'"
        out.append(forbidden("spec", f"updates to statefulset spec for fields other than {mutable} are forbidden"))


def daemon_set(document: Mapping[str, Any], out: Causes) -> None:
    """Validate a DaemonSet."""
    spec = document.get("spec") or {}
    for field in ("minReadySeconds", "revisionHistoryLimit"):
        non_negative(f"spec.{field}", spec.get(field), out)
    strategy = spec.get("updateStrategy") or {}
    one_of("spec.updateStrategy.type", strategy.get("type"), _UPDATES, out)
    if strategy.get("type") == "RollingUpdate":
        rolling, at = strategy.get("rollingUpdate") or {}, "spec.updateStrategy.rollingUpdate"
        unavailable, surge = rolling.get("maxUnavailable", 0), rolling.get("maxSurge", 0)
        for field, value in (("maxUnavailable", unavailable), ("maxSurge", surge)):
            number_or_percent(value, f"{at}.{field}", out)
            at_most_all(value, f"{at}.{field}", out)
        if _amount(unavailable) == 0 and _amount(surge) == 0:
            out.append(invalid(f"{at}.maxUnavailable", unavailable, "cannot be 0 when maxSurge is 0"))
        if _amount(unavailable) > 0 and _amount(surge) > 0:
            out.append(invalid(f"{at}.maxSurge", surge, "may not be set when maxUnavailable is non-zero"))
    _selector_and_template(spec, "daemonset", out)


def replication_controller(document: Mapping[str, Any], out: Causes) -> None:
    """Validate a ReplicationController, whose selector is a plain map."""
    spec = document.get("spec") or {}
    for field in ("replicas", "minReadySeconds"):
        non_negative(f"spec.{field}", spec.get(field), out)
    if not spec.get("selector"):
        out.append(required("spec.selector"))
    _selector_and_template(
        {**spec, "selector": {"matchLabels": spec.get("selector") or {"": ""}}}, "replicationcontroller", out
    )


def immutable_selector(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Reject a changed selector, which would orphan the selected objects."""
    now, then = (new.get("spec") or {}).get("selector"), (old.get("spec") or {}).get("selector")
    if now != then:
        out.append(invalid("spec.selector", now, IMMUTABLE))


def _selector_and_template(
    spec: Mapping[str, Any], kind: str, out: Causes, *, claims: frozenset[str] = frozenset()
) -> None:
    """`claims` are volumes that the pods get beside those of the template."""
    selector = spec.get("selector")
    if selector is None:
        out.append(required("spec.selector"))
    else:
        selectors.validate(selector, "spec.selector", out)
        if selectors.is_empty(selector):
            out.append(invalid("spec.selector", selector, f"empty selector is invalid for {kind}"))
    template = spec.get("template")
    if not template:
        out.append(required("spec.template"))
        return
    labels = (template.get("metadata") or {}).get("labels") or {}
    if not matches(selector, labels):
        detail = "`selector` does not match template `labels`"
        out.append(invalid("spec.template.metadata.labels", labels, detail))
    pods.validate_template(_with_volumes(template, claims), "spec.template", out)
    _long_running(template.get("spec") or {}, kind, out)


def _with_volumes(template: Mapping[str, Any], claims: frozenset[str]) -> Mapping[str, Any]:
    if not claims:
        return template
    spec = template.get("spec") or {}
    template_volumes = [v for v in spec.get("volumes") or () if v.get("name") not in claims]
    more = [{"name": c, "persistentVolumeClaim": {"claimName": c}} for c in sorted(claims)]
    return {**template, "spec": {**spec, "volumes": [*template_volumes, *more]}}


def matches(selector: Mapping[str, Any] | None, labels: Mapping[str, str]) -> bool:
    """Whether a selector matches the labels of a template."""
    try:
        compiled = matching.from_label_selector(selector)
    except (ValueError, KeyError):
        # A malformed selector is reported separately.
        return True
    return compiled is not None and (compiled.empty or compiled.matches(labels))


def _long_running(spec: Mapping[str, Any], kind: str, out: Causes) -> None:
    """Replicated pods must run indefinitely."""
    policy = spec.get("restartPolicy")
    if policy and policy != "Always":
        out.append(not_supported("spec.template.spec.restartPolicy", policy, ["Always"]))
    if spec.get("activeDeadlineSeconds") is not None:
        where = _NAMES[kind]
        out.append(
            forbidden("spec.template.spec.activeDeadlineSeconds", f"activeDeadlineSeconds in {where} is not Supported")
        )


def _strategy(strategy: Mapping[str, Any], out: Causes) -> None:
    kind, rolling = strategy.get("type"), strategy.get("rollingUpdate")
    if kind == "Recreate":
        if rolling is not None:
            detail = "may not be specified when strategy `type` is 'Recreate'"
            out.append(forbidden("spec.strategy.rollingUpdate", detail))
    elif kind == "RollingUpdate":
        if rolling is None:
            out.append(required("spec.strategy.rollingUpdate", "this should be defaulted and never be nil"))
        else:
            _rolling_update(rolling, "spec.strategy.rollingUpdate", out)
    elif kind:
        out.append(not_supported("spec.strategy.type", kind, _STRATEGIES))
    else:
        out.append(required("spec.strategy"))


def _rolling_update(rolling: Mapping[str, Any], path: str, out: Causes) -> None:
    unavailable, surge = rolling.get("maxUnavailable", 0), rolling.get("maxSurge", 0)
    for field, value in (("maxUnavailable", unavailable), ("maxSurge", surge)):
        number_or_percent(value, f"{path}.{field}", out)
    if _amount(unavailable) == 0 and _amount(surge) == 0:
        out.append(invalid(f"{path}.maxUnavailable", unavailable, "may not be 0 when `maxSurge` is 0"))
    at_most_all(unavailable, f"{path}.maxUnavailable", out)


def at_most_all(value: int | str, path: str, out: Causes) -> None:
    """Reject a percentage above 100."""
    if isinstance(value, str) and _amount(value) > 100:
        out.append(invalid(path, value, "must not be greater than 100%"))


def number_or_percent(value: int | str, path: str, out: Causes) -> None:
    """Require a count or a percentage."""
    if isinstance(value, str):
        out += [invalid(path, value, w) for w in names.percent(value)]
    else:
        non_negative(path, value, out)


def _amount(value: int | str) -> int:
    """The number in a count or a percentage; -1 when there is none."""
    if isinstance(value, int):
        return value
    digits = value.removesuffix("%")
    return int(digits) if digits.isascii() and digits.isdigit() else -1
