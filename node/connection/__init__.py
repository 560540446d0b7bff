"""The one connection between this node and the control plane (kybern.v1.Nodes)."""
