"""Deployments, ReplicaSets, and the scale of either."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

import msgspec

from kybern.api.printers import workloads
from kybern.api.printers.base import AGE, NAME, Cell, Column, age, number, printer
from kybern.api.types.apps import Deployment, ReplicaSet
from kybern.api.types.base import Object, View


def _deployment(deployment: Deployment, now: datetime) -> Sequence[Cell]:
    return (
        deployment.name,
        f"{deployment.status.ready_replicas}/{deployment.spec.replicas}",
        deployment.status.updated_replicas,
        deployment.status.available_replicas,
        age(deployment.metadata.creation_timestamp, now),
        *workloads.cells(deployment.spec.template, deployment.spec.selector),
    )


DEPLOYMENTS = printer(
    Deployment,
    (NAME, Column("Ready"), Column("Up-to-date"), Column("Available"), AGE, *workloads.COLUMNS),
    _deployment,
)


def _replica_set(replica_set: ReplicaSet, now: datetime) -> Sequence[Cell]:
    return (
        replica_set.name,
        replica_set.spec.replicas,
        replica_set.status.replicas,
        replica_set.status.ready_replicas,
        age(replica_set.metadata.creation_timestamp, now),
        *workloads.cells(replica_set.spec.template, replica_set.spec.selector),
    )


REPLICA_SETS = printer(
    ReplicaSet,
    (NAME, number("Desired"), number("Current"), number("Ready"), AGE, *workloads.COLUMNS),
    _replica_set,
)


class _Replicas(View):
    replicas: int = 0


class _Scale(Object):
    spec: _Replicas = msgspec.field(default_factory=_Replicas)
    status: _Replicas = msgspec.field(default_factory=_Replicas)


def _scale(scale: _Scale, now: datetime) -> Sequence[Cell]:
    return scale.name, scale.spec.replicas, scale.status.replicas, age(scale.metadata.creation_timestamp, now)


SCALES = printer(_Scale, (NAME, number("Desired"), number("Available"), AGE), _scale)
