"""Runs one probe over real sockets."""

from __future__ import annotations

from typing import Any

import msgspec

from kybern.api.types import Container as ContainerSpec
from kybern.api.types import Pod
from kybern.api.types.pods import Probe
from node.agent.prober.prober import NetworkProber
from node.agent.prober.worker import ProbeResult


async def ask(prober: NetworkProber, port: int, **action: Any) -> ProbeResult:
    # The default of one second is too short for a busy machine.
    probe = msgspec.convert({"timeoutSeconds": 30, **action}, Probe)
    spec = msgspec.convert({"name": "main", "ports": [{"name": "web", "containerPort": port}]}, ContainerSpec)
    return await prober.probe(probe, Pod(), spec, "none", "127.0.0.1")
