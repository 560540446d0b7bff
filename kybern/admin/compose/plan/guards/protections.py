"""Keeps the passwords, address lists, rate limits and certificates that were added to a project's Ingresses by hand.

An Ingress is named after its host and path, so an edit of either replaces it with one that has only what the file says.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from kybern.admin.compose.cluster.objects import ObjectName, ProjectClient, format_name, name_of
from kybern.admin.compose.cluster.state import State
from kybern.admin.compose.convert.conversion import ConvertedProject
from kybern.admin.compose.convert.https.ingresses import as_entry, backend_of, place_of, restrictions_in
from kybern.admin.compose.draft import keeping
from kybern.admin.compose.notes import Note, Weight
from kybern.admin.compose.ownership import Document
from kybern.api.helpers.ingress_annotations import AUTH_REDIRECTS, NGINX, RATE_LIMIT, options_of
from kybern.api.helpers.ingress_order import wildcard_of
from kybern.formatting import kubectl

# What is passed on must not belong to the project's field manager, whose next apply would remove it.
_MANAGER = "kybern-added-by-hand"
# The annotations that limit clients or tune a restriction, and keep nobody out by themselves.
_LIMITS = (RATE_LIMIT, AUTH_REDIRECTS, f"{NGINX}limit-", f"{NGINX}satisfy", f"{NGINX}force-ssl-redirect")


@dataclass(frozen=True)
class Protection:
    """The restricting annotations and the entries of `spec.tls` that an Ingress does not have from the file."""

    annotations: Mapping[str, str] = field(default_factory=dict)
    tls: Sequence[Document] = ()

    def __bool__(self) -> bool:
        return bool(self.annotations or self.tls)

    def __str__(self) -> str:
        names = sorted(key.removeprefix(NGINX) for key in self.annotations)
        return ", ".join([*names, *(f"the certificate {entry.get('secretName', '')}".strip() for entry in self.tls)])


@dataclass(frozen=True)
class _Route:
    name: ObjectName
    host: str
    path: str
    service: str
    protection: Protection


def added_to(stored: Document, project: str) -> Protection:
    """What others have added to one of the project's objects; nothing unless it is an Ingress. Pure."""
    if stored["kind"] != "Ingress":
        return Protection()
    own = keeping.as_applied(stored, project)
    applied = own["metadata"].get("annotations", {})
    annotations = {
        key: value
        for key, value in stored["metadata"].get("annotations", {}).items()
        if key not in applied and (key.startswith(_LIMITS) or options_of({key: value}).guarded)
    }
    return Protection(annotations, () if "tls" in own.get("spec", ()) else stored["spec"].get("tls", ()))


def plan(
    converted: ConvertedProject, state: State, removed: Collection[ObjectName], renamed: Mapping[str, str]
) -> tuple[dict[ObjectName, Protection], list[Note]]:
    """What each new Ingress takes over, and the notes. A restriction that none takes over stops the apply. Pure."""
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
    """What each new Ingress takes over from the project whose data it is going to serve. Pure."""
    ingresses = (stored for (kind, _), stored in parent.owned.items() if kind == "Ingress")
    present = [_route(stored, added_to(stored, parent.project), {}) for stored in ingresses]
    inherited = {}
    for document in (each for each in converted.shared if each["kind"] == "Ingress"):
        new = _route(document, Protection(), {})
        sources = _predecessors(new, present, parent.owned)
        # Where the routes of a service differ, the new one is rather closed than open.
        sources = sources or [old for old in present if old.service == new.service and old.protection.annotations][:1]
        if new.name not in state.owned and (protection := _inheritance(document, new.host, sources)):
            inherited[new.name] = protection
    return inherited


def _route(ingress: Document, protection: Protection, renamed: Mapping[str, str]) -> _Route:
    place, service = place_of(ingress), backend_of(ingress)
    return _Route(name_of(ingress), place.host, place.path, renamed.get(service, service), protection)


def _predecessors(new: _Route, present: Sequence[_Route], removed: Collection[ObjectName]) -> list[_Route]:
    """The routes that have led to what a new one serves. They all have the same restrictions."""

    def closeness(old: _Route) -> tuple[bool, int, bool, bool]:
        covered = len(old.path) if new.path.startswith(old.path) else 0
        return old.service == new.service, covered, old.name in removed, old.host == new.host

    related = [old for old in present if old.service == new.service or old.host == new.host]
    related = [old for old in related if old.name in removed or new.path.startswith(old.path)]
    closest = [old for old in related if closeness(old) == max(map(closeness, related))]
    if all(old.protection.annotations == closest[0].protection.annotations for old in closest):
        return closest
    # A further host of a service must not be its only open one.
    return closest[:1] if all(old.protection.annotations and old.name not in removed for old in closest) else []


def _inheritance(ingress: Document, host: str, sources: Sequence[_Route]) -> Protection:
    """What the sources pass on, without what the file sets itself, and without the certificates of other hosts."""
    own, names = ingress["metadata"]["annotations"], {host, wildcard_of(host)}
    annotations = {key: value for old in sources for key, value in old.protection.annotations.items() if key not in own}
    tls = [entry for old in sources for entry in old.protection.tls if names.intersection(entry.get("hosts") or names)]
    return Protection(annotations, () if "tls" in ingress["spec"] else tls[:1])


def _has_twin(old: _Route, staying: Sequence[_Route]) -> bool:
    """Whether another host leads to the same place with the same restrictions, as after an interrupted apply."""
    wanted = (old.service, old.path, old.protection.annotations)
    return any((route.service, route.path, route.protection.annotations) == wanted for route in staying)


async def create(client: ProjectClient, ingress: Document, protection: Protection) -> None:
    """Create an Ingress that has a protection from its first moment. Raises StatusError."""
    metadata, tls = ingress["metadata"], {"tls": protection.tls} if protection.tls else {}
    annotations = {**metadata["annotations"], **protection.annotations}
    whole = {**ingress, "metadata": {**metadata, "annotations": annotations}, "spec": {**ingress["spec"], **tls}}
    await client.apply(whole, force=False, manager=_MANAGER)
    await client.apply(ingress, force=False)
    # This leaves the file's fields to the project alone, or their next edit would be a conflict.
    added = {**ingress, "metadata": {"name": metadata["name"], "annotations": protection.annotations}, "spec": tls}
    await client.apply(added, force=False, manager=_MANAGER)
