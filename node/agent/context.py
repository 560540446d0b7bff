"""What everything that works on pods shares."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from kybern.api.types import Pod, Service
from kybern.client.events import EventRecorder
from kybern.client.informer import Informer
from kybern.clock import Clock
from kybern.config.models import NodeConfig
from node.agent.admission import Admission
from node.agent.environment import Environment
from node.agent.gate import NetworkGate
from node.agent.images import ImageService
from node.agent.model import Room
from node.agent.observer import Observer
from node.agent.prober import NetworkProber
from node.agent.probes import Prober
from node.agent.runtime_classes import Read
from node.agent.statuses import StatusWriter
from node.network.interface import PodNetwork
from node.runtime.interface import Runtime, RuntimeVersion
from node.volumes.interface import Blocking, HostFacts
from node.volumes.manager import VolumeManager


@dataclass
class NodeContext:
    """One node's parts."""

    config: NodeConfig
    clock: Clock
    runtime: Runtime
    network: PodNetwork
    gate: NetworkGate
    observer: Observer
    admission: Admission
    volumes: VolumeManager
    images: ImageService
    environment: Environment
    services: Informer[Service]
    statuses: StatusWriter
    events: EventRecorder
    prober: Prober
    hooks: NetworkProber
    host: HostFacts
    blocking: Blocking
    # Limits how many sandboxes and containers start concurrently.
    starts: asyncio.Semaphore
    # Sandboxes queue here before they queue for `starts`, so that containers do not wait behind all of them.
    sandbox_turns: asyncio.Semaphore
    # Gets an object that pods refer to: plural, name, namespace.
    read: Read
    # What there is for a pod that wants to grow.
    room: Callable[[Pod], Room]
    # Kept by the node's heartbeat.
    runtime_version: RuntimeVersion = field(default=RuntimeVersion("docker", ""))
    host_resolv: Path = field(default=Path("/etc/resolv.conf"))
    host_hosts: Path = field(default=Path("/etc/hosts"))
