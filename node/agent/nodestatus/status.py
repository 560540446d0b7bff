"""Node.status as this agent sees it. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

from kybern import reasons
from kybern.api import quantity
from kybern.api.helpers.conditions import transition_time
from kybern.api.types import Condition, Node
from kybern.api.types.ingresses import PROXY_READY
from kybern.api.types.network import NETWORK_DEGRADED
from kybern.clock import rfc3339
from kybern.config.models import NodeConfig
from kybern.config.rules.thresholds import MEMORY, NODE_DISK, PIDS, Threshold, parse
from node.agent.nodestatus.machine_info import Capacity, Pressure

_PID_PRESSURE_RATIO = 0.9
_DEFAULT_THRESHOLDS = parse("eviction", {MEMORY: "100Mi", NODE_DISK: "10%"})


@dataclass(frozen=True, slots=True)
class NodeHealth:
    """What the node's parts say; a problem is empty when there is none."""

    runtime_problem: str = ""
    network_problem: str = ""
    disk_problem: str = ""
    pods_problem: str = ""


@dataclass(frozen=True, slots=True)
class NetworkHealth:
    """What the node's network observes; a problem is empty when there is none."""

    # The node cannot be reached, so it is not ready.
    address_problem: str = ""
    # Rules or routes are missing. Pods are not moved for that: those that run may not need them.
    degraded: str = ""
    # Why the Ingress proxy does not listen; None without a proxy.
    proxy_problem: str | None = None


def eviction_margin(config: NodeConfig, signal: str, total: int) -> int:
    """How much of a resource must stay free."""
    threshold = parse("eviction", config.eviction).get(signal)
    return threshold.least(total) if threshold is not None else 0


def resources_of(config: NodeConfig, host: Capacity) -> tuple[dict[str, str], dict[str, str]]:
    """Capacity, and what of it is for pods."""
    reserved_cpu = quantity.milli(config.reserved.get("cpu"))

    def left(resource: str, signal: str, total: int) -> str:
        """Pods that stay within their requests must not bring the node to an eviction threshold."""
        margin = eviction_margin(config, signal, total)
        return f"{max(0, total - quantity.whole(config.reserved.get(resource)) - margin) // 1024}Ki"

    capacity = {
        "cpu": _cpu(host.cpu_milli),
        "memory": f"{host.memory_bytes // 1024}Ki",
        "ephemeral-storage": f"{host.storage_bytes // 1024}Ki",
        "pods": str(config.max_pods),
    }
    allocatable = {
        **capacity,
        "cpu": _cpu(max(0, host.cpu_milli - reserved_cpu)),
        "memory": left("memory", MEMORY, host.memory_bytes),
        "ephemeral-storage": left("ephemeral-storage", NODE_DISK, host.storage_bytes),
        "pods": str(_pods_with_addresses(config)),
    }
    return capacity, allocatable


def _pods_with_addresses(config: NodeConfig) -> int:
    """The scheduler does not count addresses, so a pod beyond them would wait here although other nodes have room."""
    if config.cluster.pod_transport == "cni":
        return config.max_pods
    # The range's network, gateway and broadcast addresses go to no pod.
    return min(config.max_pods, (1 << (32 - config.cluster.node_cidr_bits)) - 3)


def extended_resources(node: Node) -> dict[str, Any]:
    """The patch that makes extended resources allocatable, which administrators advertise in `status.capacity`."""
    capacity = node.status.capacity
    return {name: capacity.get(name) for name in (*capacity, *node.status.allocatable) if "/" in name}


def _cpu(milli: int) -> str:
    return str(milli // 1000) if milli % 1000 == 0 else f"{milli}m"


def conditions_of(
    health: NodeHealth,
    pressure: Pressure,
    before: Sequence[Condition],
    now: datetime,
    thresholds: Mapping[str, Threshold] = _DEFAULT_THRESHOLDS,
    observed: NetworkHealth | None = None,
) -> list[dict[str, Any]]:
    """All conditions. A transition's time stays as long as the status does."""
    memory, disk = thresholds.get(MEMORY), thresholds.get(NODE_DISK)
    low_memory = memory is not None and pressure.memory_available < memory.least(pressure.memory_total)
    low_disk = disk is not None and pressure.disk_available < disk.least(pressure.disk_total)
    low_pids = bool(pressure.max_processes) and pressure.processes > pressure.max_processes * _PID_PRESSURE_RATIO
    if observed is not None and observed.address_problem:
        health = replace(health, network_problem=observed.address_problem)
    by_reason = {
        "ContainerRuntimeNotReady": health.runtime_problem,
        "NetworkNotReady": health.network_problem,
        reasons.DISK_NOT_WRITABLE: health.disk_problem,
        "PodsNotTakenUp": health.pods_problem,
    }
    problems = {reason: problem for reason, problem in by_reason.items() if problem}
    if not problems:
        ready = _condition("Ready", True, "KubeletReady", "the node agent is posting ready status")
    else:
        ready = _condition("Ready", False, next(iter(problems)), "; ".join(problems.values()))
    network = (
        _condition("NetworkUnavailable", True, "NetworkNotReady", health.network_problem)
        if health.network_problem
        else _condition("NetworkUnavailable", False, "NetworkReady", "the pod network is ready")
    )
    conditions = [
        _pressure("Memory", "memory", low_memory or MEMORY in pressure.low),
        _pressure("Disk", "disk space", low_disk or bool(pressure.low - {MEMORY, PIDS})),
        _pressure("PID", "process numbers", low_pids or PIDS in pressure.low),
        network,
        *(_network_conditions(observed) if observed is not None else ()),
        ready,
    ]
    for condition in conditions:
        # The clock may have been set back.
        since = min(now, transition_time(before, condition["type"], condition["status"], now))
        condition["lastTransitionTime"] = rfc3339(since)
        condition["lastHeartbeatTime"] = rfc3339(now)
    return conditions


def _network_conditions(observed: NetworkHealth) -> list[dict[str, Any]]:
    if observed.degraded:
        conditions = [_condition(NETWORK_DEGRADED, True, "RulesOrRoutesMissing", observed.degraded)]
    else:
        conditions = [_condition(NETWORK_DEGRADED, False, "RulesAndRoutesInForce", "rules and routes are in force")]
    if observed.proxy_problem:
        conditions.append(_condition(PROXY_READY, False, "NotListening", observed.proxy_problem))
    elif observed.proxy_problem is not None:
        conditions.append(_condition(PROXY_READY, True, "Listening", "the Ingress proxy listens"))
    return conditions


def without_heartbeats(status: Mapping[str, Any]) -> dict[str, Any]:
    """The status less what changes by itself, to see whether anything else has."""
    conditions = [
        {k: v for k, v in c.items() if k not in ("lastHeartbeatTime", "lastTransitionTime")}
        for c in status["conditions"]
    ]
    return {**status, "conditions": conditions}


def _condition(kind: str, holds: bool, reason: str, message: str) -> dict[str, Any]:
    return {"type": kind, "status": "True" if holds else "False", "reason": reason, "message": message}


def _pressure(kind: str, what: str, low: bool) -> dict[str, Any]:
    if low:
        return _condition(f"{kind}Pressure", True, f"NodeHasInsufficient{kind}", f"the node is running out of {what}")
    return _condition(f"{kind}Pressure", False, f"NodeHasSufficient{kind}", f"the node has enough {what}")
