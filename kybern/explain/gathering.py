"""Fetches the data an explanation needs, with the user's permissions."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Protocol

from kybern.api.errors import Reason, StatusError
from kybern.api.resources import Registry, Resource
from kybern.client.interface import Client
from kybern.explain.answer import Explanation
from kybern.explain.explaining import explain
from kybern.explain.world import Answer, Facts, Find, Get, Ports, Question, Refused, Tail, Unread, World

# More than any chain needs; exceeding it indicates a cycle.
_MOST_QUESTIONS = 300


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


async def explained(
    client: Client, nodes: Nodes, registry: Registry, resource: Resource, namespace: str, name: str, now: datetime
) -> Explanation:
    """The explanation of an object, as far as the client's user may see.

    Raises:
        StatusError: there is no such object, or the user may not see it.
    """
    facts = Facts()
    for _ in range(_MOST_QUESTIONS):
        try:
            return explain(World(registry, now, facts), resource, namespace, name)
        except Unread as unread:
            question = unread.question
            first = not facts.answers
            facts.answers[question] = await _ask(client, nodes, question, must=first)
    raise StatusError(500, Reason.INTERNAL, f"{name} cannot be explained: its chain has no end")


async def _ask(client: Client, nodes: Nodes, question: Question, *, must: bool) -> Answer:
    """Run a query. A refusal is a result too, unless it concerns the object itself (`must`)."""
    try:
        match question:
            case Get():
                return await client.get(question.resource, question.name, question.namespace)
            case Find():
                found = await client.list(
                    question.resource, question.namespace, labels=question.labels, fields=question.fields
                )
                return found.items
            case Tail():
                return await nodes.tail(question)
            case Ports():
                return await nodes.ports(question)
    except StatusError as error:
        if error.code == 404 and isinstance(question, Get):
            return None
        if must:
            raise
        return Refused(_unseen(question, error))


def _unseen(question: Question, error: StatusError) -> str:
    if isinstance(question, Tail):
        what = f"the log of container {question.container} in pod {question.pod}"
    elif isinstance(question, Ports):
        what = f"the ports that pod {question.pod} listens on"
    elif isinstance(question, Get):
        what = f"{question.resource.qualified} {question.name}"
    else:
        place = f" in {question.namespace}" if question.namespace else ""
        what = f"the list of {question.resource.qualified}{place}"
    if error.code == 403:
        return f"{what}: you may not read it"
    return f"{what}: {' '.join(error.message.split())[:200]}"
