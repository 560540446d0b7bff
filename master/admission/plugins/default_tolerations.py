"""Default tolerations, which keep pods on a failed node for a while."""

from __future__ import annotations

from typing import Any

from kybern.api import resources
from kybern.api.helpers.pods.tolerations import (
    DEFAULT_SECONDS,
    NOT_READY,
    UNREACHABLE,
)
from kybern.config.live import LiveSettings
from master.admission.attributes import AdmissionRequest


class DefaultTolerationSeconds:
    """Tolerates not-ready and unreachable nodes for `default_toleration_seconds`, or Kubernetes' default.

    Whether a pod is replaced sooner depends on the cluster at that time, so the controllers decide it.
    """

    only_for = (resources.PODS,)

    def __init__(self, settings: LiveSettings) -> None:
        self._settings = settings

    async def admit(self, request: AdmissionRequest) -> None:
        """Add the tolerations that a new pod lacks, or that an update from its manifest would remove."""
        if request.document is None or request.subresource:
            return
        spec = request.document.setdefault("spec", {})
        present = spec.get("tolerations") or []
        previous = request.old["spec"].get("tolerations", []) if request.old is not None else []
        if request.old is not None and present == previous:
            return
        missing = [self._toleration(k) for k in (NOT_READY, UNREACHABLE) if not any(_tolerates(t, k) for t in present)]
        if missing:
            spec["tolerations"] = [*present, *missing]

    def _toleration(self, key: str) -> dict[str, Any]:
        configured = self._settings.current.default_toleration_seconds
        seconds = DEFAULT_SECONDS if configured is None else configured
        return {"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds}


def _tolerates(toleration: dict[str, Any], key: str) -> bool:
    return toleration.get("key") in (key, "", None) and toleration.get("effect") in ("NoExecute", "", None)
