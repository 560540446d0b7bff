"""The iptables backend: reads with one `iptables-save`, writes with one `iptables-restore --noflush`.

What is written is one transaction per table: packets see the rules before or after it, and nothing in between.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from typing_extensions import override

from kybern import reasons
from kybern.key import Key
from kybern.problems import problems
from node.findings import restart_agent, warning
from node.network.ipam import Address
from node.network.linux.commands import offload, run_tool
from node.network.settings import NetworkSettings
from node.proxy.base_rules import HOOKS, compile_base
from node.proxy.interface import RoutingBackend, RoutingError
from node.proxy.iptables_rules import compile_service
from node.proxy.model import PortRoute
from node.proxy.rules import PREFIX, Chain, Compiled, Hook, Ruleset

log = logging.getLogger(__name__)


Rules = tuple[str, ...]

# Where there may be chains of ours.
TABLES = ("nat", "filter")
# The legacy tools wait this many seconds for the lock that they share.
_LOCK_WAIT = "10"
_PROBE = Chain("filter", PREFIX + "PROBE")
_JUMP = re.compile(rf"-[jg] {re.escape(PREFIX)}\S+$")


class Iptables(Protocol):
    """The two commands."""

    async def save(self) -> str:
        """All tables, as iptables-save prints them."""
        ...

    async def restore(self, text: str) -> None:
        """Hand the text to iptables-restore, without flushing the tables.

        Raises:
            RoutingError: when the command fails; nothing of the text is in force then.
        """
        ...

    async def check(self, text: str) -> None:
        """As `restore`, but nothing takes effect."""
        ...


class IptablesCommands(Iptables):
    """Runs the commands of this host, in this process's network namespace: those of `iptables` or `ip6tables`."""

    def __init__(self, program: str = "iptables") -> None:
        self._program = program

    @override
    async def save(self) -> str:
        return await run_tool("", f"{self._program}-save", package="iptables")

    @override
    async def restore(self, text: str) -> None:
        await run_tool(text, f"{self._program}-restore", "--noflush", "--wait", _LOCK_WAIT, package="iptables")

    @override
    async def check(self, text: str) -> None:
        command = (f"{self._program}-restore", "--test", "--noflush", "--wait", _LOCK_WAIT)
        await run_tool(text, *command, package="iptables")


@dataclass
class Saved:
    """What iptables-save printed: our chains, and the rules elsewhere that lead into chains with our prefix."""

    chains: dict[Chain, Rules] = field(default_factory=dict)
    hooks: list[Hook] = field(default_factory=list)
    # The first rule of each chain that is not ours.
    first: set[Hook] = field(default_factory=set)


def parse_saved(text: str, tables: Collection[str]) -> Saved:
    """Read the output of iptables-save."""
    rules: dict[Chain, list[str]] = {}
    hooks: list[Hook] = []
    first: dict[Chain, Hook] = {}
    table = ""
    for line in text.splitlines():
        if line.startswith("*"):
            table = line[1:]
        elif table not in tables:
            continue
        elif line.startswith(":" + PREFIX):
            rules[Chain(table, line[1:].split(" ", 1)[0])] = []
        elif line.startswith("-A "):
            _, name, rule = (line + " ").split(" ", 2)
            chain = Chain(table, name)
            if name.startswith(PREFIX):
                rules.setdefault(chain, []).append(rule[:-1])
                continue
            hook = Hook(chain, rule[:-1])
            first.setdefault(chain, hook)
            if _JUMP.search(hook.rule):
                hooks.append(hook)
    return Saved({chain: tuple(chain_rules) for chain, chain_rules in rules.items()}, hooks, set(first.values()))


@dataclass(frozen=True)
class Changes:
    """What to write."""

    # Chains that are made, or emptied, and get these rules.
    written: Mapping[Chain, Rules] = field(default_factory=dict)
    # Rules that chains get in addition to those that they have.
    appended: Mapping[Chain, Sequence[str]] = field(default_factory=dict)
    # Chains to delete.
    removed: Collection[Chain] = ()
    # Rules of the system's chains to insert at the top, and to delete.
    hooked: Sequence[Hook] = ()
    unhooked: Sequence[Hook] = ()

    def __len__(self) -> int:
        return len(self.written) + len(self.appended) + len(self.removed) + len(self.hooked) + len(self.unhooked)


def restore_text(changes: Changes) -> str:
    """The changes as input of `iptables-restore --noflush`."""
    lines: list[str] = []
    tables = {chain.table for chain in (*changes.written, *changes.appended, *changes.removed)}
    tables |= {hook.chain.table for hook in (*changes.hooked, *changes.unhooked)}
    for table in sorted(tables):
        lines.append(f"*{table}")
        # Declaring a chain makes it, or empties it.
        emptied = sorted(c.name for c in (*changes.written, *changes.removed) if c.table == table)
        lines += [f":{name} - [0:0]" for name in emptied]
        lines += [f"-D {h.chain.name} {h.rule}" for h in changes.unhooked if h.chain.table == table]
        for chain, rules in (*changes.written.items(), *changes.appended.items()):
            if chain.table == table:
                lines += [f"-A {chain.name} {rule}" for rule in rules]
        lines += [f"-I {h.chain.name} 1 {h.rule}" for h in changes.hooked if h.chain.table == table]
        lines += [f"-X {chain.name}" for chain in sorted(changes.removed) if chain.table == table]
        lines.append("COMMIT")
    return "\n".join(lines) + "\n" if lines else ""


class IptablesRouting(RoutingBackend):
    """Implements `RoutingBackend`. `base` are the rules that hold without any Service, `hooks` lead into them."""

    def __init__(
        self,
        settings: NetworkSettings,
        commands: Iptables | None = None,
        *,
        base: Callable[[NetworkSettings, Collection[Address]], Compiled] = compile_base,
        hooks: Sequence[Hook] = HOOKS,
    ) -> None:
        self._settings = settings
        self._base = base
        self._hooks = hooks
        self._commands: Iptables = commands or IptablesCommands()
        self._ruleset = Ruleset()
        # False until the kernel's rules are known to match the book, apart from its dirty chains.
        self._in_sync = False
        # Chains that this iptables prints differently from how we write them, in both forms.
        self._spelling: dict[Chain, tuple[Rules, Rules]] = {}
        # Whether the kernel knows SCTP; asked as soon as a Service needs it. The Services that do, with all routes.
        self._sctp: bool | None = None
        self._sctp_services: dict[Key, Sequence[PortRoute]] = {}
        self.set_nodes(())

    @override
    def set_nodes(self, addresses: Collection[Address]) -> None:
        self._ruleset.put("base", self._base(self._settings, addresses))

    @override
    def set_service(self, service: Key, routes: Sequence[PortRoute]) -> None:
        self._sctp_services.pop(service, None)
        if any(route.protocol == "sctp" for route in routes):
            self._sctp_services[service] = routes
        self._ruleset.put(f"service {service}", self._compile(routes))

    def _compile(self, routes: Sequence[PortRoute]) -> Compiled:
        usable = [route for route in routes if route.protocol != "sctp" or self._sctp is not False]
        return compile_service(usable, self._settings.pods, self._settings.services)

    @override
    async def check(self, services: Mapping[Key, Sequence[PortRoute]]) -> None:
        def text() -> str:
            book = Ruleset()
            book.put("base", self._base(self._settings, ()))
            for service, routes in services.items():
                book.put(f"service {service}", self._compile(routes))
            return restore_text(Changes(written={chain: book.rules(chain) or () for chain in book.chains()}))

        await self._commands.check(await offload(self._ruleset.size, text))

    @override
    async def sync(self) -> int:
        if not self._in_sync:
            return await self.resync()
        await self._check_sctp()
        changes = await offload(self._ruleset.pending_size(), self._pending)
        await self._write(changes)
        return len(changes)

    def _pending(self) -> Changes:
        delta = self._ruleset.take_delta()
        desired = {chain: self._ruleset.rules(chain) for chain in delta.changed}
        return Changes(
            written={c: rules for c, rules in desired.items() if rules is not None and c not in delta.added},
            # Appending takes a millisecond or two. Rewriting a chain takes ten times as long, because the kernel waits
            # for all readers before it frees the old rules.
            appended=delta.added,
            removed=[chain for chain, rules in desired.items() if rules is None],
        )

    @override
    async def resync(self) -> int:
        first = not self._in_sync
        self._in_sync = False
        await self._check_sctp()
        self._ruleset.take_delta()
        changes = await offload(self._ruleset.size, self._differences, await self._saved())
        await self._write(changes)
        if changes.written and not first:
            # Repaired: were they changed, or does this iptables spell them in another way?
            await offload(self._ruleset.size, self._learn_spelling, changes.written, await self._saved())
        return len(changes)

    async def _check_sctp(self) -> None:
        """Do without SCTP where the kernel does not know it: one rule that it refuses would keep out all the others."""
        if self._sctp_services and self._sctp is False:
            _report_sctp()
        elif self._sctp is False:
            problems().resolve(reasons.SCTP_UNSUPPORTED)
        if not self._sctp_services or self._sctp is not None:
            return
        self._sctp = await self._accepts("sctp")
        if not self._sctp:
            if not await self._accepts("tcp"):
                self._sctp = None
                raise RoutingError("iptables-restore takes no rules at all")
            log.warning("this kernel's packet filter does not know SCTP: ports of that protocol are not routed")
            _report_sctp()
            for service, routes in list(self._sctp_services.items()):
                self.set_service(service, routes)

    async def _accepts(self, protocol: str) -> bool:
        rule = f"-p {protocol} -m {protocol} --dport 1 -j RETURN"
        try:
            await self._commands.restore(restore_text(Changes(written={_PROBE: (rule,)})))
            await self._commands.restore(restore_text(Changes(removed=[_PROBE])))
        except RoutingError as error:
            log.debug("%s", error)
            return False
        return True

    def _differences(self, saved: Saved) -> Changes:
        desired = {chain: self._ruleset.rules(chain) or () for chain in self._ruleset.chains()}
        # Docker also inserts its rules at the top, on every start. The order must not depend on who wrote last.
        settled = {hook for hook in self._hooks if hook in saved.first and saved.hooks.count(hook) == 1}
        return Changes(
            written={chain: rules for chain, rules in desired.items() if not self._is_current(chain, rules, saved)},
            removed=[chain for chain in saved.chains if chain not in desired],
            hooked=[hook for hook in self._hooks if hook not in settled],
            unhooked=[hook for hook in saved.hooks if hook not in settled],
        )

    def _is_current(self, chain: Chain, rules: Rules, saved: Saved) -> bool:
        present = saved.chains.get(chain)
        if present is not None and self._ruleset.is_set(chain):
            present = tuple(sorted(present))
        return present == rules or (present is not None and self._spelling.get(chain) == (rules, present))

    def _learn_spelling(self, written: Mapping[Chain, Rules], saved: Saved) -> None:
        for chain, rules in written.items():
            present = saved.chains.get(chain)
            if present is not None and present != rules and len(present) == len(rules):
                if self._ruleset.is_set(chain):
                    present = tuple(sorted(present))
                self._spelling[chain] = (rules, present)

    async def _saved(self) -> Saved:
        text = await self._commands.save()
        return await offload(text.count("\n"), parse_saved, text, TABLES)

    async def _write(self, changes: Changes) -> None:
        if len(changes):
            self._in_sync = False
            size = sum(map(len, (*changes.written.values(), *changes.appended.values()))) + len(changes.removed)
            await self._commands.restore(await offload(size, restore_text, changes))
            log.debug("iptables: %d chains written, %d removed", len(changes.written), len(changes.removed))
        self._in_sync = True


def _report_sctp() -> None:
    cause = "The node does not route the SCTP ports of Services, because its packet filter does not know SCTP."
    problems().report(warning(reasons.SCTP_UNSUPPORTED, cause, restart_agent("load the kernel's module xt_sctp")))
