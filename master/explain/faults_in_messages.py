"""Reads a fault from the message in a pod's status, for when the event that describes it is lost or a kubelet's."""

from __future__ import annotations

from kybern.api.records.nodes.pull_faults import PullFault, Reason, of_runtime
from kybern.api.records.nodes.volume_faults import VolumeFault
from master.explain import messages

_DATA_MISSING = (
    r"its data is missing: (?P<found>.*)\. Mount its disk .* To accept the loss and start with (?P<instead>[a-z ]+): "
    r"kubectl annotate pv (?P<volume>\S+) --overwrite \S+=(?P<identity>\w+)$"
)
_HANGS = r"the file system of (?P<path>.+) has not answered for "
_ELSEWHERE = r"node (?P<node>\S+) does not match the node affinity of volume (?P<volume>\S+)$"

_AGENT_SAYS: dict[str, Reason] = {
    "the masters cannot tell": "NotResolved",
    "the pushed image is for": "PushedPlatformMissing",
    "of the pushed image": "PushedUnavailable",
    "the setting registries is wrong": "SettingWrong",
}
_MIRROR_CERTIFICATE = r"mirror https://\S+: certificate verify failed"
# A mirror need not have every image; the registry's own answer follows.
_NOT_MIRRORED = r"mirror \S+: not found[^;]*; "


def volume_fault(message: str) -> VolumeFault | None:
    """The fault that a message describes, if any."""
    if match := messages.search(_DATA_MISSING, message):
        return VolumeFault("VolumeDataMissing", **match.groupdict())
    if match := messages.search(_ELSEWHERE, message):
        return VolumeFault("VolumeElsewhere", **match.groupdict())
    match = messages.search(_HANGS, message)
    return VolumeFault("VolumeHangs", **match.groupdict()) if match else None


def pull_fault(reason: str, message: str) -> PullFault:
    """The fault that a container's waiting reason and message describe."""
    said = messages.substitute(_NOT_MIRRORED, "", message)
    found = next((found for words, found in _AGENT_SAYS.items() if words in said), of_runtime(said).reason)
    if found == "Other" and reason == "RegistryUnavailable":
        return PullFault("Unreachable")
    if found == "Denied" and "with a pull secret of the pod" in said:
        return PullFault(found, secret="NAME")  # noqa: S106 - a placeholder
    # The message quotes the registry, which the tenant has chosen. So no name of a Secret or a host is taken from it.
    if found == "Denied" and "with the cluster's login in Secret" in said:
        return PullFault(found, secret="NAME", of_cluster=True)  # noqa: S106 - a placeholder
    return PullFault(found, "MIRROR" if messages.search(_MIRROR_CERTIFICATE, said) else "")
