"""Drains a machine that leaves its cluster, moves its volumes, and resets it."""
