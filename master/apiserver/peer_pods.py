"""What a node's agent may know of all pods: as much as network policies need to select a peer, and no more.

The node authorizer refuses a list of all pods. The gRPC service answers that one request itself, with reduced pods.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace

import msgspec

from kybern.api import resources
from kybern.client.interface import EventType, WatchEvent
from master.auth.users import APISERVER, node_name
from master.interface import Handlers, ListOptions, Target, User

# How many bytes of pods are reduced before other requests get a turn.
_BATCH_BYTES = 1 << 20


class _Part(msgspec.Struct, rename="camel", omit_defaults=True, gc=False):
    pass


class _Metadata(_Part):
    name: str = ""
    namespace: str = ""
    uid: str = ""
    resource_version: str = ""
    labels: dict[str, str] = {}


class _Port(_Part):
    container_port: int
    name: str = ""
    protocol: str = ""


class _Container(_Part):
    ports: tuple[_Port, ...] = ()


class _Spec(_Part):
    containers: tuple[_Container, ...] = ()
    init_containers: tuple[_Container, ...] = ()
    host_network: bool = False


class _Status(_Part):
    phase: str = ""
    pod_ip: str = msgspec.field(default="", name="podIP")
    pod_ips: tuple[dict[str, str], ...] = msgspec.field(default=(), name="podIPs")


class _PeerPod(_Part):
    api_version: str
    kind: str
    metadata: _Metadata
    spec: _Spec | None = None
    status: _Status | None = None


_decode = msgspec.json.Decoder(_PeerPod).decode


async def is_peer_request(handlers: Handlers, user: User, target: Target, fields: str) -> bool:
    """Whether a node asks for all pods while there is a network policy. A field selector could probe the spec."""
    if target.resource != resources.PODS or target.namespace or fields or not node_name(user):
        return False
    policies = await handlers.list(APISERVER, Target(resources.NETWORK_POLICIES), ListOptions(limit=1))
    return bool(policies.items)


async def reduce_pods(pods: Sequence[bytes]) -> list[bytes]:
    """Name, labels, ports, phase and addresses of each pod."""
    reduced, size = [], 0
    for pod in pods:
        reduced.append(msgspec.json.encode(_decode(pod)))
        size += len(pod)
        if size > _BATCH_BYTES:
            size = 0
            await asyncio.sleep(0)
    return reduced


async def reduce_events(events: Sequence[WatchEvent]) -> list[WatchEvent]:
    """The same for the events of a watch; bookmarks hold no pod."""
    pods = iter(await reduce_pods([event.object for event in events if event.type is not EventType.BOOKMARK]))
    return [event if event.type is EventType.BOOKMARK else replace(event, object=next(pods)) for event in events]
