"""Kybern's agent against the real kubelet: the same pods on two nodes of one lab."""
