"""The planners. Each is a pure function from what was observed to a sequence of operations."""
