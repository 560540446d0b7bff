"""Keeps the restrictions, such as passwords, that a project's file has given its sites. Pure.

`cli.shared.reachability` says which old routes led to the pages of a new route. `up` is refused if the new route
lacks one of their restrictions, unless the file turns that off with `false`. A rollback has no file and must not be
refused, so it adds the restrictions to the earlier route. `openings.py` calls `refuse_losses` for the first case, and
`keep_restrictions` for the second.

A *route* is one Ingress, and its *place* is its host and path. A restriction is *stated* if `x-kybern.https` sets its
key, whether to a value or to `false`. In a `Comparison`, the *rivals* are the old ways to the same pages, and those in
`outdone` kept out a client whom the new route admits.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from msgspec import structs

from cli.compose import naming
from cli.compose.cluster.objects import ObjectName, format_name, name_of
from cli.compose.cluster.revisions import Revision
from cli.compose.cluster.state import State
from cli.compose.convert.conversion import ConvertedProject
from cli.compose.convert.https.ingresses import (
    as_entry,
    backend_of,
    certified_hosts,
    copy_for_place,
    place_of,
    restrictions_in,
)
from cli.compose.convert.https.routes import RESTRICTIONS, STATED, Place
from cli.compose.convert.https.site_keys import FIELD
from cli.compose.draft import kept_workloads
from cli.compose.notes import Note, Weight
from cli.compose.observe.added_by_hand import added_to
from cli.compose.ownership import Document, field_manager
from cli.shared.reachability.gains import compare
from cli.shared.reachability.guards import Guard
from cli.shared.reachability.ways import Door
from kybern.api.records.ingress.ingress_annotations import NGINX
from kybern.api.records.ingress.ingress_order import wildcard_of
from kybern.formatting import kubectl

_IDENTIFYING = {"password", "login"}
# For each kind of guard, the key of `x-kybern.https` that lists who is admitted.
_WIDENED_BY = {Guard.IDENTITY: "password", Guard.ADDRESSES: "allow"}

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


def keep_restrictions(revision: Revision, state: State, present: Objects) -> tuple[Revision, list[Note]]:
    """Return an earlier revision with the restrictions, passwords and certificates of the `present` objects."""
    earlier = {name_of(each): each for each in revision.shared}
    shared, found = dict(earlier), []
    # One Ingress may get the requests for several places (a host and a path). For each Ingress of the revision, this
    # has the annotations that the loop has chosen for those places so far.
    decided = defaultdict[ObjectName, dict[Place, Mapping[str, str]]](dict)
    for comparison in compare(present.values(), [*revision.shared, *revision.documents], {}):
        way, rivals = comparison.way, {each.through: each for each in comparison.rivals if each.door is Door.SITE}
        if way.url is None:
            continue
        place, ingress = Place(*way.url), earlier[way.through]
        sources, route = [_Route.of(present[name]) for name in rivals], _Route.of(ingress)
        # If the same pages are open on another host now, this route reveals nothing new and needs no restriction.
        if not comparison.outdone and len(sources) > 1 and not all(each.kinds for each in sources):
            sources = []
        annotations = _with_restrictions(route, sources, {_WIDENED_BY[guard] for guard in comparison.widened})
        # Shorter paths come first. A longer path needs an Ingress of its own only if its restrictions differ from those
        # that would apply to it, even if it has fewer.
        if place != place_of(ingress) and annotations == _in_force(place, decided[way.through]):
            continue
        # The rollback is going to close a place that has no route now. So its restrictions must not count as covering a
        # longer path.
        is_closed = comparison.is_first and not comparison.is_moved
        decided[way.through] |= {} if is_closed else {place: annotations}
        if is_closed and place != place_of(ingress):
            continue
        changed = {}
        if annotations != route.applied or place != place_of(ingress):
            changed["Ingress", place.ingress] = copy_for_place(ingress, place, annotations)
        name = ("Secret", annotations.get(f"{NGINX}auth-secret", ""))
        # The route keeps the present Secret of users if the revision lacks it, if `x-kybern.https` sets the route's
        # restrictions, or if the earlier Secret would admit other users or passwords.
        is_kept = name not in earlier or STATED in annotations or Guard.IDENTITY in comparison.widened
        if is_kept and (secret := _secret(state, name)) is not None:
            changed[name] = secret
        if any(shared.get(name) != document for name, document in changed.items()):
            shared |= changed
            text = f"{place} keeps its present restrictions and passwords. To change them, edit the file and apply it"
            found.append(Note(way.workload, "https", text, Weight.DATA))
    for name, secret in _renewed_certificates(shared, state):
        shared[name] = secret
        found.append(Note("", format_name(name), "it keeps the present certificate", Weight.DATA))
    return structs.replace(revision, shared=list(shared.values())), found


def _renewed_certificates(
    shared: Mapping[ObjectName, Document], state: State
) -> list[tuple[ObjectName, dict[str, Any]]]:
    """Return the present TLS Secrets that a rollback keeps, because the earlier certificates may have expired.

    A Secret is kept only if it serves all hosts that its earlier version did.
    """
    present, renewed = certified_hosts({**state.last_manifests, **state.owned}.values()), []
    for label, hosts in certified_hosts(shared.values()).items():
        secret = _secret(state, name := ("Secret", label))
        if (
            secret
            and name in shared
            and hosts <= present.get(label, set())
            and secret.get("data") != shared[name].get("data")
        ):
            renewed.append((name, secret))
    return renewed


def _in_force(place: Place, decided: Mapping[Place, Mapping[str, str]]) -> Mapping[str, str] | None:
    """Return the annotations of the route in `decided` that would get the requests for a host and path."""
    for host in (place.host, wildcard_of(place.host)):
        if covering := [each for each in decided if each.covers(place._replace(host=host))]:
            return decided[max(covering, key=lambda each: len(each.path))]
    return None


def _with_restrictions(route: _Route, sources: Sequence[_Route], widened: Collection[str]) -> dict[str, str]:
    """Return an earlier route's annotations with the restrictions of the present routes in `sources`."""
    annotations = dict(route.applied)
    for source in sources:
        # Take each present restriction. One that comes from a Traefik label is rolled back with the service instead,
        # unless its earlier value admits more clients.
        for kind in restrictions_in(source.applied) - (route.kinds - source.stated).difference(widened):
            annotations = {key: value for key, value in annotations.items() if key not in RESTRICTIONS[kind]}
            annotations |= {key: value for key, value in source.applied.items() if key in RESTRICTIONS[kind]}
    if stated := route.stated.union(*(each.stated for each in sources)):
        annotations[STATED] = ",".join(sorted(stated))
    return annotations


def _secret(state: State, name: ObjectName) -> dict[str, Any] | None:
    if name in state.owned:
        return kept_workloads.last_applied(state, state.owned[name])
    return dict(state.last_manifests[name]) if name in state.last_manifests else None
