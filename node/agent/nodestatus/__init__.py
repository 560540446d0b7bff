"""Registers the Node and keeps its status and Lease: the kubelet's `nodestatus` and node lease controller."""
