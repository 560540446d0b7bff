"""Which nodes keep which blobs. Pure.

Blobs go to the oldest nodes that have room: that choice does not change as a cluster grows, nodes that an autoscaler
adds and removes hold nothing, and everybody knows where to look first.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field

from kybern.api.syntax.counts import parse_count
from kybern.api.types import Node
from kybern.images.blob_client import StoredBlob
from kybern.images.manifests import UNUSED_TIMEOUT, Blob
from kybern.rpc.agents import AgentAddress, agent_of

COPIES = 2
# A copy that was made while a node was away stays, or it would be made again at each of that node's reboots.
MAX_COPIES = 3
_FIRST_DOCKER_WITH_ZSTD = 23


@dataclass(frozen=True, slots=True)
class Agent:
    """A node, and the `host:port` of its agent."""

    node: str
    address: str
    ready: bool = True
    architecture: str = ""
    # Such as `docker://20.10.24`.
    runtime: str = ""

    @property
    def unpacks_zstd(self) -> bool:
        """Whether its runtime can unpack layers that are compressed with zstd, as far as that is known."""
        name, _, version = self.runtime.partition("://")
        major = parse_count(version.partition(".")[0], default=_FIRST_DOCKER_WITH_ZSTD)
        return name != "docker" or major >= _FIRST_DOCKER_WITH_ZSTD

    @property
    def target(self) -> AgentAddress:
        """What to connect to."""
        return AgentAddress(self.node, self.address)


@dataclass(slots=True)
class Survey:
    """What ready nodes have."""

    # The oldest node first.
    stored: dict[Agent, dict[Blob, StoredBlob]] = field(default_factory=dict)
    # Why others have not answered.
    silent: dict[Agent, str] = field(default_factory=dict)

    def holders(self, blob: Blob) -> list[Agent]:
        """The nodes that have a blob. A file of another size is no copy."""
        return [agent for agent, blobs in self.stored.items() if blob in blobs]

    @property
    def required_copies(self) -> int:
        """A ready node that is silent counts: a push must not settle for one copy because of a hiccup."""
        return min(COPIES, len(self.stored) + len(self.silent))


def agents_of(nodes: Iterable[Node]) -> list[Agent]:
    """The agents of the nodes that have an address: ready ones first, and of those the oldest."""

    def order(node: Node) -> tuple[bool, float, str]:
        created = node.metadata.creation_timestamp
        return not node.ready, created.timestamp() if created else 0.0, node.name

    agents = []
    for node in sorted((node for node in nodes if node.internal_ip), key=order):
        architecture = node.metadata.labels.get("kubernetes.io/arch", "")
        runtime = node.status.node_info.container_runtime_version
        agents.append(Agent(node.name, agent_of(node).address, node.ready, architecture, runtime))
    return agents


def garbage(
    survey: Survey, used: Collection[Blob], idle_seconds: float = UNUSED_TIMEOUT
) -> Mapping[Agent, list[StoredBlob]]:
    """The copies to delete: those that no image uses, and surplus ones. None that a push has touched lately.

    The oldest holders always keep theirs, so two masters that see different nodes cannot delete the last copies.
    """
    found: dict[Agent, list[StoredBlob]] = {}
    copies: dict[Blob, int] = {}
    for agent, blobs in survey.stored.items():
        for blob, stored in blobs.items():
            copies[blob] = copies.get(blob, 0) + 1
            if stored.idle_seconds >= idle_seconds and (blob not in used or copies[blob] > MAX_COPIES):
                found.setdefault(agent, []).append(stored)
    return found
