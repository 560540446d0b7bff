"""Stores blobs on nodes and copies them between nodes. A master passes them on and keeps none."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Callable, Collection, Sequence

from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.images.blob_client import NO_ROOM, BlobClient, StoredBlob
from kybern.images.manifests import Blob
from master.images.placement import Agent, Survey

# A push asks this many of the oldest nodes, so that it costs the same in a large cluster.
_PUSH_CANDIDATES = 10
_PARALLEL_CALLS = 32


class Replicas:
    """`agents` gives the nodes in the order of `placement.agents_of`."""

    def __init__(self, client: BlobClient, agents: Callable[[], list[Agent]]) -> None:
        self.client = client
        self.agents = agents

    async def survey(self, touch: Sequence[Blob] | None = None) -> Survey:
        """What all ready nodes have; or, for a push, which of these blobs the oldest have, which keeps them."""
        agents = [agent for agent in self.agents() if agent.ready]
        agents = agents if touch is None else agents[:_PUSH_CANDIDATES]
        limit = asyncio.Semaphore(_PARALLEL_CALLS)

        async def ask(agent: Agent) -> list[StoredBlob] | StatusError:
            try:
                async with limit:
                    return await self.client.stored(agent.target, touch)
            except StatusError as error:
                return error

        survey = Survey()
        for agent, answer in zip(agents, await asyncio.gather(*map(ask, agents)), strict=True):
            if not isinstance(answer, StatusError):
                survey.stored[agent] = {stored.blob: stored for stored in answer}
            else:
                survey.silent[agent] = answer.message
        return survey

    async def versions(self, empty: Collection[Agent]) -> dict[Agent, str] | None:
        """A value that differs after a node or one of its blobs has come or gone; None if a node cannot say.

        The nodes that are known to be `empty` have nothing to lose, and are not asked.
        """
        agents, limit = [agent for agent in self.agents() if agent.ready], asyncio.Semaphore(_PARALLEL_CALLS)

        async def ask(agent: Agent) -> str:
            if agent in empty:
                return "empty"
            try:
                async with limit:
                    return await self.client.version(agent.target)
            except StatusError as error:
                return f"error {error.code}"

        versions = dict(zip(agents, await asyncio.gather(*map(ask, agents)), strict=True))
        return versions if all(versions.values()) else None

    async def upload(self, blob: Blob, chunks: AsyncIterable[bytes]) -> None:
        """Stream a blob to the oldest node that has room.

        Raises:
            StatusError: 400 when it does not match its digest, 507 when no node has room, 503 when nodes fail.
        """
        survey = await self.survey([blob])
        started = False

        async def noted() -> AsyncIterator[bytes]:
            nonlocal started
            started = True
            async for chunk in chunks:
                yield chunk

        failures = []
        for agent in survey.stored:
            try:
                return await self.client.put(agent.target, blob, noted())
            except StatusError as error:
                if started:
                    raise
                failures.append(error)
        raise _refusal("no node can store the image", survey, failures)

    async def replicate(self, blob: Blob, survey: Survey) -> int:
        """Copy a blob until enough nodes have it; returns how many do, which is 0 if it is nowhere.

        Raises:
            StatusError: 507 when too few nodes have room, 503 when nodes fail.
        """
        holders, failures = survey.holders(blob), []
        for agent in survey.stored:
            if holders and len(holders) < survey.required_copies and agent not in holders:
                try:
                    await self.client.copy(agent.target, blob, holders[0].target)
                    holders.append(agent)
                except StatusError as error:
                    failures.append(error)
        if 0 < len(holders) < survey.required_copies:
            raise _refusal(f"only {holders[0].node} has {blob.digest}, and no second node takes it", survey, failures)
        return len(holders)


def check_available(survey: Survey) -> None:
    """Refuse a push that cannot succeed before anything is sent.

    Raises:
        StatusError: 503 when ready nodes are silent, 409 when there is no node to store images.
    """
    if not survey.required_copies:
        text = "images are stored on nodes, and no node with a recent agent is Ready; see `kubectl get nodes`"
        raise StatusError(409, errors.Reason.CONFLICT, text)
    if len(survey.stored) < survey.required_copies:
        raise _refusal("too few nodes answer", survey, [])


def _refusal(what: str, survey: Survey, failures: Sequence[StatusError]) -> StatusError:
    reasons = [*(failure.message for failure in failures), *survey.silent.values()]
    text = f"{what}: {'; '.join(reasons[:3]) or 'none is Ready'}"
    if failures and not survey.silent and all(failure.code == NO_ROOM for failure in failures):
        return StatusError(NO_ROOM, errors.Reason.INTERNAL, text)
    return errors.unavailable(text)
