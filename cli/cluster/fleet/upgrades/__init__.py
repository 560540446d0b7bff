"""Builds the wheel for an upgrade, selects its upgrade notes, and upgrades one machine after the other."""
