"""Describes the deploys that a rollback can return to, and what each choice gives up. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import UTC

from cli.compose.cluster.history import Entry
from cli.compose.cluster.state import State
from cli.compose.releases import deploy_list
from cli.compose.releases.versions import code_of, short, versions_of
from kybern.api.records.backups.volume_backups import Backup
from kybern.api.records.compose.deploys import Journal
from kybern.formatting import printable, sentence, several


def describe(entry: Entry, journal: Journal) -> str:
    """Return a deploy's number, with its command and time if the journal still has those."""
    for each in journal.deploys:
        if each.number == entry.number:
            return printable(
                f"deploy {each.number} ({sentence(str(each.command), 40)}, {each.started:%Y-%m-%d %H:%M %Z})"
            )
    return f"deploy {entry.number}"


def lines(state: State, journal: Journal, backups: Sequence[Backup] | None) -> Iterator[str]:
    """Yield the list of choices, newest first. With the namespace's `backups`, it says what `--with-data` loses."""
    history, present, own = state.history, versions_of(state.workloads), code_of(state.workloads)
    times = {(each.claim, each.id): each.time for each in backups or ()}
    for position, entry in reversed(list(enumerate(history.earlier))):
        if entry.revision is None or deploy_list.numbered(history, entry.number) != position:
            continue
        workloads = [each for each in entry.workloads if each["kind"] != "Job"]
        images = versions_of(workloads).items()
        other = [f"{name} gets {short(image)}" for name, image in images if present.get(name, image) != image]
        other += [f"{name} gets other code" for name, code in code_of(workloads).items() if own.get(name, code) != code]
        yield printable(f"--to {entry.number} is {describe(entry, journal)}: {several(other) or 'the same images'}")
        noted = deploy_list.backups_since(history, position) if backups is not None else {}
        if lacking := sorted(claim for claim, backup in noted.items() if (claim, backup) not in times):
            yield printable(f"    --with-data is not possible: there is no backup of {several(lacking)} from that time")
        elif noted:
            since = min(times[each] for each in noted.items()).astimezone(UTC)
            lost = f"what was written to {several(sorted(noted))} after {since:%Y-%m-%d %H:%M:%S} UTC"
            yield printable(f"    --with-data gives up {lost}")
