"""Which labels a node may give itself. The API refuses the others, and so do the agent and `kybern join`."""

from __future__ import annotations

from kybern.api import wellknown

# Labels in Kubernetes' domains affect scheduling, and a compromised node must not attract other pods. These are the
# ones that an agent reports about its host.
_KUBERNETES_DOMAINS = ("kubernetes.io", "k8s.io")
_KUBELET_LABELS = frozenset(
    {
        wellknown.LABEL_HOSTNAME, wellknown.LABEL_ARCH, wellknown.LABEL_OS,
        wellknown.LABEL_ARCH_BETA, wellknown.LABEL_OS_BETA, "beta.kubernetes.io/instance-type",
        wellknown.LABEL_INSTANCE_TYPE, "node.kubernetes.io/windows-build",
        wellknown.LABEL_REGION_BETA, wellknown.LABEL_ZONE_BETA,
        "failure-domain.kubernetes.io/region", "failure-domain.kubernetes.io/zone",
        wellknown.LABEL_REGION, wellknown.LABEL_ZONE,
    }
)  # fmt: skip
_KUBELET_LABEL_DOMAINS = ("kubelet.kubernetes.io", "node.kubernetes.io")


def is_restricted_label(label: str) -> bool:
    """Whether a node may not set a label on itself."""
    domain, slash, _ = label.partition("/")
    if not slash or label in _KUBELET_LABELS or not _within(domain, _KUBERNETES_DOMAINS):
        return False
    return not _within(domain, _KUBELET_LABEL_DOMAINS)


def _within(domain: str, parents: tuple[str, ...]) -> bool:
    return any(domain == p or domain.endswith(f".{p}") for p in parents)
