"""Default tolerations, which keep pods on a failed node for a while."""

from __future__ import annotations

from typing import Any

from kybern.api import resources
from master.admission.request import Admission

NOT_READY = "node.kubernetes.io/not-ready"
UNREACHABLE = "node.kubernetes.io/unreachable"


# A node that says that it is not ready may be so again soon, and its pods run on. One that is unreachable was silent
# for the whole grace period.
_USUAL = {NOT_READY: 60, UNREACHABLE: 0}


class DefaultTolerations:
    """Tolerates not-ready and unreachable nodes for `seconds`; None uses a separate default for each."""

    def __init__(self, seconds: int | None) -> None:
        self._seconds = {key: usual if seconds is None else seconds for key, usual in _USUAL.items()}

    async def admit(self, request: Admission) -> None:
        """Add the tolerations that a new pod lacks, or that an update from its manifest would remove."""
        if request.document is None or request.resource != resources.PODS or request.subresource:
            return
        spec = request.document.setdefault("spec", {})
        present = spec.get("tolerations") or []
        if request.old is not None and present == request.old["spec"].get("tolerations", []):
            return
        missing = [self._toleration(k) for k in (NOT_READY, UNREACHABLE) if not any(_tolerates(t, k) for t in present)]
        if missing:
            spec["tolerations"] = [*present, *missing]

    def _toleration(self, key: str) -> dict[str, Any]:
        return {"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": self._seconds[key]}


def _tolerates(toleration: dict[str, Any], key: str) -> bool:
    return toleration.get("key") in (key, "", None) and toleration.get("effect") in ("NoExecute", "", None)
