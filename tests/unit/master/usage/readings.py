"""Readings of a node as its agent makes them."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from kybern.pb.v1 import node_agent_pb2 as pb

EPOCH = datetime(2026, 1, 1, tzinfo=UTC)
MIB = 2**20


def reading(seconds: float, *pods: pb.PodStats, cores: float = 0.0, now: datetime = EPOCH) -> pb.StatsResponse:
    """A node that was started at `now`, `seconds` later; its processors have been busy with `cores` all the time."""
    response = pb.StatsResponse(
        node=pb.Usage(cpu_nanoseconds=int(cores * seconds * 1e9), memory_working_set_bytes=512 * MIB),
        network=pb.Traffic(received_bytes=int(1000 * seconds), sent_bytes=int(10 * seconds)),
        pods=pods,
    )
    response.time.FromDatetime(now + timedelta(seconds=seconds))
    return response


def running(
    name: str, spent: float, *, started: float = 0.0, received: int | None = 0, now: datetime = EPOCH
) -> pb.PodStats:
    """A pod of one container that has spent some seconds of CPU time since it was started."""
    container = pb.ContainerStats(
        name="main", usage=pb.Usage(cpu_nanoseconds=int(spent * 1e9), memory_working_set_bytes=10 * MIB)
    )
    container.started.FromDatetime(now + timedelta(seconds=started))
    network = pb.Traffic(received_bytes=received, sent_bytes=received) if received is not None else None
    return pb.PodStats(namespace="default", pod=name, pod_uid=f"u-{name}", containers=[container], network=network)
