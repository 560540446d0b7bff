"""Converts `gpus` and reserved devices to the extended resources of the vendors' device plugins."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.load.fields import Fields

_RESOURCES = {"": "nvidia.com/gpu", "nvidia": "nvidia.com/gpu", "amd": "amd.com/gpu"}
# The capabilities of Docker's NVIDIA driver. `gpu` applies to any vendor.
_CAPABILITIES = {"gpu", "nvidia", "compute", "compat32", "graphics", "utility", "video", "display"}


def read(pod: PodBuilder, reserved: Sequence[Fields]) -> dict[str, str]:
    """Return the number of GPUs that `gpus` and the `reserved` devices ask for, by extended resource."""
    gpus = pod.fields.take("gpus")
    pod.fields.put("gpus", [{}] if gpus == "all" else gpus)
    requests = [("gpus", request) for request in pod.fields.sections("gpus")]
    requests += [("deploy.resources.reservations.devices", request) for request in reserved]
    amounts: Counter[str] = Counter()
    for name, request in requests:
        driver, capabilities = request.text("driver") or "", set(request.texts("capabilities"))
        if driver not in _RESOURCES or not capabilities <= _CAPABILITIES:
            kind = driver or ", ".join(sorted(capabilities))
            pod.note(name, f"{kind}: name the device plugin's resource in the manifest, such as example.com/device: 1")
            continue
        resource = _RESOURCES[driver]
        amounts[resource] += _count(pod, name, request)
        pod.remark(name, f"it runs on a node where a device plugin offers {resource}, and shares no GPU")
        if capabilities - {"gpu"}:
            text = f"{', '.join(sorted(capabilities))}: NVIDIA_DRIVER_CAPABILITIES in `environment:` chooses them"
            pod.remark(f"{name}.capabilities", text)
        pod.building.notes.leftovers(pod.service, request, {"options": "the device plugin decides"}, f"{name}.")
    return {resource: str(amount) for resource, amount in amounts.items() if amount}


def _count(pod: PodBuilder, name: str, request: Fields) -> int:
    count, ids = request.text("count"), request.texts("device_ids")
    if ids:
        pod.note(f"{name}.device_ids", f"it gets {len(ids)}, and the node chooses which")
        return len(ids)
    if count in (None, "all", "-1"):
        pod.note(name, "all: it gets one GPU; `count:` asks for more")
        return 1
    if not str(count).isdecimal():
        raise request.wrong("count", count, "a whole number or all")
    return int(str(count))
