"""What has become different between two statuses of a pod, as events tell it. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from kybern.api.types import Pod
from node.agent.state.resize import IN_PROGRESS, PENDING

_EVENTS = {
    "CrashLoopBackOff": "Back-off restarting failed container {name} in pod {pod}",
    "ImagePullBackOff": 'Back-off pulling image "{image}"',
}


def newly_waiting(before: Mapping[str, Any] | None, after: Mapping[str, Any], pod: str) -> Iterator[tuple[str, str]]:
    """The containers that wait now and did not before, or wait after a further attempt; with a sentence each."""
    previous = {s["name"]: s for s in _entries(before or {})}
    for entry in _entries(after):
        reason = entry["state"].get("waiting", {}).get("reason", "")
        text = _EVENTS.get(reason)
        if text is None:
            continue
        old = previous.get(entry["name"])
        if old is not None:
            same_reason = old["state"].get("waiting", {}).get("reason") == reason
            if same_reason and old["restartCount"] == entry["restartCount"]:
                continue
        yield entry["name"], text.format(name=entry["name"], pod=pod, image=entry["image"])


def reported_resize(pod: Pod) -> dict[str, Any]:
    """What `newly_resized` needs of the status that an earlier agent wrote."""
    entries = [
        {"name": s.name, "resources": {k: v for k, v in (("limits", r.limits), ("requests", r.requests)) if v}}
        for s in (*pod.status.init_container_statuses, *pod.status.container_statuses)
        if (r := s.resources) and (r.limits or r.requests)
    ]
    conditions = [{"type": c.type, "reason": c.reason, "message": c.message} for c in pod.status.conditions]
    return {"containerStatuses": entries, "conditions": conditions}


def newly_resized(before: Mapping[str, Any], after: Mapping[str, Any]) -> Iterator[tuple[str, str, bool]]:
    """How far a resize has come: reason, a sentence, and whether it is a warning."""
    old, new = ({c["type"]: c for c in status.get("conditions", ())} for status in (before, after))
    pending, in_progress = new.get(PENDING), new.get(IN_PROGRESS)
    if pending is not None and (old.get(PENDING) or {}).get("reason") != pending["reason"]:
        yield f"Resize{pending['reason']}", f"Pod resize {pending['reason']}: {pending['message']}", True
    if in_progress is not None and IN_PROGRESS not in old:
        yield "ResizeStarted", "Pod resize started", False
    error_message = (in_progress or {}).get("message", "")
    if error_message and error_message != (old.get(IN_PROGRESS) or {}).get("message", ""):
        yield "ResizeError", f"Pod resize error: {error_message}", True
    # A container that has not started yet is resized at once.
    sizes = {entry["name"]: entry["resources"] for entry in _entries(before) if "resources" in entry}
    resized = any(
        sizes.get(entry["name"], entry.get("resources")) != entry.get("resources") for entry in _entries(after)
    )
    if in_progress is None and pending is None and (IN_PROGRESS in old or resized):
        yield "ResizeCompleted", "Pod resize completed", False


def _entries(status: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    return [*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ())]
