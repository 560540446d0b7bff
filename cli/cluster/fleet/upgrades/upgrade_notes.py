"""Selects the upgrade notes that apply to a cluster. They are written in docs/changelog.md.

An upgrade note tells users what to do about a change in a new version, and applies if the cluster meets the note's
conditions. `kybern cluster upgrade` calls `describe_for_cluster` and prints the result before it upgrades a machine.

A wheel carries the notes in a file, which docs/upgrade_steps.py describes. All builds between two releases have the
same version number. So a note counts as new if a machine's installed copy of that file lacks its id.
"""

from __future__ import annotations

import base64
import contextlib
import re
import textwrap
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec

from cli.cluster.fleet.access import masters
from cli.cluster.fleet.connection.shell import HostError, Shell, on_all, resource
from cli.cluster.fleet.planning.inventory import Inventory
from cli.cluster.fleet.upgrades import compose_conditions, legacy_settings, network_conditions, upgrade_conditions
from cli.cluster.fleet.upgrades.package import Wheel
from cli.shared import manual
from kybern.config import legacy_defaults
from kybern.formatting import count, several
from kybern.struct import replace
from kybern.version import may_be_older, version

# Maps each condition that could be checked to the machines or objects that meet it. The list is empty if the condition
# does not hold, and is [""] if it holds for the cluster as a whole.
Met = Mapping[str, Sequence[str]]

_PAGE = "changelog.md"
PAGE = f"docs/{_PAGE}"
_WIDTH = 116
# How many objects a note names. Each may need its own command, so a few examples are not enough.
_MAX_NAMES = 100


class Note(msgspec.Struct, frozen=True, rename={"subject": "if", "advice": "do", "otherwise": "else"}):
    """One upgrade note. Its texts are Markdown."""

    id: str
    subject: str
    advice: str
    otherwise: str = ""
    check: tuple[str, ...] = ()
    ask: tuple[str, ...] | None = None
    # The condition that all notes of this note's table share.
    when: str = ""

    @property
    def conditions(self) -> tuple[str, ...]:
        """All conditions that must hold for the note to apply. A leading ! negates one."""
        return (self.when, *self.check, *(self.ask or ()))


class _Table(msgspec.Struct, frozen=True):
    when: str
    notes: list[Note]


def notes_in(text: bytes) -> list[Note]:
    """Parse a file of upgrade notes, and return all notes. Raises ValueError."""
    try:
        tables = msgspec.yaml.decode(text, type=dict[str, _Table])
    except msgspec.DecodeError as error:
        raise ValueError(str(error)) from error
    return [replace(note, when=table.when) for table in tables.values() for note in table.notes]


def sort_out(notes: Sequence[Note], met: Met) -> tuple[list[Note], list[Note]]:
    """Return the notes that apply, and those that may apply because not all can be checked from here. Pure."""
    applying, possible = list[Note](), list[Note]()
    for note in notes:
        known = [name for name in note.conditions if name.removeprefix("!") in met]
        if all(bool(met[name.removeprefix("!")]) != name.startswith("!") for name in known):
            (applying if note.ask is None and len(known) == len(note.conditions) else possible).append(note)
    return applying, possible


def describe(notes: Sequence[Note], met: Met, page: str = PAGE) -> list[str]:
    """Return lines with the notes that apply, and a pointer to `page` for those that cannot be checked. Pure."""
    applying, possible = sort_out(notes, met)
    lines = ["These upgrade notes apply to this cluster:"] if applying else []
    for note in applying:
        affected = list(dict.fromkeys(each for name in note.conditions for each in met.get(name, ()) if each))
        lines += _wrapped(f"- {note.subject}{f' ({several(affected, _MAX_NAMES)})' if affected else ''}")
        lines += _wrapped(f"    Do: {note.advice}")
        lines += _wrapped(f"    Or else: {note.otherwise}") if note.otherwise else []
    if possible:
        lines.append(f"{count(len(possible), 'upgrade note')} cannot be checked from here. Read {page}")
    return lines or ["No upgrade note applies to this cluster."]


def _wrapped(text: str) -> list[str]:
    """Replace Markdown links by their text, and wrap the result for a terminal."""
    plain = re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", text)
    return textwrap.wrap(plain, _WIDTH, subsequent_indent=" " * 6, break_long_words=False, break_on_hyphens=False)


def met_by_versions(versions: Sequence[str]) -> Met:
    """Evaluate the conditions on the oldest of the machines' versions, such as `before-0.7`. Pure."""
    if not all(versions):
        return {}
    oldest = min(tuple(map(int, re.findall(r"\d+", each.partition("+")[0]))) for each in versions)
    return _of_cluster({f"before-0.{minor}": oldest < (0, minor) for minor in range(oldest[1] + 10)})


def met_by_settings(settings: Mapping[str, Any]) -> Met:
    """Evaluate the conditions on a cluster's settings. Pure."""
    destination = settings.get("volume_backup", {}).get("destination", "")
    return _of_cluster(
        {
            "backups": destination,
            "cloud-provider": settings.get("cloud_provider"),
            "acme": settings.get("acme", {}).get("email"),
            "auto-transport": settings.get("pod_transport", "auto") == "auto",
            "redirect-everywhere": settings.get("ingress", {}).get("redirect_to_https"),
        }
    )


def met_by_defaults(changing: Collection[str]) -> Met:
    """Evaluate the conditions that a setting is among those that get today's default. Pure."""
    return _of_cluster({f"new-{name}": name in changing for name in legacy_defaults.REPLACED})


def _of_cluster(holds: Mapping[str, object]) -> Met:
    """Convert truth values about the whole cluster to the form of `Met`."""
    return {name: [""] if value else [] for name, value in holds.items()}


async def describe_for_cluster(
    wheel: Wheel, versions: Sequence[str], wanted: Inventory, master: Shell, members: Sequence[Shell]
) -> list[str]:
    """Check a wheel's upgrade notes against the cluster, whose machines have `versions`. Return the lines to print.

    If a query fails, its conditions count as unknown, and the upgrade is not held up.
    """
    own_page = str(manual.page(_PAGE))
    downgrade = f'This may be a downgrade. First read "Before a downgrade" in {own_page}'
    newer = [each for each in versions if may_be_older(wheel.version, each)]
    warnings = [downgrade] if newer else []
    if newer and len(newer) == len(versions):
        # The wheel's notes are about changes that every machine has had.
        return warnings
    try:
        offered = notes_in(wheel.upgrade_notes())
    except ValueError:
        return warnings or [f"This client cannot check the upgrade notes of {wheel.version}. Read them in its manual."]
    machines = await on_all(map(_inspect, members))
    if not (notes := [note for note in offered if not all(each and note.id in each.notes for each in machines)]):
        return warnings or describe([], {})
    if wheel.version in versions:
        # An earlier upgrade was interrupted. The versions saved for a rollback tell from which version it began.
        versions = [*versions, *(saved for each in machines if each for saved in each.saved)]
    met = dict(met_by_versions(versions))
    with contextlib.suppress(HostError, ValueError):
        met |= met_by_settings(await masters.settings(master, wanted))
    with contextlib.suppress(HostError):
        met |= met_by_defaults(set(await legacy_settings.find_changing(master, wanted)) - wanted.settings.keys())
    with contextlib.suppress(HostError):
        lists = await masters.objects(master, wanted, upgrade_conditions.ApiPath)
        listed = lists.items.__getitem__
        met |= upgrade_conditions.of_objects(listed, upgrade_conditions.OF_OBJECTS | network_conditions.OF_OBJECTS)
        holds = {shell.name: each.holds for shell, each in zip(members, machines, strict=True) if each}
        if len(holds) == len(members):
            with contextlib.suppress(LookupError):
                met |= network_conditions.of_ports(listed, holds)
    with contextlib.suppress(HostError):
        # These conditions read Secrets, so they are checked only if they can hold.
        is_needed = met.get("compose", True) and met.get("before-0.7", True)
        met |= (
            await compose_conditions.find(master, wanted)
            if is_needed
            else dict.fromkeys(compose_conditions.CONDITIONS, ())
        )
    # This computer's manual has only the notes of its own version.
    page = own_page if wheel.version == version() else f"{PAGE} of {wheel.version}"
    return [*describe(notes, met, page), *warnings]


@dataclass(frozen=True, slots=True)
class _Machine:
    """The ids of the upgrade notes that a machine's version has, and the conditions that the machine meets."""

    notes: set[str]
    holds: set[str]
    # The version that an unfinished upgrade has saved, if any.
    saved: set[str]


async def _inspect(shell: Shell) -> _Machine | None:
    """Run upgrade_conditions.sh on a machine, and return None if that fails."""
    machine = _Machine(set(), set(), set())
    try:
        for line in (await shell.ask(resource("upgrades/upgrade_conditions.sh").decode())).splitlines():
            match line.split():
                case ["notes", text]:
                    machine.notes.update(note.id for note in notes_in(base64.b64decode(text)))
                case ["holds", name]:
                    machine.holds.add(name)
                case ["saved", *said]:
                    machine.saved.add("".join(said[-1:]))
    except (HostError, ValueError):
        return None
    return machine
