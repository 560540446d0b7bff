"""Where clouds have their metadata services, which hand out the machine's credentials to whoever asks. Pure."""

from __future__ import annotations

from ipaddress import ip_network

from node.network.ipam import Address, Network

NETWORKS: tuple[Network, ...] = tuple(
    map(
        ip_network,
        (
            # Most use 169.254.169.254. Scaleway and Tencent have other addresses there, and Oracle has its disks.
            "169.254.0.0/16",
            # Alibaba, and the service of Azure's guest agent.
            *("100.100.100.200", "168.63.129.16"),
            # AWS, Google, Scaleway, Linode and Oracle.
            *("fd00:ec2::254", "fd20:ce::254", "fd00:42::42", "fd00:a9fe:a9fe::1", "fd00:c1::a9fe:a9fe"),
        ),
    )
)


def is_metadata(address: Address) -> bool:
    """Whether a cloud may have its metadata service there."""
    return any(address in network for network in NETWORKS)
