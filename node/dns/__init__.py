"""The cluster DNS server that runs on every node. Kubernetes' counterparts: CoreDNS and NodeLocal DNSCache."""
