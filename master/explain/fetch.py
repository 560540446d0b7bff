"""Fetches the data an explanation needs, with the user's permissions."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from functools import partial
from typing import Protocol

from kybern.api import offload
from kybern.api.errors import StatusError
from kybern.api.resources import Registry, Resource
from kybern.client.interface import Client
from kybern.connections import Evidence, PortStates
from kybern.explain.model import Explanation
from kybern.sites import Sample, Site
from master.explain.cluster_state import (
    Answer,
    ClusterState,
    Connections,
    Facts,
    Find,
    Get,
    NotFetchedError,
    Ports,
    Published,
    Query,
    Tail,
    Unavailable,
)
from master.explain.dispatch import explain

# More than any chain needs; further objects count as unseen.
_MAX_QUERIES = 300


class Nodes(Protocol):
    """Queries the nodes that run pods."""

    async def tail(self, question: Tail) -> Sequence[str]:
        """The last log lines.

        Raises:
            StatusError: access is denied, or the node does not answer.
        """
        ...

    async def ports(self, question: Ports) -> Mapping[int, bool]:
        """The listening ports, and whether each is reachable from outside the pod.

        Raises:
            StatusError: likewise.
        """
        ...

    async def connections(self, question: Connections) -> Evidence:
        """What the nodes find when they connect to a Service's endpoints.

        Raises:
            StatusError: access is denied, or the nodes are not known.
        """
        ...

    async def published(self, question: Published) -> PortStates:
        """What the nodes say about published ports.

        Raises:
            StatusError: likewise.
        """
        ...


async def fetch_and_explain(
    client: Client,
    nodes: Nodes,
    registry: Registry,
    resource: Resource,
    namespace: str,
    name: str,
    now: datetime,
    *,
    requests: Callable[[Site], Sequence[Sample]] = lambda _: (),
) -> Explanation:
    """The explanation of an object, as far as the client's user may see.

    Raises:
        StatusError: there is no such object, or the user may not see it.
    """
    facts = Facts(requests=requests)
    fetched: list[bytes] = []
    for _ in range(_MAX_QUERIES):
        try:
            world = ClusterState(registry, now, facts)
            return await offload.run(partial(explain, world, resource, namespace, name), documents=fetched)
        except NotFetchedError as unread:
            question = unread.question
            first = not facts.answers
            answer = facts.answers[question] = await _fetch(client, nodes, question, must=first)
            documents = answer if isinstance(answer, list | tuple) else [answer]
            fetched += (document for document in documents if isinstance(document, bytes))
    facts.exhausted = True
    world = ClusterState(registry, now, facts)
    return await offload.run(partial(explain, world, resource, namespace, name), documents=fetched)


async def _fetch(client: Client, nodes: Nodes, question: Query, *, must: bool) -> Answer:
    """Run a query. A refusal is a result too, unless it concerns the object itself (`must`)."""
    try:
        match question:
            case Get():
                return await client.get(question.resource, question.name, question.namespace)
            case Find():
                listing = await client.list(
                    question.resource, question.namespace, labels=question.labels, fields=question.fields
                )
                return listing.items
            case Tail():
                return await nodes.tail(question)
            case Ports():
                return await nodes.ports(question)
            case Connections():
                return await nodes.connections(question)
            case Published():
                return await nodes.published(question)
    except StatusError as error:
        if error.code == 404 and isinstance(question, Get):
            return None
        if must:
            raise
        return Unavailable(_unseen(question, error))


def _unseen(question: Query, error: StatusError) -> str:
    if isinstance(question, Tail):
        what = f"the log of container {question.container} in pod {question.pod}"
        what = f"the logs of the deleted pods of Job {question.job}" if question.job else what
    elif isinstance(question, Ports):
        what = f"the ports that pod {question.pod} listens on"
    elif isinstance(question, Connections):
        what = f"whether the nodes reach Service {question.service}"
    elif isinstance(question, Published):
        what = f"whether the hosts leave the ports of {question.name} open"
    elif isinstance(question, Get):
        what = f"{question.resource.qualified} {question.name}"
    else:
        place = f" in {question.namespace}" if question.namespace else ""
        what = f"the list of {question.resource.qualified}{place}"
    if error.code == 403:
        return f"{what}: you may not read it"
    return f"{what}: {' '.join(error.message.split())[:200]}"
