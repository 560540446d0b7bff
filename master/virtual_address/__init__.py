"""The API's virtual address: the master that holds a Lease answers for it, as with kube-vip in ARP mode."""
