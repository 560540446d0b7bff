"""Reads a namespace's Pod Security level from its labels. Pure."""

from __future__ import annotations

from collections.abc import Mapping

LABEL_PREFIX = "pod-security.kubernetes.io/"
ENFORCE = f"{LABEL_PREFIX}enforce"
# The level that a namespace without one gets once somebody is given the right to start pods in it.
FOR_TENANTS = "baseline"


def is_confined(labels: Mapping[str, str]) -> bool:
    """Return whether a namespace with these labels enforces a Pod Security level other than `privileged`.

    Without such a level, whoever may create a pod in the namespace can become root on a node.
    """
    return labels.get(ENFORCE, "privileged") != "privileged"
