"""Our nftables tables: assembled from each owner's sets, maps and chains, and written incrementally.

Each change is one atomic transaction. The table holds a fingerprint of its contents, so the next process can tell
whether it is up to date.
"""

from __future__ import annotations

import hashlib
import json
import shutil
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

from typing_extensions import override

from node.network.tools import RoutingError, run_tool

Rules = tuple[str, ...]

# The chain that holds the fingerprint; nothing jumps there.
_FINGERPRINT = "fingerprint"
# The last rule there counts. Removing rules makes the kernel wait for all readers (15 ms), so they go in bulk.
_MOST_MARKS = 256
_MASK = (1 << 128) - 1


class Element(NamedTuple):
    """A member of a set, or with a value of a map; written as `nft list` prints them."""

    set: str
    key: str
    value: str = ""


@dataclass(frozen=True)
class Share:
    """What one owner needs: sets (name and declaration), chains, and elements of anybody's sets.

    Owners may need the same set or chain; they must mean the same by it.
    """

    sets: Mapping[str, str] = field(default_factory=dict)
    chains: Mapping[str, Rules] = field(default_factory=dict)
    elements: frozenset[Element] = frozenset()


NOTHING = Share()


class Nft(Protocol):
    """The command."""

    def installed(self) -> bool:
        """Whether this host has it."""
        ...

    async def write(self, text: str) -> None:
        """Do what the text says, or nothing of it.

        Raises:
            RoutingError: when it is refused.
        """
        ...

    async def read(self, family: str, table: str) -> list[Any]:
        """The objects of a table, as `nft --json` lists them; none when there is no such table."""
        ...


class NftCommand(Nft):
    """Runs `nft` of this host."""

    @override
    def installed(self) -> bool:
        return shutil.which("nft") is not None

    @override
    async def write(self, text: str) -> None:
        await run_tool(text, "nft", "-f", "-", package="nftables")

    @override
    async def read(self, family: str, table: str) -> list[Any]:
        try:
            text = await run_tool(
                "", "nft", "--json", "--stateless", "list", "table", family, table, package="nftables"
            )
        except RoutingError as error:
            if "No such file or directory" in str(error) and "cannot run" not in str(error):
                return []
            raise
        found: list[Any] = json.loads(text)["nftables"]
        return found


@dataclass
class _Before:
    """The previous value of everything that changed; None if it did not exist."""

    sets: dict[str, str | None] = field(default_factory=dict)
    chains: dict[str, Rules | None] = field(default_factory=dict)
    elements: dict[tuple[str, str], str | None] = field(default_factory=dict)


@dataclass(frozen=True)
class _Summary:
    """Identifies a table's contents: the fingerprint, plus what an outside change would alter."""

    fingerprint: str = ""
    # Chains with the number of their rules, sets with the keys of their elements.
    chains: Mapping[str, int] = field(default_factory=dict)
    sets: Mapping[str, frozenset[str]] = field(default_factory=dict)


class Table:
    """One table. `hooks` are the chains that the kernel calls, with their declarations."""

    def __init__(self, family: str, name: str, hooks: Mapping[str, str], command: Nft | None = None) -> None:
        self._family = family
        self._name = name
        self._at = f"{family} {name}"
        self._hooks = hooks
        self._command: Nft = command or NftCommand()
        self._owners: dict[str, Share] = {}
        self._sets: dict[str, str] = {}
        self._chains: dict[str, Rules] = {}
        # Two owners may want one key of a map: the one whose name comes first has it.
        self._elements: dict[tuple[str, str], dict[str, str]] = {}
        # How many owners need each set and chain.
        self._users: Counter[str] = Counter()
        self._before = _Before()
        self._known = False
        self._removed = False
        self._fingerprint = 0
        # Fingerprints written since their chain was emptied.
        self._marks = 0

    def put(self, owner: str, share: Share) -> None:
        """Replace an owner's share; `NOTHING` removes it. The declaration of a set cannot change: name it by that."""
        old = self._owners.pop(owner, NOTHING)
        if share is not NOTHING:
            self._owners[owner] = share
        self._replace(self._sets, old.sets, share.sets, self._before.sets)
        self._replace(self._chains, old.chains, share.chains, self._before.chains)
        for element in old.elements - share.elements:
            self._change(owner, element, present=False)
        for element in share.elements - old.elements:
            self._change(owner, element, present=True)

    async def sync(self) -> int:
        """Write what changed; returns how much that was.

        Raises:
            RoutingError: when nothing was written. The next `sync` compares everything.
        """
        if not self._known:
            return await self.resync()
        lines = self._changes()
        if lines:
            await self._write(lines)
        return len(lines)

    async def resync(self) -> int:
        """Rewrite the kernel's table if it differs; returns 0 if it did not.

        Raises:
            RoutingError: as `sync`.
        """
        self._known = False
        self._changes()
        if _summary_of(await self._command.read(self._family, self._name)) == self._wanted():
            self._known = True
            return 0
        everything = _Before(dict.fromkeys(self._sets), dict.fromkeys(self._chains), dict.fromkeys(self._elements))
        lines = [f"{verb} table {self._at}" for verb in ("add", "delete", "add")]
        lines += [f"add chain {self._at} {name} {declared}" for name, declared in self._hooks.items()]
        lines += self._lines(everything)
        await self._write(lines)
        return len(lines)

    async def remove(self) -> None:
        """Delete the table if it might exist; `sync` recreates it.

        Raises:
            RoutingError: when that is refused.
        """
        if not self._removed and self._command.installed():
            await self._command.write(f"add table {self._at}\ndelete table {self._at}\n")
        self._removed, self._known = True, False

    async def _write(self, lines: list[str]) -> None:
        appending = self._known and 0 < self._marks < _MOST_MARKS
        self._marks = self._marks + 1 if appending else 1
        self._known = self._removed = False
        chain = f"chain {self._at} {_FINGERPRINT}"
        mark = f'add rule {self._at} {_FINGERPRINT} return comment "{self._fingerprint:032x}"'
        emptying = [] if appending else [f"add {chain}", f"flush {chain}"]
        await self._command.write("\n".join([*lines, *emptying, mark, ""]))
        self._known = True

    # --- what is wanted

    def _replace(
        self, items: dict[str, Any], old: Mapping[str, Any], new: Mapping[str, Any], before: dict[str, Any | None]
    ) -> None:
        users = self._users
        users.update(new.keys() - old.keys())
        for name in old.keys() - new.keys():
            users[name] -= 1
            if not users[name]:
                del users[name]
                before.setdefault(name, items.pop(name))
        for name, value in new.items():
            if items.get(name) != value:
                before.setdefault(name, items.get(name))
                items[name] = value

    def _change(self, owner: str, element: Element, *, present: bool) -> None:
        key = (element.set, element.key)
        owners = self._elements.setdefault(key, {})
        before = _value(owners)
        if present:
            owners[owner] = element.value
        else:
            del owners[owner]
        if _value(owners) != before:
            self._before.elements.setdefault(key, before)
        if not owners:
            del self._elements[key]

    def _wanted(self) -> _Summary:
        keys: dict[str, set[str]] = defaultdict(set)
        for name, key in self._elements:
            keys[name].add(key)
        return _Summary(
            f"{self._fingerprint:032x}",
            {name: len(self._chains.get(name, ())) for name in {*self._hooks, *self._chains}},
            {name: frozenset(keys[name]) for name, declared in self._sets.items() if _DYNAMIC not in declared},
        )

    # --- what to write

    def _changes(self) -> list[str]:
        """The commands for what changed since the last call, which count as written then."""
        before, self._before = self._before, _Before()
        changed: list[tuple[object, object, object]] = [
            *((name, was, self._sets.get(name)) for name, was in before.sets.items()),
            *((name, was, self._chains.get(name)) for name, was in before.chains.items()),
            *((key, was, _value(self._elements.get(key, {}))) for key, was in before.elements.items()),
        ]
        self._fingerprint += sum(_hash(name, now) - _hash(name, was) for name, was, now in changed)
        self._fingerprint &= _MASK
        return self._lines(before)

    def _lines(self, before: _Before) -> list[str]:
        """In the order in which each finds what it refers to, and nothing is removed that is referred to."""
        at = self._at
        gone = [name for name, was in before.sets.items() if was is not None and name not in self._sets]
        made = [name for name, was in before.sets.items() if was is None and name in self._sets]
        chains = {name: self._chains.get(name) for name, was in before.chains.items() if was != self._chains.get(name)}
        elements = [
            (Element(name, key, was or ""), was is not None, _value(self._elements.get((name, key), {})))
            for (name, key), was in before.elements.items()
        ]
        removed = [old for old, was_there, now in elements if was_there and now != old.value and old.set not in gone]
        added = [
            Element(old.set, old.key, now)
            for old, was_there, now in elements
            if now is not None and not (was_there and now == old.value)
        ]
        return [
            *_element_lines("delete", at, removed),
            *(f"add set {at} {name} {self._sets[name]}" for name in made if _MAP not in self._sets[name]),
            *(f"add map {at} {name} {self._sets[name]}" for name in made if _MAP in self._sets[name]),
            *(
                f"add chain {at} {name}"
                for name, rules in chains.items()
                if rules is not None and name not in self._hooks
            ),
            *(f"flush chain {at} {name}" for name in chains if before.chains[name] is not None),
            *(f"add rule {at} {name} {rule}" for name, rules in chains.items() for rule in rules or ()),
            *_element_lines("add", at, added),
            *(f"delete chain {at} {name}" for name, rules in chains.items() if rules is None),
            *(f"delete set {at} {name}" for name in gone),
        ]


# Sets whose elements come with packets and go with time (nft does not print every flag that it was given).
_DYNAMIC = "timeout"
# A map's declaration has a type for its values.
_MAP = " : "


def _value(owners: Mapping[str, str]) -> str | None:
    return owners[min(owners)] if owners else None


def _hash(name: object, value: object) -> int:
    if value is None:
        return 0
    return int.from_bytes(hashlib.blake2b(repr((name, value)).encode(), digest_size=16).digest())


def _element_lines(verb: str, at: str, elements: Iterable[Element]) -> Iterator[str]:
    by_set: dict[str, list[str]] = defaultdict(list)
    for name, key, value in elements:
        by_set[name].append(f"{key} : {value}" if value else key)
    for name, members in by_set.items():
        yield f"{verb} element {at} {name} {{ {', '.join(members)} }}"


def _summary_of(objects: Collection[Mapping[str, Any]]) -> _Summary:
    """What `nft --json list table` printed."""
    fingerprint = ""
    chains: dict[str, int] = {}
    sets: dict[str, frozenset[str]] = {}
    for entry in objects:
        [(kind, found)] = entry.items()
        if kind == "chain":
            chains.setdefault(found["name"], 0)
        elif kind == "rule":
            chains[found["chain"]] = chains.get(found["chain"], 0) + 1
            if found["chain"] == _FINGERPRINT:
                fingerprint = found.get("comment", "")
        elif kind in ("set", "map") and "timeout" not in found.get("flags", ()):
            elements = found.get("elem", ())
            sets[found["name"]] = frozenset(_key(e[0] if kind == "map" else e) for e in elements)
    chains.pop(_FINGERPRINT, None)
    return _Summary(fingerprint, chains, sets)


def _key(element: Any) -> str:
    if isinstance(element, dict) and "concat" in element:
        return " . ".join(map(str, element["concat"]))
    return str(element)
