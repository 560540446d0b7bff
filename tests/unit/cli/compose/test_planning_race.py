"""Planning a deploy while controllers write to the same objects."""

from unittest.mock import AsyncMock, Mock

from cli.compose.observe import dry_runs


async def test_writes_of_a_controller_during_the_dry_run_are_no_change():
    def at(version):
        return {"kind": "Service", "metadata": {"name": "a", "resourceVersion": version, "labels": {"seen": version}}}

    client = Mock(apply=AsyncMock(side_effect=[at("2"), at("3")]), find=AsyncMock(return_value=at("3")))
    step = await dry_runs.dry_run_object(client, at("1"), at("1"), force=False)
    assert step == dry_runs.Step(dry_runs.Action.KEEP, [])
