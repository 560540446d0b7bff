"""The node's disks: how full they are, and what gives way when one is low on space."""
