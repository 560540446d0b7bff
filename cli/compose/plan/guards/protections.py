"""Keeps the passwords, address lists, rate limits and certificates that were added to a project's Ingresses by hand.

An Ingress is named after its host and path, so changing either in the file replaces it. Without this module, the new
Ingress would have only what the file says, and the site would lose those protections.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from cli.compose.cluster.objects import ObjectName, format_name, name_of
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.https.ingresses import as_entry, backend_of, place_of, restrictions_in
from cli.compose.notes import Note, Weight
from cli.compose.observe.added_by_hand import Protection, added_to
from cli.compose.ownership import Document
from kybern.api.records.ingress.ingress_order import wildcard_of
from kybern.formatting import kubectl


@dataclass(frozen=True)
class _Route:
    name: ObjectName
    host: str
    path: str
    service: str
    protection: Protection


def plan(
    converted: ConvertedProject, state: State, removed: Collection[ObjectName], renamed: Mapping[str, str]
) -> tuple[dict[ObjectName, Protection], list[Note]]:
    """Return the hand-added protections that each new Ingress takes over from an existing one, and the notes. Pure.

    A note blocks the deploy if an Ingress with a restriction is deleted and no other route takes that over.
    """
    present = [
        _route(stored, added_to(stored, state.project), renamed)
        for (kind, _), stored in state.owned.items()
        if kind == "Ingress"
    ]
    inherited: dict[ObjectName, Protection] = {}
    passed_on: set[ObjectName] = set()
    notes = []
    for document in converted.shared:
        if document["kind"] != "Ingress" or name_of(document) in state.owned:
            continue
        new = _route(document, Protection(), {})
        sources = _predecessors(new, present, removed)
        passed_on.update(source.name for source in sources)
        if protection := _inheritance(document, new.host, sources):
            inherited[new.name] = protection
            text = f"it gets what was added to {format_name(sources[0].name)} by hand: {protection}"
            notes.append(Note("", format_name(new.name), text, Weight.DATA))
    staying = [route for route in present if route.name not in removed]
    certificates = [entry for each in (*inherited.values(), *(r.protection for r in staying)) for entry in each.tls]
    for old in (route for route in present if route.name in removed):
        if old.protection.annotations and old.name not in passed_on and not _has_twin(old, staying):
            command = kubectl(converted.namespace, "delete", format_name(old.name))
            text = (
                f"it would be removed with what was added by hand ({old.protection}), and no new route clearly takes "
                f"its place. Change one host or service at a time, or give that up with `{command}`"
            )
            if kinds := sorted(restrictions_in(old.protection.annotations)):
                entry = as_entry(place_of(state.owned[old.name]), old.protection.annotations, kinds)
                text += f". In x-kybern.https, it would be `{entry}`"
            notes.append(Note("", format_name(old.name), text, Weight.BLOCKS))
        elif unused := Protection(tls=[entry for entry in old.protection.tls if entry not in certificates]):
            text = f"it is removed, and no other host is listed for {unused}, which was added by hand"
            notes.append(Note("", format_name(old.name), text, Weight.DATA))
    return inherited, notes


def from_parent(converted: ConvertedProject, state: State, parent: State) -> dict[ObjectName, Protection]:
    """Return the hand-added protections that each new Ingress takes over from the parent of a copy or rename. Pure."""
    ingresses = (stored for (kind, _), stored in parent.owned.items() if kind == "Ingress")
    present = [_route(stored, added_to(stored, parent.project), {}) for stored in ingresses]
    inherited = {}
    for document in (each for each in converted.shared if each["kind"] == "Ingress"):
        new = _route(document, Protection(), {})
        sources = _predecessors(new, present, parent.owned)
        # If the parent's routes to the service have different protections, take a protected one rather than none.
        sources = sources or [old for old in present if old.service == new.service and old.protection.annotations][:1]
        if new.name not in state.owned and (protection := _inheritance(document, new.host, sources)):
            inherited[new.name] = protection
    return inherited


def _route(ingress: Document, protection: Protection, renamed: Mapping[str, str]) -> _Route:
    place, service = place_of(ingress), backend_of(ingress)
    return _Route(name_of(ingress), place.host, place.path, renamed.get(service, service), protection)


def _predecessors(new: _Route, present: Sequence[_Route], removed: Collection[ObjectName]) -> list[_Route]:
    """Return the existing routes from which a new route takes its protections.

    All of them have the same annotations.
    """

    def closeness(old: _Route) -> tuple[bool, int, bool, bool]:
        covered = len(old.path) if new.path.startswith(old.path) else 0
        return old.service == new.service, covered, old.name in removed, old.host == new.host

    related = [old for old in present if old.service == new.service or old.host == new.host]
    related = [old for old in related if old.name in removed or new.path.startswith(old.path)]
    closest = [old for old in related if closeness(old) == max(map(closeness, related))]
    if all(old.protection.annotations == closest[0].protection.annotations for old in closest):
        return closest
    # The closest routes have different protections. If all are protected and stay, use the first, so that a service's
    # added host is not its only open one.
    return closest[:1] if all(old.protection.annotations and old.name not in removed for old in closest) else []


def _inheritance(ingress: Document, host: str, sources: Sequence[_Route]) -> Protection:
    """Return the protections of `sources` for a new Ingress, except the file's own and other hosts' certificates."""
    own, names = ingress["metadata"]["annotations"], {host, wildcard_of(host)}
    annotations = {key: value for old in sources for key, value in old.protection.annotations.items() if key not in own}
    tls = [entry for old in sources for entry in old.protection.tls if names.intersection(entry.get("hosts") or names)]
    return Protection(annotations, () if "tls" in ingress["spec"] else tls[:1])


def _has_twin(old: _Route, staying: Sequence[_Route]) -> bool:
    """Return whether a remaining route has the same service, path and protections, as after an interrupted deploy."""
    wanted = (old.service, old.path, old.protection.annotations)
    return any((route.service, route.path, route.protection.annotations) == wanted for route in staying)
