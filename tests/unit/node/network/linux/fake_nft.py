"""The `nft` command, with its tables in memory."""

from __future__ import annotations

import re
from typing import Any

from node.network.linux.commands import RoutingError


class FakeNft:
    """Takes the commands that `Table` writes, as the kernel does, and lists what came of them."""

    def __init__(self) -> None:
        self.sets: dict[str, dict[str, str]] = {}
        self.chains: dict[str, list[str]] = {}
        self.written: list[str] = []
        self.fail = 0

    def installed(self) -> bool:
        return True

    async def write(self, text: str) -> None:
        if self.fail:
            self.fail -= 1
            raise RoutingError("nft: busy")
        self.written.append(text)
        for line in text.splitlines():
            verb, kind, _, _, *rest = line.split(" ", 4)
            name, _, what = (rest or [""])[0].partition(" ")
            self._do(verb, kind, name, what)

    async def check(self, text: str) -> None:
        await FakeNft().write(text)

    def _do(self, verb: str, kind: str, name: str, what: str) -> None:
        match verb, kind:
            case "delete", "table":
                self.sets, self.chains = {}, {}
            case "add", "set" | "map":
                self.sets.setdefault(name, {})
            case "add", "chain":
                self.chains.setdefault(name, [])
            case "flush", "chain":
                self.chains[name].clear()
            case "add", "rule":
                for target in re.findall(r"@(\S+)", what):
                    assert target in self.sets, "a rule needs its sets"
                self.chains[name].append(what)
            case "delete", "set":
                assert not any(f"@{name} " in r for rules in self.chains.values() for r in rules), "in use"
                del self.sets[name]
            case "delete", "chain":
                assert not any(v == f"jump {name}" for elements in self.sets.values() for v in elements.values()), (
                    "in use"
                )
                del self.chains[name]
            case "add" | "delete", "element":
                for member in what.strip("{ }").split(", "):
                    key, _, value = member.partition(" : ")
                    if verb == "delete":
                        assert self.sets[name].pop(key) == value
                    else:
                        assert key not in self.sets[name]
                        assert not value or value.removeprefix("jump ") in self.chains
                        self.sets[name][key] = value

    async def read(self, family: str, table: str) -> list[Any]:
        items: list[Any] = [{"metainfo": {}}]
        items += [{"set": {"name": name, "elem": list(elements)}} for name, elements in self.sets.items()]
        for name, rules in self.chains.items():
            items.append({"chain": {"name": name}})
            for rule in rules:
                comment = rule.partition('comment "')[2].rstrip('"')
                items.append({"rule": {"chain": name, **({"comment": comment} if comment else {})}})
        return items
