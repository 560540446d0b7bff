"""A Compose project with the service `db`, on a real API server with fake nodes."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NoReturn

import pytest

from cli.compose import naming
from cli.compose.cluster.objects import CLAIM, ProjectClient, name_of
from cli.compose.cluster.status import STATUS_KINDS, ServiceStatus, awaited_services, status_of
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.load.project import LoadOptions, load
from cli.compose.mounted import locations_of
from cli.compose.notes import Note
from cli.compose.verbs.lifecycle import Lifecycle
from cli.compose.verbs.scope import Scope
from cli.compose.verbs.up import Applier, ApplyOptions
from cli.util.compose_project import MAX_PARALLEL_REQUESTS, format_notes, user_errors
from kybern.api.errors import unavailable
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.batch import JOBS
from kybern.api.resources import PODS, Resource
from kybern.claims.users import has_ended
from kybern.client.kubeconfig import Access, read_access
from kybern.client.objects import ObjectsClient
from kybern.client.rest import context_of
from kybern.document import Document
from kybern.rpc.agents import AgentDialer
from tests.hurried_time import hurried
from tests.integration.control.served import ServedWorld, serving
from tests.integration.rest.serving import serve
from tests.waiting import DEFAULT_INTERVAL


class NoAgents(AgentDialer):
    """The fake nodes have no port."""

    def __init__(self) -> None:
        pass

    async def connect(self, *_: Any, **__: Any) -> NoReturn:
        raise unavailable("a fake node takes no calls")


@dataclass
class Shop:
    """The project. `said` has the output of its last apply."""

    world: ServedWorld
    client: ProjectClient
    folder: Path
    kubeconfig: Path
    said: str = ""

    def line(self, text: str) -> None:
        self.said += f"{text}\n"

    def notes(self, notes: Sequence[Note]) -> None:
        self.said += format_notes(notes)

    def progress(self, title: str, done: int = 0, total: int = 0) -> None:
        pass

    async def apply(
        self, service: str, rest: str = "", options: ApplyOptions | None = None, name: str = "db", **settings: Any
    ) -> None:
        file, self.said = self.folder / "compose.yaml", ""
        file.write_text(f"services:\n  {name}: {{image: a, stop_grace_period: 1s, {service}}}\n{rest}")
        with user_errors():
            applier = Applier(self.client, options or ApplyOptions(), self)
            await applier.apply(load(LoadOptions([file], name="shop")), ConvertOptions(**settings))

    async def roll_back(self, **options: Any) -> None:
        await Applier(self.client, ApplyOptions(**options), self).roll_back()

    async def delete(self, *, volumes: bool = True) -> None:
        """`kybern compose --profile '*' down --remove-orphans` beside the last file."""
        file = self.folder / "compose.yaml"
        project = load(LoadOptions([file], name="shop", profiles=["*"])) if file.exists() else None
        await Lifecycle(self.client, self).down(Scope((), project), volumes=volumes, orphans=True)

    async def status(self) -> list[ServiceStatus]:
        documents, awaited = await self.client.labelled(*STATUS_KINDS), await awaited_services(self.client)
        return await status_of(self.client, documents, (), awaited)

    async def complete(self, task: str) -> Document:
        """Let the pods of a task exit with 0, and return its Job once that has ended."""
        ended = {"name": task, "image": "b", "imageID": "", "ready": False, "restartCount": 0}
        status = {"phase": "Succeeded", "containerStatuses": [{**ended, "state": {"terminated": {"exitCode": 0}}}]}
        while not has_ended(job := self.read(JOBS, task)):
            for pod in await self.client.all("Pod", f"{naming.SERVICE}={task}"):
                await self.world.client.patch(
                    PODS, pod["metadata"]["name"], {"status": status}, "shop", subresource="status"
                )
            await asyncio.sleep(DEFAULT_INTERVAL)
        return job

    def read(self, resource: Resource, name: str) -> Document:
        return self.world.client.read(resource, name, "shop" if resource.namespaced else "") or {}

    def claims(self) -> dict[str, str]:
        return {target: at.claim for target, at in locations_of(self.read(STATEFUL_SETS, "db"))["db"].items()}

    def has(self, resource: Resource, name: str) -> bool:
        return bool(document := self.read(resource, name)) and "deletionTimestamp" not in document["metadata"]


async def fill_with_nothing(client, converted, copy, *_):
    """Stands in for `claim_import.fill`, which needs a real node. Without its claim, no pod would start."""
    await client.apply(next(each for each in converted.shared if name_of(each) == (CLAIM, copy.claim)), force=True)
    return []


def context_with_cheap_keys(access: Access) -> ssl.SSLContext:
    """OpenSSL's post-quantum key would double the cost of a handshake, and each test makes dozens of them."""
    context = context_of(access)
    context.set_ecdh_curve("prime256v1")
    return context


@contextlib.asynccontextmanager
async def open_shop(folder: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Shop]:
    """The project, before its first apply, on a computer without Docker."""
    monkeypatch.setenv("PATH", str(folder))
    monkeypatch.setattr("kybern.client.rest.context_of", context_with_cheap_keys)
    # Otherwise these tests would spend four fifths of their time waiting for the fake pods.
    with hurried():
        async with (
            serving(1) as world,
            # An update asks for a backup once a claim is bound, and would wait for ever without an answer.
            world.reign("m1", dialer=NoAgents()),
            serve(world.server.handlers, world.server.authenticator, folder) as served,
            ObjectsClient(read_access([served.kubeconfig()]), max_requests=MAX_PARALLEL_REQUESTS) as client,
        ):
            yield Shop(world, ProjectClient(client, "shop", "shop"), folder, served.kubeconfig())
