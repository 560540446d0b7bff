"""What the services of a project mount in the cluster, so that an apply does not take their data away. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True)
class Mounted:
    """A project's storage before an apply. It is empty when the cluster is not asked."""

    # The claims of the namespace that belong to no other project.
    claims: frozenset[str] = frozenset()
    # The result of `claims_by_target` for each service.
    services: Mapping[str, Mapping[str, str]] = field(default_factory=dict)


def claims_by_target(workload: Mapping[str, Any]) -> dict[str, str]:
    """The claim at each mount path of a workload. The name is empty where another kind of volume is mounted."""
    pod = workload["spec"]["template"]["spec"]
    claims = {v["name"]: v.get("persistentVolumeClaim", {}).get("claimName", "") for v in pod.get("volumes") or ()}
    mounts = (mount for container in pod["containers"] for mount in container.get("volumeMounts") or ())
    return {mount["mountPath"]: claims.get(mount["name"], "") for mount in mounts}
