"""Members that join a running group, learn of each other, or end."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from kybern.config.models import StoreConfig
from kybern.daemon import StartupError
from tests.integration.store.raft.cluster import Group, changed, issue, until
from tests.ports import free_ports


@contextlib.asynccontextmanager
async def acquainted(configs: list[StoreConfig]) -> AsyncIterator[Group]:
    """A group whose members have all heard of each other's data directories."""
    group = Group(configs, request_timeout=3.0)
    await group.start()
    try:
        await (await group.leader()).propose(b"before")
        await until(lambda: all(knows_all(group, name) for name in group.nodes), "the directories are known")
        yield group
    finally:
        await group.stop()


def knows_all(group: Group, name: str) -> bool:
    return all(member.directory_id for member in group.nodes[name].status().members)


async def ends(group: Group, name: str) -> str:
    """What a member says that ends by itself."""
    async with asyncio.timeout(20):
        with pytest.raises(StartupError) as caught:
            await group.nodes[name].failed()
    return str(caught.value)


def joining(directory: Path, group: Group, name: str, disk: str) -> StoreConfig:
    """The configuration of a member that joins: it knows the others, and is not to make a group of its own."""
    some = next(iter(group.configs.values()))
    members = {config.name: config.peer_address for config in group.configs.values()}
    members[name] = f"127.0.0.1:{free_ports(1)[0]}"
    return changed(
        some,
        name=name,
        data_dir=directory / (disk or name),
        peer_address=members[name],
        members=members,
        tls=issue(directory / "pki", name),
        initial_state="existing",
    )
