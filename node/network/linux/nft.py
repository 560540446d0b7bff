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
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import IPv6Address
from typing import Any, NamedTuple, Protocol

from typing_extensions import override

from node.network.linux.commands import RoutingError, offload, run_tool

Rules = tuple[str, ...]
# The kind and the name of a table, a chain or a map.
_Part = tuple[str, str]

# The chain that holds the fingerprint; nothing jumps there.
_FINGERPRINT = "fingerprint"
# The last rule there counts. Removing rules makes the kernel wait for all readers (15 ms), so they go in bulk.
_MAX_FINGERPRINT_RULES = 256
_MASK = (1 << 128) - 1
_BYTES_PER_ITEM = 50


class Element(NamedTuple):
    """A member of a set, or with a value of a map; written as `nft list` prints them."""

    set: str
    key: str
    value: str = ""


@dataclass(frozen=True)
class RulesetFragment:
    """What one owner needs: sets (name and declaration), chains, and elements of anybody's sets.

    Owners may need the same set or chain; they must mean the same by it.
    """

    sets: Mapping[str, str] = field(default_factory=dict)
    chains: Mapping[str, Rules] = field(default_factory=dict)
    elements: frozenset[Element] = frozenset()

    @property
    def size(self) -> int:
        """The number of its sets, rules and elements."""
        return len(self.sets) + sum(map(len, self.chains.values())) + len(self.elements)


NOTHING = RulesetFragment()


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

    async def check(self, text: str) -> None:
        """As `write`, but nothing takes effect."""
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
    async def check(self, text: str) -> None:
        await run_tool(text, "nft", "--check", "-f", "-", package="nftables")

    @override
    async def read(self, family: str, table: str) -> list[Any]:
        try:
            text = await run_tool(
                "", "nft", "--json", "--stateless", "list", "table", family, table, package="nftables"
            )
        except RoutingError:
            if (family, table) not in await self.tables():
                return []
            raise
        return await offload(len(text) // _BYTES_PER_ITEM, _parse_listing, text)

    async def tables(self) -> set[tuple[str, str]]:
        """The family and name of every table.

        Raises:
            RoutingError: when they cannot be listed.
        """
        objects = _parse_listing(await run_tool("", "nft", "--json", "list", "tables", package="nftables"))
        return {(entry["table"]["family"], entry["table"]["name"]) for entry in objects if "table" in entry}


def _parse_listing(text: str) -> list[Any]:
    try:
        # With a hook written in Python, the parser lets other threads run in between.
        objects: list[Any] = json.loads(text, object_hook=lambda value: value)["nftables"]
    except (ValueError, KeyError) as error:
        raise RoutingError(f"nft: its listing cannot be read: {error}") from error
    return objects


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
        self._owners: dict[str, RulesetFragment] = {}
        self._sets: dict[str, str] = {}
        self._chains: dict[str, Rules] = {}
        # Two owners may want one key of a map: the one whose name comes first has it.
        self._elements: dict[tuple[str, str], dict[str, str]] = {}
        # How many owners need each set and chain.
        self._users: Counter[str] = Counter()
        self._before = _Before()
        self._in_sync = False
        self._removed = False
        self._fingerprint = 0
        # Fingerprints written since their chain was emptied.
        self._fingerprint_rules = 0
        # The sum of the shares' sizes, and of those that were put or removed since the last write.
        self._size = 0
        self._pending = 0
        # How the kernel has listed each part since this last wrote it. nft does not print rules as they were written,
        # so only an earlier listing shows that something else has replaced a rule, a policy or a value of a map.
        self._listed: dict[_Part, int] = {}

    def put(self, owner: str, fragment: RulesetFragment) -> None:
        """Replace an owner's share; `NOTHING` removes it. The declaration of a set cannot change: name it by that."""
        old = self._owners.pop(owner, NOTHING)
        if fragment is not NOTHING:
            self._owners[owner] = fragment
        self._size += fragment.size - old.size
        self._pending += fragment.size + old.size
        self._replace(self._sets, old.sets, fragment.sets, self._before.sets)
        self._replace(self._chains, old.chains, fragment.chains, self._before.chains)
        for element in old.elements - fragment.elements:
            self._change(owner, element, present=False)
        for element in fragment.elements - old.elements:
            self._change(owner, element, present=True)

    def size_of(self, owner: str) -> int:
        """The size of an owner's share."""
        return self._owners.get(owner, NOTHING).size

    async def apply(self, *, full: bool) -> int:
        """Write what changed, or else everything; with `full`, then compare. Returns how much had to be repaired.

        Raises:
            RoutingError: as `sync`.
        """
        if self._in_sync:
            # It fails when the table was deleted. And some versions of nft take rules for IPv6 only together with the
            # sets that they look into.
            with suppress(RoutingError):
                await self.sync()
        return await self.resync() if full or not self._in_sync else 0

    async def check(self, fragments: Iterable[RulesetFragment]) -> None:
        """Try a table of these shares alone, without effect.

        Raises:
            RoutingError: when it would be refused.
        """

        def text() -> str:
            trial = Table(self._family, self._name, self._hooks, self._command)
            for number, fragment in enumerate(fragments):
                trial.put(str(number), fragment)
            return "\n".join([*trial._replace_commands(), ""])

        await self._command.check(await offload(self._size, text))

    async def sync(self) -> int:
        """Write what changed; returns how much that was.

        Raises:
            RoutingError: when nothing was written. The next `sync` compares everything.
        """
        if not self._in_sync:
            return await self.resync()
        lines = await offload(self._pending, self._changes)
        if lines:
            await self._write(lines)
        return len(lines)

    async def resync(self) -> int:
        """Rewrite the kernel's table if it differs; returns 0 if it did not.

        Raises:
            RoutingError: as `sync`.
        """
        self._in_sync = False
        await offload(self._pending, self._changes)
        present = await self._command.read(self._family, self._name)
        if await offload(max(self._size, len(present)), self._is_intact, present):
            self._in_sync = True
            return 0
        lines = await offload(self._size, self._replace_commands)
        self._listed = {}
        await self._write(lines)
        present = await self._command.read(self._family, self._name)
        self._listed = await offload(max(self._size, len(present)), _digests_of, present)
        return len(lines)

    def _is_intact(self, present: Collection[Mapping[str, Any]]) -> bool:
        digests = _digests_of(present)
        if any(self._listed.get(part, digest) != digest for part, digest in digests.items()):
            return False
        if is_same := _summary_of(present) == self._desired_summary():
            self._listed = digests
        return is_same

    async def read_sets(self) -> Mapping[str, frozenset[str]]:
        """The keys in each set of the kernel's table, which an earlier process may have written.

        Raises:
            RoutingError: when it cannot be read.
        """
        return _summary_of(await self._command.read(self._family, self._name)).sets

    async def remove(self) -> None:
        """Delete the table if it might exist; `sync` recreates it.

        Raises:
            RoutingError: when that is refused.
        """
        if not self._removed and self._command.installed():
            await self._command.write(f"add table {self._at}\ndelete table {self._at}\n")
        self._removed, self._in_sync = True, False

    async def _write(self, lines: list[str]) -> None:
        appending = self._in_sync and 0 < self._fingerprint_rules < _MAX_FINGERPRINT_RULES
        self._fingerprint_rules = self._fingerprint_rules + 1 if appending else 1
        self._in_sync = self._removed = False
        chain = f"chain {self._at} {_FINGERPRINT}"
        mark = f'add rule {self._at} {_FINGERPRINT} return comment "{self._fingerprint:032x}"'
        emptying = [] if appending else [f"add {chain}", f"flush {chain}"]
        await self._command.write("\n".join([*lines, *emptying, mark, ""]))
        self._in_sync = True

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

    def _desired_summary(self) -> _Summary:
        keys: dict[str, set[str]] = defaultdict(set)
        for name, key in self._elements:
            keys[name].add(key)
        return _Summary(
            f"{self._fingerprint:032x}",
            {name: len(self._chains.get(name, ())) for name in {*self._hooks, *self._chains}},
            {name: frozenset(keys[name]) for name, declared in self._sets.items() if _DYNAMIC not in declared},
        )

    # --- what to write

    def _replace_commands(self) -> list[str]:
        """The commands that replace the table."""
        everything = _Before(dict.fromkeys(self._sets), dict.fromkeys(self._chains), dict.fromkeys(self._elements))
        lines = [f"{verb} table {self._at}" for verb in ("add", "delete", "add")]
        lines += [f"add chain {self._at} {name} {declared}" for name, declared in self._hooks.items()]
        return lines + self._lines(everything)

    def _changes(self) -> list[str]:
        """The commands for what changed since the last call, which count as written then."""
        before, self._before, self._pending = self._before, _Before(), 0
        changed: list[tuple[object, object, object]] = [
            *((name, was, self._sets.get(name)) for name, was in before.sets.items()),
            *((name, was, self._chains.get(name)) for name, was in before.chains.items()),
            *((key, was, _value(self._elements.get(key, {}))) for key, was in before.elements.items()),
        ]
        for part in (*(("chain", name) for name in before.chains), *(("map", name) for name, _ in before.elements)):
            self._listed.pop(part, None)
        self._fingerprint += sum(_hash(name, now) - _hash(name, was) for name, was, now in changed)
        self._fingerprint &= _MASK
        return self._lines(before)

    def _lines(self, before: _Before) -> list[str]:
        """In the order in which each finds what it refers to, and nothing is removed that is referred to."""
        at = self._at
        removed_sets = {name: was for name, was in before.sets.items() if was is not None and name not in self._sets}
        added_sets = [name for name, was in before.sets.items() if was is None and name in self._sets]
        chains = {name: self._chains.get(name) for name, was in before.chains.items() if was != self._chains.get(name)}
        # Plain tuples of text, which the garbage collector does not have to walk.
        removed: list[tuple[str, str, str]] = []
        added: list[tuple[str, str, str]] = []
        for (name, key), was in before.elements.items():
            now = _value(self._elements.get((name, key), {}))
            if was is not None and now != was and name not in removed_sets:
                removed.append((name, key, was))
            if now is not None and now != was:
                added.append((name, key, now))
        return [
            *_element_lines("delete", at, removed),
            *(f"add set {at} {name} {self._sets[name]}" for name in added_sets if _MAP not in self._sets[name]),
            *(f"add map {at} {name} {self._sets[name]}" for name in added_sets if _MAP in self._sets[name]),
            *(
                f"add chain {at} {name}"
                for name, rules in chains.items()
                if rules is not None and name not in self._hooks
            ),
            *(f"flush chain {at} {name}" for name in chains if before.chains[name] is not None),
            *(f"add rule {at} {name} {rule}" for name, rules in chains.items() for rule in rules or ()),
            *_element_lines("add", at, added),
            *(f"delete chain {at} {name}" for name, rules in chains.items() if rules is None),
            *(f"delete set {at} {name}" for name in removed_sets),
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


def _element_lines(verb: str, at: str, elements: Iterable[tuple[str, str, str]]) -> Iterator[str]:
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
        [(kind, body)] = entry.items()
        if kind == "chain":
            chains.setdefault(body["name"], 0)
        elif kind == "rule":
            chains[body["chain"]] = chains.get(body["chain"], 0) + 1
            if body["chain"] == _FINGERPRINT:
                fingerprint = body.get("comment", "")
        elif kind in ("set", "map") and "timeout" not in body.get("flags", ()):
            elements = body.get("elem", ())
            sets[body["name"]] = frozenset(_key(e[0] if kind == "map" else e) for e in elements)
    chains.pop(_FINGERPRINT, None)
    return _Summary(fingerprint, chains, sets)


def _digests_of(objects: Collection[Mapping[str, Any]]) -> dict[_Part, int]:
    """A hash of what `_summary_of` leaves out: the table's flags, each chain's policy and rules, each map's values."""
    digests: dict[_Part, int] = defaultdict(int)
    for entry in objects:
        [(kind, body)] = entry.items()
        if kind == "rule":
            part = "chain", body["chain"]
            digests[part] = hash((digests[part], repr(body.get("expr"))))
        elif kind in ("table", "chain"):
            part = kind, body["name"]
            digests[part] = hash(
                (digests[part], repr([body.get(name) for name in ("flags", "hook", "prio", "policy")]))
            )
        elif kind == "map" and "timeout" not in body.get("flags", ()):
            digests[kind, body["name"]] = hash(frozenset(map(repr, body.get("elem", ()))))
    digests.pop(("chain", _FINGERPRINT), None)
    return dict(digests)


def _key(element: Any) -> str:
    if isinstance(element, dict) and "concat" in element:
        return " . ".join(map(str, element["concat"]))
    if isinstance(element, dict) and "prefix" in element:
        return f"{_key(element['prefix']['addr'])}/{element['prefix']['len']}"
    if isinstance(element, dict) and "range" in element:
        return "-".join(map(_key, element["range"]))
    text = str(element)
    # nft spells some IPv6 addresses with a dotted tail.
    return str(IPv6Address(text)) if text.startswith("::") else text
