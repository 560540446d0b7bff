"""Keeps the restrictions, such as passwords, that a project's file has given its sites. Pure.

`cli.shared.reachability` says which old routes led to the pages of a new route. `up` is refused if the new route
lacks one of their restrictions, unless the file turns that off with `false`.

A *route* is one Ingress, and its *place* is its host and path. A restriction is *stated* if `x-kybern.https` sets its
key, whether to a value or to `false`. In a `Comparison`, `outdone` has the old ways to the same pages that kept out a
client whom the new route admits.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from cli.compose import naming
from cli.compose.cluster.objects import ObjectName, format_name, name_of
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.https.ingresses import (
    as_entry,
    backend_of,
    place_of,
    restrictions_in,
)
from cli.compose.convert.https.routes import RESTRICTIONS, STATED, Place
from cli.compose.convert.https.site_keys import FIELD
from cli.compose.notes import Note, Weight
from cli.compose.observe.added_by_hand import added_to
from cli.compose.ownership import Document, field_manager
from cli.shared.reachability.gains import compare
from cli.shared.reachability.ways import Door
from kybern.formatting import kubectl

_IDENTIFYING = {"password", "login"}

Objects = Mapping[ObjectName, Document]


@dataclass(frozen=True)
class _Route:
    """The restrictions of one Ingress, by the keys of `x-kybern.https`."""

    # The annotations from the file, and those that others have added.
    applied: Mapping[str, str]
    by_hand: Mapping[str, str]

    @classmethod
    def of(cls, ingress: Document) -> _Route:
        metadata = ingress["metadata"]
        project = metadata.get("labels", {}).get(naming.PROJECT, "")
        by_hand = added_to(ingress, project).annotations if "managedFields" in metadata else {}
        return cls(
            {key: value for key, value in metadata.get("annotations", {}).items() if key not in by_hand}, by_hand
        )

    @property
    def kinds(self) -> set[str]:
        return restrictions_in({**self.applied, **self.by_hand})

    @property
    def stated(self) -> set[str]:
        return set(self.applied.get(STATED, "").split(",")) - {""}


def refuse_losses(before: Objects, after: Objects, renamed: Mapping[str, str]) -> list[Note]:
    """Return a blocking note for each restriction that a site would lose, unless the file sets it to `false`."""
    pairs, notes = set(), []
    for gain in compare(before.values(), after.values(), renamed):
        if gain.way.url is None or not gain.lost:
            continue
        route = _Route.of(after[gain.way.through])
        # The kinds that the new route has or turns off. A password and a login count as replacing each other.
        settled = route.kinds | route.stated | (_IDENTIFYING if route.kinds & _IDENTIFYING else set())
        for through in (each.through for each in gain.outdone if each.door is Door.SITE):
            source = _Route.of(before[through])
            # Only restrictions from `x-kybern.https` or added by hand count. Traefik's labels cannot say `false`, so
            # removing a label is enough.
            lost = sorted(((source.kinds & source.stated) | restrictions_in(source.by_hand)) - settled)
            if lost and (pair := (gain.way.through, through)) not in pairs:
                pairs.add(pair)
                place = Place(*gain.way.url)
                lines = as_entry(place, {**source.applied, **source.by_hand}, lost)
                off = ", ".join(f"{kind}: false" for kind in lost)
                text = f"{place} would lose its {' and '.join(lost)}. Write `{lines}`, or with `{off}` to do without"
                notes.append(Note(gain.way.workload, FIELD, text, Weight.BLOCKS))
    return list(dict.fromkeys(notes))


def note_left_by_hand(converted: ConvertedProject, state: State) -> Iterator[Note]:
    """Yield a note for each restriction that the file turns off or changes, while annotations added by hand remain.

    Server-side apply does not remove an annotation that another manager has set too.
    """
    for ingress in (each for each in converted.shared if each["kind"] == "Ingress" and name_of(each) in state.owned):
        rule, metadata = _Route.of(ingress), state.owned[name_of(ingress)]["metadata"]
        others = (
            e.get("fieldsV1", {}) for e in metadata["managedFields"] if e["manager"] != field_manager(state.project)
        )
        held = {
            key.removeprefix("f:") for each in others for key in each.get("f:metadata", {}).get("f:annotations", ())
        }
        left = {k: v for k, v in metadata.get("annotations", {}).items() if k in held and k not in rule.applied}
        for kind in sorted(rule.stated & RESTRICTIONS.keys()):
            if keys := [f"{k}-" for k, v in left.items() if k in RESTRICTIONS[kind] or kind in restrictions_in({k: v})]:
                command = kubectl(converted.namespace, "annotate", format_name(name_of(ingress)), *keys)
                text = f"{place_of(ingress)} still has what was added by hand for `{kind}`. `{command}` removes that"
                yield Note(backend_of(ingress), FIELD, text, Weight.DATA)
