"""Finds the requests that a restriction covers now, and that new routes would let through without it. Pure.

An apply stops at such a gap, unless the file gives the restriction up with `false`. A rollback has no file, and must
not stop, so it closes the gap.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from msgspec import structs

from kybern.admin.compose.cluster.objects import ObjectName, format_name, images_of, name_of
from kybern.admin.compose.cluster.revisions import Revision
from kybern.admin.compose.cluster.state import State
from kybern.admin.compose.convert.conversion import ConvertedProject
from kybern.admin.compose.convert.https.ingresses import (
    as_entry,
    backend_of,
    certified_hosts,
    moved,
    place_of,
    restrictions_in,
)
from kybern.admin.compose.convert.https.routes import REDIRECT, RESTRICTIONS, STATED, Place
from kybern.admin.compose.convert.https.site_keys import FIELD
from kybern.admin.compose.draft import keeping
from kybern.admin.compose.notes import Note, Weight
from kybern.admin.compose.observe import added_by_hand
from kybern.admin.compose.observe.added_by_hand import Protection
from kybern.admin.compose.ownership import Document, field_manager
from kybern.api.helpers.ingress_annotations import NGINX
from kybern.api.helpers.ingress_order import wildcard_of
from kybern.formatting import kubectl

_IDENTIFYING = {"password", "login"}


@dataclass(frozen=True)
class _Rule:
    place: Place
    service: str
    # The annotations from the file, and those from elsewhere.
    applied: Mapping[str, str]
    by_hand: Mapping[str, str] = field(default_factory=dict)

    @property
    def kinds(self) -> set[str]:
        return restrictions_in({**self.applied, **self.by_hand})

    @property
    def stated(self) -> set[str]:
        return set(self.applied.get(STATED, "").split(","))


class _Rules:
    """The routes that lead to services. A redirect shows nothing of one."""

    def __init__(self, rules: Iterable[_Rule]) -> None:
        self.all = [rule for rule in rules if REDIRECT not in rule.applied]
        self.of_service: dict[str, list[_Rule]] = defaultdict(list)
        self._of_host: dict[str, list[_Rule]] = defaultdict(list)
        for rule in sorted(self.all, key=lambda rule: (-len(rule.place.path), not rule.place.exact)):
            self.of_service[rule.service].append(rule)
            self._of_host[rule.place.host].append(rule)

    def serving(self, place: Place) -> _Rule | None:
        return next((rule for rule in self._of_host.get(place.host, ()) if rule.place.covers(place)), None)

    def answering(self, place: Place) -> _Rule | None:
        return self.serving(place) or self.serving(place._replace(host=wildcard_of(place.host)))


def _rule(ingress: Document, by_hand: Protection, renamed: Mapping[str, str]) -> _Rule:
    service, annotations = backend_of(ingress), ingress["metadata"].get("annotations", {})
    applied = {key: value for key, value in annotations.items() if key not in by_hand.annotations}
    return _Rule(place_of(ingress), renamed.get(service, service), applied, by_hand.annotations)


def _added(state: State) -> dict[ObjectName, Protection]:
    return {name: added_by_hand.added_to(stored, state.project) for name, stored in state.owned.items()}


def _present(state: State, renamed: Mapping[str, str]) -> list[_Rule]:
    """After `down`, only the history has the routes."""
    added, documents = _added(state), {**state.last_manifests, **state.owned}
    return [_rule(d, added.get(name, Protection()), renamed) for name, d in documents.items() if name[0] == "Ingress"]


def _earlier(rule: _Rule, old: _Rules, new: _Rules, services: Collection[str]) -> list[_Rule]:
    """The old rules of a rule's service. One that had none may be another's new name, or a proxy in front of it."""
    if rule.service in old.of_service:
        return old.of_service[rule.service]
    ended = [each for each in old.all if each.service not in new.of_service]
    replaced = {each.service for each in ended if new.answering(each.place) in new.of_service[rule.service]}
    return [each for each in ended if (each.service in replaced if replaced else each.service not in services)]


def _successions(old: _Rules, new: _Rules, services: Collection[str]) -> Iterator[tuple[Place, _Rule, list[_Rule]]]:
    """Each place where a rule begins or has begun, its new rule, and the old rules that have led to the same."""
    for rule in new.all:
        earlier = _earlier(rule, old, new, services)
        begun = [each.place for each in earlier]
        places = dict.fromkeys([rule.place, *(each._replace(host=rule.place.host) for each in begun), *begun])
        for place in (place for place in places if new.answering(place) is rule):
            here = old.serving(place)
            if here is not None and here in earlier:
                yield place, rule, [here]
                continue
            same = [each for each in earlier if old.serving(place._replace(host=each.place.host)) is each] or earlier
            # What stays open on another host is not revealed by this one.
            is_open = any(not each.kinds and new.serving(each.place) is not None for each in same)
            yield place, rule, [*([] if is_open else same), *([here] if here and place == rule.place else [])]


def notes(
    converted: ConvertedProject,
    states: Sequence[State],
    renamed: Mapping[str, str],
    inherited: Mapping[ObjectName, Protection],
) -> list[Note]:
    """A blocking note for each gap. The first of the `states` is the project's, and a second one its parent's."""
    added = {**_added(states[0]), **inherited}
    ingresses = (each for each in converted.shared if each["kind"] == "Ingress")
    new = _Rules(_rule(each, added.get(name_of(each), Protection()), {}) for each in ingresses)
    old = _Rules(rule for state in states for rule in _present(state, renamed))
    found = list(_left_by_hand(converted, states[0]))
    for place, rule, sources in _successions(old, new, converted.services):
        settled = rule.kinds | rule.stated | (_IDENTIFYING if rule.kinds & _IDENTIFYING else set())
        for source in sources:
            # Traefik's labels have no way to say `false`, so to remove one of them is enough.
            binding = (source.kinds & source.stated) | restrictions_in(source.by_hand)
            if lost := sorted(binding - settled):
                lines = as_entry(place, {**source.applied, **source.by_hand}, lost)
                off = ", ".join(f"{kind}: false" for kind in lost)
                text = f"{place} would lose its {' and '.join(lost)}. Write `{lines}`, or with `{off}` to do without"
                found.append(Note(rule.service, FIELD, text, Weight.BLOCKS))
    return list(dict.fromkeys(found))


def _left_by_hand(converted: ConvertedProject, state: State) -> Iterator[Note]:
    """An apply removes no annotation that somebody else has set too, so the file does not tell the whole truth."""
    for ingress in (each for each in converted.shared if each["kind"] == "Ingress" and name_of(each) in state.owned):
        rule, metadata = _rule(ingress, Protection(), {}), state.owned[name_of(ingress)]["metadata"]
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
                text = f"{rule.place} still has what was added by hand for `{kind}`. `{command}` removes that"
                yield Note(rule.service, FIELD, text, Weight.DATA)


def kept_in(revision: Revision, state: State) -> tuple[Revision, list[Note]]:
    """An earlier revision with the restrictions, passwords and certificates that the file has brought since."""
    shared = {name_of(each): each for each in revision.shared}
    ingresses = {place_of(each): each for each in revision.shared if each["kind"] == "Ingress"}
    new = _Rules(_rule(each, Protection(), {}) for each in ingresses.values())
    old = _Rules(replace(rule, by_hand={}) for rule in _present(state, {}))
    found = []
    for place, rule, sources in _successions(old, new, images_of(revision.documents)):
        annotations = _with_restrictions(rule, sources)
        changed = {}
        # A path that is open below a restricted one needs a rule of its own too.
        if annotations != rule.applied or (place != rule.place and any(each.stated - {""} for each in sources)):
            ingress = moved(ingresses[rule.place], place, annotations)
            changed[name_of(ingress)] = ingress
        name = ("Secret", annotations.get(f"{NGINX}auth-secret", ""))
        if (name not in shared or STATED in annotations) and (secret := _secret(state, name)) is not None:
            changed[name] = secret
        if any(shared.get(name) != document for name, document in changed.items()):
            shared |= changed
            text = f"{place} keeps its present restrictions and passwords. To change them, edit the file and apply it"
            found.append(Note(rule.service, "https", text, Weight.DATA))
    for name, secret in _renewed_certificates(shared, state):
        shared[name] = secret
        found.append(Note("", format_name(name), "it keeps the present certificate", Weight.DATA))
    return structs.replace(revision, shared=list(shared.values())), found


def _renewed_certificates(
    shared: Mapping[ObjectName, Document], state: State
) -> list[tuple[ObjectName, dict[str, Any]]]:
    """The present Secrets that serve all hosts of their earlier versions, which may have expired."""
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


def _with_restrictions(rule: _Rule, sources: Sequence[_Rule]) -> dict[str, str]:
    annotations = dict(rule.applied)
    for source in sources:
        # The value of a label goes back with the rest of the service.
        for kind in source.kinds - (rule.kinds - source.stated):
            annotations = {key: value for key, value in annotations.items() if key not in RESTRICTIONS[kind]}
            annotations |= {key: value for key, value in source.applied.items() if key in RESTRICTIONS[kind]}
    if stated := rule.stated.union(*(each.stated for each in sources)) - {""}:
        annotations[STATED] = ",".join(sorted(stated))
    return annotations


def _secret(state: State, name: ObjectName) -> dict[str, Any] | None:
    if name in state.owned:
        return keeping.last_applied(state, state.owned[name])
    return dict(state.last_manifests[name]) if name in state.last_manifests else None
