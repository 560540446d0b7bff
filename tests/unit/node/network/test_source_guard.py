"""The rules against forged source addresses."""

from __future__ import annotations

import asyncio
from unittest import mock

from kybern.clock import LoopClock, run_virtual
from kybern.key import Key
from node.network import source_guard
from node.network.linux.links import PORT_PREFIX, port_name


def test_frames_on_other_bridges_are_not_filtered() -> None:
    rules = source_guard._BASE_RULES.chains
    assert rules["prerouting"][0] == f'iifname != "{PORT_PREFIX}*" accept'
    assert all(rule.startswith(f'iifname "{PORT_PREFIX}*" ') for rule in rules["input"])


def test_a_new_port_gets_its_rules_at_once_and_removed_ports_share_one_write(monkeypatch) -> None:
    nft = mock.AsyncMock(**{"read.return_value": []})
    monkeypatch.setattr(source_guard, "NftCommand", lambda: nft)
    ports = {"a": "10.244.0.2"}
    wired, informer = mock.AsyncMock(return_value=ports), mock.Mock(synced=mock.AsyncMock())

    async def main() -> None:
        guard = source_guard.SourceGuard(mock.Mock(ipv6=None), wired, informer, informer, LoopClock(), mock.Mock())
        task = asyncio.create_task(guard.run())
        await asyncio.sleep(1)
        ports["b"] = "10.244.0.3"
        guard.ports_changed(attached=True)
        async with asyncio.timeout(0.001):
            await guard.enforced(Key("default", "b"))
        assert port_name("b") in nft.write.call_args.args[0]
        nft.write.reset_mock()
        for sandbox in ("a", "b"):
            del ports[sandbox]
            guard.ports_changed(attached=False)
            await asyncio.sleep(0.5)
        await asyncio.sleep(2)
        assert [call.args[0].count("delete chain") for call in nft.write.call_args_list] == [2]
        assert [call.args for call in wired.call_args_list] == [(True,), (False,), (False,)]
        task.cancel()
        await asyncio.wait({task})

    run_virtual(main())
