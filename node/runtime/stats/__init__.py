"""Reads CPU, memory and network usage from the kernel: what cAdvisor does for the kubelet."""
