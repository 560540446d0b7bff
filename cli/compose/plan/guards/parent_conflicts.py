"""Checks a project that is a copy or a rename of another, its parent, for lost data and shared folders. Pure.

`demands.py` calls `notes` for each deploy. `taken` says what the deploy takes over from the parent, and is None for
most deploys. The parent's `phase` is empty once the rename or copy has finished, and is `filling` as long as the claims
lack their files. The parent of a copy is called its *original*. A *place* here is a node's folder or a network share.
Neither is copied, so two projects that mount one would write to the same files.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterable, Iterator

from cli.compose.cluster.objects import POLICY, format_name
from cli.compose.cluster.parents import Inheritance
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service import anonymous
from cli.compose.draft.options import Consent
from cli.compose.mounted import COPY_PREFIX
from cli.compose.notes import Note, Weight
from cli.compose.observe.added_by_hand import Protection
from cli.compose.ownership import Document
from kybern.backups.restore.per_node_volumes import FOLDER
from kybern.claims.folders import folders_in
from kybern.claims.users import users_in
from kybern.formatting import claim_argument, printable, several


def notes(converted: ConvertedProject, state: State, taken: Inheritance | None, consent: Consent) -> Iterator[Note]:
    """Yield the notes about a project's parent. Every deploy is checked, because a copy always remains a copy."""
    if taken is None and (parent := state.record.parent) is not None and parent.phase:
        text = f"`up {shlex.quote(parent.option)}` has not finished. Whoever has typed it can type it again"
        yield Note("", "volumes", f"{text}; `down --volumes --all-data` gives it up", Weight.BLOCKS)
    # After a rename, the old project's claims are annotated as moved out. Network shares and node folders cannot be, so
    # the old project is refused here if it would write to any.
    if state.record.renamed_to and not consent.no_data and any(_places(each.document for each in converted.workloads)):
        text = f"the project was renamed to {printable(state.record.renamed_to)}, which writes to the same folders"
        yield Note("", "volumes", f"{text}. Use the new name, or take that down and add --no-data", Weight.BLOCKS)
    if (state.saved or state.record).original:
        yield from _shared_places(converted, state, consent.share)
    if taken is not None and taken.parent.phase == "filling":
        yield from _left_behind(converted, state, taken, consent.leave_behind)
    if taken is not None and taken.parent.phase and not taken.state.owned:
        text = f"{taken.parent} is gone, so this continues with the files that have come from it"
        yield Note("", "volumes", f"{text}, and may lack what was added by hand, such as passwords", Weight.DATA)
    if taken is not None and taken.is_repeated and (old := sorted({*taken.due}.difference(consent.copy_again))):
        text = (
            f"{taken.parent} was renamed to this project before, and lacks whatever was written since. "
            f"`kybern volume trash` and `kybern backup volume list {claim_argument(converted.namespace, old[0])}` may "
            "have that. "
            f"{' '.join(f'--copy-again {claim}' for claim in old)} takes the older data"
        )
        yield Note("", "volumes", text, Weight.BLOCKS)


def refuse_lacking_secrets(original: Inheritance, inherited: Iterable[Protection]) -> Iterator[Note]:
    """Yield a blocking note for each Secret of the original that a copy's new route needs, and that the copy lacks.

    Only the project's record names the original here, and a tenant can write that record. So it may stop a command, but
    it must never make an administrator's command copy another namespace's Secrets.
    """
    for name in sorted({name for each in inherited for name in each.names if ("Secret", name) in original.by_hand}):
        text = (
            f"a site of the copy needs the Secret {name}, which was added to {original.parent} by hand. Create it "
            f"in the copy's namespace too, or make the copy anew with --copy-from {original.parent}"
        )
        yield Note("", "https", text, Weight.BLOCKS)


def _made_by_hand(converted: ConvertedProject, taken: Inheritance) -> Iterator[tuple[str, str]]:
    """Yield the parent's hand-made restrictions and routes that the new project would lack, each with the reason."""
    for name in taken.rules:
        if name[0] == POLICY or not taken.parent.is_copy:
            yield format_name(name), f"it was made by hand. Create one of that name in {converted.namespace} first"


def _places(workloads: Iterable[Document]) -> Iterator[tuple[str, str]]:
    """Yield the pairs of service and place, for each node folder and network share that a service can write to."""
    return ((folder.name, folder.place) for folder in folders_in(workloads) if folder.writes)


def _shared_places(converted: ConvertedProject, state: State, allowed: Collection[str]) -> Iterator[Note]:
    had = {place for _, place in _places(state.history.current.workloads)}
    for service, place in _places(each.document for each in converted.workloads):
        if place not in {*had, *allowed} and not place.startswith(f"{FOLDER}/{converted.namespace}/"):
            text = (
                f"the copy would write to {place}, which the original may use. Make it read-only or a plain volume "
                f"in an override file. If it is the copy's alone, add --share {shlex.quote(place)}"
            )
            yield Note(service, "volumes", text, Weight.BLOCKS)


def _left_behind(
    converted: ConvertedProject, state: State, taken: Inheritance, allowed: Collection[str]
) -> Iterator[Note]:
    """Yield a note for each volume, folder and restriction of the parent that the new project would start without."""
    parent, stuck = taken.parent, dict([*taken.stuck.items(), *_made_by_hand(converted, taken)])
    kept = {place for _, place in _places(each.document for each in converted.workloads)}
    for place in sorted({place for _, place in _places(taken.workloads)} - kept):
        if parent.is_copy:
            yield Note("", "volumes", f"the copy does not get the files in {place}", Weight.DATA)
        else:
            stuck[place] = "it is no claim, and the new name does not mount it"
    for user in () if parent.is_copy else taken.strangers:
        stuck[user.claim] = f"{user} uses it too"
    for name, why in stuck.items():
        text = f"{name} does not come from {parent}, because {why}"
        if name in allowed:
            yield Note("", "volumes", text, Weight.DATA)
        else:
            yield Note("", "volumes", f"{text}. --leave-behind {shlex.quote(name)} continues without it", Weight.BLOCKS)
    used = {user.claim for user in users_in([each.document for each in converted.workloads], state.claims)}
    empty = {claim for claim in used.difference(state.claims, taken.state.claims) if not claim.startswith(COPY_PREFIX)}
    for claim in sorted({user.claim for user in users_in(taken.workloads, taken.due)} & {*taken.due} - used):
        # An unused anonymous volume is compared only with new anonymous volumes, and a named one with named ones. The
        # anonymous ones are unknown until the images have been inspected.
        if new := sorted(c for c in empty if c.startswith(anonymous.PREFIX) == claim.startswith(anonymous.PREFIX)):
            text = f"{several(new)} would start empty, and no service would get the data in {claim}"
            way_out = f"If this is a rename, add --rename OLD=NEW; --leave-behind {claim} continues without it"
            yield Note("", "volumes", f"{text}. {way_out}", Weight.BLOCKS)
