"""A table of nftables in memory: what is written, and when."""

from __future__ import annotations

import pytest

from kybern.clock import run_virtual
from node.network.linux.commands import RoutingError
from node.network.linux.nft import NOTHING, Element, RulesetFragment, Table
from tests.unit.node.network.linux.fake_nft import FakeNft

HOOKS = {"input": "{ type filter hook input priority 0; }"}


def share(number: int) -> RulesetFragment:
    chain = f"c{number}"
    elements = frozenset({Element("doors", f"10.0.0.{number}", f"jump {chain}"), Element(f"s{number}", "1.1.1.1")})
    return RulesetFragment({f"s{number}": "{ type ipv4_addr; }"}, {chain: (f"ip saddr @s{number} drop",)}, elements)


FRAME = RulesetFragment({"doors": "{ type ipv4_addr : verdict; }"}, {"input": ("ip daddr vmap @doors",)})


def test_nft_writes_only_changes() -> None:
    async def main() -> None:
        kernel = FakeNft()
        table = Table("ip", "t", HOOKS, kernel)
        table.put("frame", FRAME)
        for number in range(50):
            table.put(f"o{number}", share(number))
        await table.sync()
        assert (len(kernel.sets), len(kernel.chains)) == (51, 52)
        table.put("o50", share(50))
        await table.sync()
        assert len(kernel.written[-1].splitlines()) < 10
        table.put("o50", NOTHING)
        # Exchanged: one key, another value.
        table.put(
            "o1", RulesetFragment({}, {"other": ("drop",)}, frozenset({Element("doors", "10.0.0.1", "jump other")}))
        )
        await table.sync()
        assert kernel.sets["doors"]["10.0.0.1"] == "jump other"
        assert "c50" not in kernel.chains
        assert "s1" not in kernel.sets
        assert await table.sync() == 0
        assert await table.resync() == 0

    run_virtual(main())


def test_a_restart_finds_its_table_and_repairs_one_that_differs() -> None:
    async def main() -> None:
        kernel = FakeNft()

        def restarted(*numbers: int) -> Table:
            table = Table("ip", "t", HOOKS, kernel)
            table.put("frame", FRAME)
            for number in numbers:
                table.put(f"o{number}", share(number))
            return table

        await restarted(1, 2).sync()
        table = restarted(2, 1)
        assert await table.sync() == 0
        for kind, name in (("chains", "c1"), ("sets", "doors"), ("chains", "fingerprint")):
            getattr(kernel, kind)[name].clear()
            assert await table.resync()
            assert await table.resync() == 0
        assert await restarted(1).sync()
        assert kernel.sets.keys() == {"doors", "s1"}

    run_virtual(main())


def test_failed_nft_write_is_retried() -> None:
    async def main() -> None:
        kernel = FakeNft()
        table = Table("ip", "t", HOOKS, kernel)
        table.put("frame", FRAME)
        await table.sync()
        table.put("o1", share(1))
        kernel.fail = 1
        with pytest.raises(RoutingError):
            await table.sync()
        await table.sync()
        assert "c1" in kernel.chains

    run_virtual(main())


def test_of_two_owners_of_one_key_the_first_by_name_has_it_until_it_goes() -> None:
    async def main() -> None:
        kernel = FakeNft()
        table = Table("ip", "t", HOOKS, kernel)
        table.put("frame", FRAME)
        for owner in ("b", "a"):
            door = frozenset({Element("doors", "10.0.0.1", f"jump {owner}")})
            table.put(owner, RulesetFragment({}, {owner: ("drop",)}, door))
            await table.sync()
        assert kernel.sets["doors"] == {"10.0.0.1": "jump a"}
        table.put("a", NOTHING)
        await table.sync()
        assert kernel.sets["doors"] == {"10.0.0.1": "jump b"}

    run_virtual(main())


def test_additions_seldom_remove_a_rule() -> None:
    async def main() -> None:
        kernel = FakeNft()
        table = Table("ip", "t", HOOKS, kernel)
        table.put("frame", FRAME)
        for number in range(300):
            table.put(f"o{number}", share(number))
            await table.sync()
        assert sum("flush" in text for text in kernel.written) == 2
        assert await table.resync() == 0

    run_virtual(main())
