"""The kernel's networking interfaces: netlink, nftables, sysctls and ARP. Kubernetes uses libraries for these."""
