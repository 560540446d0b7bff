"""Asks a scheduling profile where a pod can go."""

from __future__ import annotations

import random
from typing import Any

from master.scheduler.plugins.base import Handle
from master.scheduler.pods import PodInfo
from master.scheduler.profile import Refusal, standard
from master.scheduler.snapshot import Snapshot

EXPRESSIONS = "requiredDuringSchedulingIgnoredDuringExecution"


def decide(pod: PodInfo, on: Snapshot) -> str | Refusal:
    return standard(Handle(rng=random.Random(0))).decide(pod, on)


def possible(pod: PodInfo, on: Snapshot) -> set[str]:
    """Every node that the filters let the pod go to."""
    mask = standard(Handle(rng=random.Random(0))).feasible(pod, on)
    return {name for name, row in on.rows.items() if mask[row]}


def pod_term(key: str = "kubernetes.io/hostname", **labels: str) -> dict[str, Any]:
    return {"labelSelector": {"matchLabels": labels}, "topologyKey": key}
