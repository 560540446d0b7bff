"""Keeps the source ranges, and the like, that were added by hand to the Services of published ports. Pure.

Such a Service is named after its Compose service. So a renamed service, a renamed project, and a port that passes to
another service all get a new one, which would be open to everybody.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from cli.compose.cluster.objects import ObjectName, format_name, name_of, selected_by
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.notes import Note, Weight
from cli.compose.observe.added_by_hand import Protection, added_to, is_balancer, shares_a_port
from cli.compose.ownership import Document
from kybern.formatting import kubectl


def plan(
    converted: ConvertedProject, states: Sequence[State], removed: Collection[ObjectName], renamed: Mapping[str, str]
) -> tuple[dict[ObjectName, Protection], list[Note]]:
    """Return the protections that each new Service takes over, and a blocking note for each that would be lost.

    `states` has the project's state, followed by its parent's for a rename.
    """
    own, inherited, notes = states[0], dict[ObjectName, Protection](), []
    for state in states:
        for name, old in state.owned.items():
            if name[0] != "Service" or not (protection := added_to(old, state.project)):
                continue
            heirs = [name_of(each) for each in converted.shared if _succeeds(each, old, renamed)]
            for heir in (each for each in heirs if each not in own.owned):
                if inherited.setdefault(heir, protection) == protection:
                    text = f"it gets what was added to {format_name(name)} by hand: {protection}"
                    notes.append(Note("", format_name(heir), text, Weight.DATA))
            has = (inherited.get(each) or added_to(own.owned[each], own.project) for each in heirs)
            ends = state is not own or name in removed
            if any(each != protection for each in has) or (ends and not heirs):
                command = kubectl(state.namespace, "delete", format_name(name))
                text = (
                    f"its ports would lose what was added by hand ({protection}). Add that to the Service which gets "
                    f"them, or give it up with `{command}`"
                )
                notes.append(Note("", format_name(name), text, Weight.BLOCKS))
    return inherited, notes


def _succeeds(new: Document, old: Document, renamed: Mapping[str, str]) -> bool:
    """Return whether `new` publishes the service of `old`, or one of its ports."""
    if not (is_balancer(new) and is_balancer(old)):
        return False
    service = selected_by(old) or ""
    return selected_by(new) == renamed.get(service, service) or shares_a_port(new, old)
