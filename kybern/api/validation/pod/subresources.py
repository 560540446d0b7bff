"""The parts of a pod that have their own subresources: ephemeral containers and resource amounts."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kybern.api.field_errors import Causes, forbidden, invalid
from kybern.api.helpers.pods.pod_totals import stated
from kybern.api.pod_resources import qos_class
from kybern.api.types.pods import MIRROR
from kybern.api.validation.pod.pods import containers_within_pod


def take_ephemeral(result: dict[str, Any], new: Mapping[str, Any]) -> None:
    """Give a pod the ephemeral containers of another document, in place."""
    containers = (new.get("spec") or {}).get("ephemeralContainers")
    spec = result.setdefault("spec", {})
    if containers:
        spec["ephemeralContainers"] = containers
    else:
        spec.pop("ephemeralContainers", None)


def validate_ephemeral(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Ephemeral containers can be added, but not changed or removed."""
    if _is_mirror(old):
        out[:] = [forbidden("", "static pods do not support ephemeral containers")]
        return
    now = {c.get("name"): c for c in (new.get("spec") or {}).get("ephemeralContainers") or ()}
    for container in (old.get("spec") or {}).get("ephemeralContainers") or ():
        name = container["name"]
        if name not in now:
            out.append(
                forbidden("spec.ephemeralContainers", f'existing ephemeral containers "{name}" may not be removed')
            )
        elif _without_zero_values(now[name]) != _without_zero_values(container):
            out.append(
                forbidden("spec.ephemeralContainers", f'existing ephemeral containers "{name}" may not be changed')
            )


def take_resources(result: dict[str, Any], new: Mapping[str, Any]) -> None:
    """Give a pod's containers the amounts of another document, in place."""
    if whole := (new.get("spec") or {}).get("resources"):
        # For validation to refuse: a change must not pass for a resize.
        result.setdefault("spec", {})["resources"] = whole
    for field in ("containers", "initContainers"):
        by_name = {c.get("name"): c for c in (new.get("spec") or {}).get(field) or ()}
        for container in (result.get("spec") or {}).get(field) or ():
            for key in ("resources", "resizePolicy"):
                value = by_name.get(container["name"], container).get(key)
                if value is None:
                    container.pop(key, None)
                else:
                    container[key] = value
            by_name.pop(container["name"], None)
        if by_name:
            # For validation to refuse: a misspelt name must not pass for a resize.
            result["spec"].setdefault(field, []).extend(by_name.values())


def validate_resources(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """CPU and memory may change, as long as the pod's QoS class does not."""
    spec, before = new.get("spec") or {}, old.get("spec") or {}
    if _is_mirror(old):
        out[:] = [forbidden("", "static pods cannot be resized")]
        return
    if added := [f for f in ("containers", "initContainers") if len(spec.get(f) or ()) != len(before.get(f) or ())]:
        out[:] = [forbidden(f"spec.{field}", "a resize may not add containers") for field in added]
        return
    if _stated(spec) != _stated(before):
        out.append(forbidden("spec.resources", "Kybern resizes only containers, within what their pod states"))
    else:
        containers_within_pod(spec, out)
    if qos_class(spec) != qos_class(before):
        out.append(invalid("spec", qos_class(spec), "Pod QOS Class may not change as a result of resizing"))
    for field in ("containers", "initContainers"):
        for index, (container, then) in enumerate(zip(spec.get(field) or (), before.get(field) or (), strict=True)):
            _resources(container, then, f"spec.{field}[{index}].resources", out)
            if container.get("resizePolicy") != then.get("resizePolicy"):
                out.append(forbidden("spec", "only cpu and memory resources are mutable"))


def _stated(spec: Mapping[str, Any]) -> list[Mapping[str, object]]:
    return [stated(spec, kind) for kind in ("requests", "limits")]


def _resources(container: Mapping[str, Any], old_container: Mapping[str, Any], path: str, out: Causes) -> None:
    now, before = container.get("resources") or {}, old_container.get("resources") or {}
    for kind in ("requests", "limits"):
        amounts, old = now.get(kind) or {}, before.get(kind) or {}
        if old.keys() - amounts.keys():
            out.append(forbidden(f"{path}.{kind}", f"resource {kind} cannot be removed"))
        elif _others(amounts) != _others(old):
            out.append(forbidden("spec", "only cpu and memory resources are mutable"))
    if now.get("claims") != before.get("claims"):
        out.append(forbidden("spec", "only cpu and memory resources are mutable"))


def _others(amounts: Mapping[str, Any]) -> dict[str, Any]:
    return {name: amount for name, amount in amounts.items() if name not in ("cpu", "memory")}


def _is_mirror(pod: Mapping[str, Any]) -> bool:
    return MIRROR in ((pod.get("metadata") or {}).get("annotations") or {})


def _without_zero_values(container: Mapping[str, Any]) -> dict[str, Any]:
    """Drop zero values such as `tty: false`, which only some clients send."""
    return {key: value for key, value in container.items() if value is not False}
