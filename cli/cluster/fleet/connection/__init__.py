"""Connects to machines over SSH, runs scripts and calls there as root, and holds the cluster's lock."""
