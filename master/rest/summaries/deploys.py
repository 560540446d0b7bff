"""The deploys of a Compose project, from its journal, and those to which it can be rolled back."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime

import msgspec

from kybern.api import errors, offload, resources
from kybern.api.records.compose.deploys import MAX_DEPLOYS, Deploy, Journal, history_name, kept_numbers, name_for
from kybern.api.resources import Resource
from kybern.api.syntax import names
from kybern.struct import Frozen
from master.rest.summaries.reader import Reader


class _Secret(Frozen):
    data: dict[str, bytes] = msgspec.field(default_factory=dict)


class KeptDeploy(Frozen, rename="camel"):
    """A deploy whose manifests are kept. `deploy` is None if the journal no longer has it."""

    number: int
    is_current: bool
    deploy: Deploy | None


async def answer(reader: Reader, query: Mapping[str, str], now: datetime) -> Sequence[Deploy]:
    """The newest first. Raises StatusError."""
    if set(query) != {"namespace", "project"} or names.label(query["namespace"]):
        raise errors.bad_request("the parameters are `namespace` and `project`, and they must be names")
    if (stored := await _find(reader, resources.CONFIG_MAPS, name_for(query["project"]), query["namespace"])) is None:
        return ()
    return await offload.run(lambda: Journal.by_server_clock(stored).at(now).deploys[::-1], documents=[stored])


async def rollbacks(reader: Reader, query: Mapping[str, str], now: datetime) -> Sequence[KeptDeploy]:
    """The current deploy, and those that `up --rollback --to` accepts, the newest first. Raises StatusError."""
    journal = {deploy.number: deploy for deploy in await answer(reader, query, now)}

    async def numbers(part: str) -> set[int]:
        stored = await _find(reader, resources.SECRETS, history_name(query["project"], part), query["namespace"])
        if stored is None:
            return set()
        return await offload.run(
            lambda: kept_numbers(msgspec.json.decode(stored, type=_Secret).data), documents=[stored]
        )

    current = await numbers("current")
    kept = sorted(current | await numbers("previous"), reverse=True)[:MAX_DEPLOYS]
    return [KeptDeploy(number, number in current, journal.get(number)) for number in kept]


async def _find(reader: Reader, resource: Resource, name: str, namespace: str) -> bytes | None:
    # The project's name comes from a label, which can hold more than an object's name can.
    if names.subdomain(name):
        return None
    try:
        return await reader.client.get(resource, name, namespace)
    except errors.StatusError as error:
        if error.reason != errors.Reason.NOT_FOUND:
            raise
        return None
