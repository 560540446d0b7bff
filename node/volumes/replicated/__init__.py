"""This node's copies of replicated volumes, which the kernel's DRBD 8.4 keeps equal. See docs/design/replication.md."""
