"""Node health, taints, taint-based eviction and fencing.

The counterparts are `pkg/controller/{nodelifecycle,tainteviction}`.
"""
