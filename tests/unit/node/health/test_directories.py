"""The directories that a restored store has forgotten are named by a finding."""

import json
from unittest.mock import AsyncMock, Mock

import pytest

from kybern.api.errors import Reason, StatusError
from kybern.clock import SystemClock
from node.health.checks import checks_of
from node.volumes import identity
from node.volumes.interface import run_in_thread
from node.volumes.placement import Placement


class Site:
    """A node's check, with its real disk and a stand-in for the API."""

    def __init__(self, folder):
        self.root = folder / "volumes"
        self.listing = AsyncMock(return_value=Mock(items=[]))
        config, agent = Mock(data_dir=folder), Mock()
        agent.context.config.eviction = {}
        config.cluster.volumes_dir = str(self.root)
        self.volumes = agent.context.volumes
        self.volumes.persistent.replicator = None
        self.volumes.sources.client.list = self.listing
        self.volumes.placement = Placement("n1", folder, self.volumes.sources, SystemClock(), run_in_thread)
        checks = checks_of(config, SystemClock(), agent, Mock(), None)
        (self.look,) = (check.look for check in checks if check.name == "directories of volumes")

    def name(self, path):
        volume = {"metadata": {"name": "pvc-1"}, "spec": {"local": {"path": str(path)}}}
        self.listing.return_value.items = [json.dumps(volume).encode()]


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)


def filled(path):
    identity.write(path, "0123456789abcdef")
    (path / "rows").touch()
    return path


@pytest.mark.parametrize("folder", ["volumes", "of-a-class", "volumes/pvc-1_replicated/files"])
async def test_the_target_of_a_forgotten_transfer_is_reported_until_it_is_renamed(site, tmp_path, folder):
    target = filled(tmp_path / folder / "pvc-1_shop_data_01234567")
    site.name(target)
    assert not await site.look()
    site.name(target.with_name("pvc-1_shop_data"))
    (finding,) = await site.look()
    assert str(target) in finding.cause
    assert f"kybern volume import NEW-CLAIM {target} " in finding.next.command
    target.rename(f"{target}.kept")
    assert not await site.look()


async def test_directories_that_are_in_use_or_without_data_of_a_claim_are_not_reported(site):
    identity.mark_unconfirmed(filled(site.root / "pvc-1_shop_data_01234567"))
    identity.write(site.root / "pvc-2_shop_empty", "empty")
    site.volumes.placement.paths_in_use = AsyncMock(return_value={filled(site.root / "pvc-3_shop_rescued") / "db"})
    assert not await site.look()


async def test_the_finding_stands_while_the_api_does_not_answer(site):
    filled(site.root / "pvc-1_shop_data")
    (finding,) = await site.look()
    site.listing.side_effect = StatusError(502, Reason.INTERNAL, "no master answers")
    assert await site.look() == [finding]
