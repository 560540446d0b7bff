"""Hands the cluster file's description of the nodes to a master, for `kybern cluster up`.

The master stores it, and sets the Nodes' labels and taints (`cli.cluster.host.node_descriptions`). The fields that go
into node.yaml are written by `config_files.py`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from cli.cluster.fleet.access import masters
from cli.cluster.fleet.connection import calling
from cli.cluster.fleet.connection.shell import HostError, Shell, on_all
from cli.cluster.fleet.planning import inventory, record
from cli.cluster.fleet.planning.inventory import Inventory
from cli.cluster.fleet.planning.plan import Machine, Refusal, RefusedError
from cli.cluster.host.calls import Describing
from cli.shared.reporting import Report
from kybern.api.records.nodes.descriptions import Description


@dataclass(slots=True)
class NodeUpkeep:
    """The description of the nodes during one run. Methods raise HostError if the master fails."""

    master: Shell
    context: str
    recorded: record.Record
    # The cluster's description when the run began. It is None if the cluster did not exist, or did not answer.
    stored: Description | None
    report: Report
    # The description to put in force, which `complete` works out.
    description: Description = field(default_factory=Description)
    has_changed: bool = False
    _is_applied: bool = False

    @classmethod
    async def read(
        cls,
        guide: Machine,
        master: Shell,
        wanted: Inventory,
        recorded: record.Record,
        report: Report,
        *,
        must_answer: bool,
    ) -> NodeUpkeep:
        """Ask the master `guide` for the cluster's description. The cluster may need the plan's steps to answer."""
        context, stored = masters.own_context(master, wanted), None
        if guide.member and not {"kybern-store", "kybern-master"} & set(guide.member.stopped):
            try:
                stored = await calling.ask(master, "described-nodes", Description, context)
            except HostError:
                if must_answer:
                    raise
        return cls(master, context, recorded, stored, report)

    @property
    def earlier(self) -> list[Description]:
        """The descriptions of the last finished run and of the last that began. They differ after an interruption."""
        return [self.recorded.nodes, *([self.stored] if self.stored is not None else ())]

    @property
    def _is_used(self) -> bool:
        return any(each != Description() for each in (self.description, *self.earlier))

    def complete(self, wanted: Inventory, loaded: Inventory | None) -> Inventory:
        """Return the inventory with the fields that the file `loaded` cannot have had, and note its description."""
        known = record.without_removed(self.earlier[-1], self.recorded)
        wanted = inventory.completed(wanted, loaded, known)
        self.description = record.description_for(wanted, known)
        return wanted

    async def require_support(self, machines: Sequence[Machine], shells: Mapping[str, Shell], version: str) -> None:
        """Legacy (0.6.0): its masters would let a node register without its taints. Raises RefusedError for those."""
        if not self._is_used:
            return
        others = [m.name for m in machines if m.is_master and m.member and m.facts.version != version]
        answers = await on_all(calling.ask(shells[name], "abilities", list[str], ["describe-nodes"]) for name in others)
        older = [name for name, answer in zip(others, answers, strict=True) if not answer]
        if older and self.description == Description():
            # The cluster was downgraded, and its file no longer has the fields.
            self._is_applied = True
        elif older:
            problem = "its Kybern is too old for the fields labels, taints, max_pods and allowed_unsafe_sysctls"
            raise RefusedError(Refusal(name, problem, "run `kybern cluster upgrade` first") for name in older)

    async def apply(self) -> None:
        """Put the description in force, once. Nodes that register afterwards get it from the API server."""
        if self._is_used and not self._is_applied:
            self.has_changed = await self._ask(dry_run=False) or self.description != self.earlier[-1]
            self._is_applied = True

    async def preview(self, machines: Sequence[Machine]) -> None:
        """Report what `apply` would change, and what each new machine would get."""
        if self._is_used and self.stored is not None:
            await self._ask(dry_run=True)
        for machine in (machine for machine in machines if machine.member is None or self.stored is None):
            fields = self.description.of(machine.name)
            entries = [
                *(f"the label {key}={value}" for key, value in fields.labels.items()),
                *(f"the taint {taint}" for taint in fields.taints),
                *([f"max_pods {fields.max_pods}"] if fields.max_pods else ()),
                *(f"the unsafe sysctl {pattern}" for pattern in fields.allowed_unsafe_sysctls),
            ]
            if entries:
                self.report(f"{machine.name}: would have {', '.join(entries)}")

    async def _ask(self, *, dry_run: bool) -> bool:
        """Make the call, report the changes of Nodes, and return whether there are any."""
        argument = Describing(self.context, self.description, dry_run)
        changes = await calling.ask(self.master, "describe-nodes", list[tuple[str, str]], argument)
        for name, phrase in changes:
            self.report(f"{name}: would be {phrase}" if dry_run else f"{name}: {phrase}")
        return bool(changes)
