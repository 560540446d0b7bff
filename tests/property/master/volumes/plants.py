"""Plants faults in the product, one at a time, and lets the simulation find each.

A fault counts as found by a seed that breaks the expected promise with it, and passes without it.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import gc
import importlib
import inspect
import itertools
import operator
import sys
from dataclasses import dataclass
from types import CodeType

from tests.property.master.volumes import mixtures, scenario
from tests.property.master.volumes.mixtures import (
    COMPOSE,
    EXPORTS,
    LEAVING,
    OVERFULL,
    RETENTION,
    TRANSFERS,
    TRASH,
    Mixture,
)

MAX_RUNS = 400


@dataclass(frozen=True)
class Plant:
    """In `function`, which is `MODULE:NAME`, the text `right` becomes `wrong`."""

    function: str
    right: str
    wrong: str
    mixture: Mixture
    # How the simulation's complaint begins.
    broken: str


PLANTS = {
    "torn-default-backup": Plant(
        "master.controllers.backups.hooks:hooks_of",
        "if automatic and name in paused:", "if False:", RETENTION, "torn backup",
    ),
    "torn-backup-looks-consistent": Plant(
        "node.backup.volume_reader:_Reading.run",
        "self._response.changed = is_exact, not is_exact", "self._response.changed = True, False",
        RETENTION, "torn and unmarked",
    ),
    "retention-removes-everything": Plant(
        "kybern.backups.retention:_not_retained",
        "if backup.id not in kept]", "]", RETENTION, "backup removed early",
    ),
    "retention-removes-the-last-consistent-backup": Plant(
        "kybern.backups.retention:_not_retained",
        "kept.update((consistent or unknown)[:1], whole[:1])", "pass", RETENTION, "last consistent backup removed",
    ),
    "shorter-retention-returns-with-the-store": Plant(
        "kybern.config.retention:Retention.in_force",
        "max(self.stored[name].value, self.latest[name].value)", "self.stored[name].value",
        RETENTION, "backup removed early",
    ),
    "purge-after-a-set-back": Plant(
        "node.volumes.trash_gate:revived",
        "entry.is_deleted and is_revived(entry)", "False", TRASH, "revived and purged",
    ),
    "restore-purges-the-newer-files": Plant(
        "node.volumes.trash_holds:holds_for",
        "frozenset(entry.folder for entry in held)", "frozenset()", TRASH, "pushed out by its own restore",
    ),
    "trash-before-unused-images": Plant(
        "node.disk.policy:_choose_for_shortage",
        "if item.kind.is_cheap))", "if item.kind is Kind.TRASH and item.hold is Hold.NONE))",
        TRASH, "trash before images",
    ),
    "tenant-empties-anothers-trash": Plant(
        "node.volumes.trash_holds:share_of",
        'return f"', 'return "" if entry else f"', TRASH, "pays for another",
    ),
    "undelete-needs-room": Plant(
        "cli.util.trash:source_of",
        "can_rename = not is_device", "can_rename = False", TRASH, "undelete fails",
    ),
    "renamed-service-writes-twice": Plant(
        "cli.compose.plan.guards.claim_changes:judge",
        "*_second_writers(change),", "", COMPOSE, "two writers",
    ),
    "refill-from-moving-day": Plant(
        "cli.compose.plan.guards.claim_changes:_stale_sources",
        "allowed = claim in consent.copy_again", "allowed = True", COMPOSE, "refilled from moving day",
    ),
    "renamed-volume-starts-empty": Plant(
        "cli.compose.plan.guards.claim_changes:_left_behind",
        "allowed=claim in change.consent.leave_behind", "allowed=True", COMPOSE, "back in time",
    ),
    "leader-believes-a-restored-record": Plant(
        "master.controllers.backups.transfers.evidence:seen_in",
        "Seen.CONFIRMED if response.confirmed else ", "", TRANSFERS, "row lost",
    ),
    "slow-update-cancels-the-next-backup": Plant(
        "cli.compose.plan.rollback_point:before_update",
        "history.previous.backups if goal.scope.idle else ()", "history.previous.backups | before",
        LEAVING, "update without a backup",
    ),
    "move-in-again-uses-stale-data": Plant(
        "cli.compose.verbs.move_out_command:mark_moved_out",
        "{MOVED_OUT: session.client.project}", "{}", LEAVING, "stale after a move",
    ),
    "node-starts-on-data-that-has-moved-out": Plant(
        "node.volumes.placement:Placement.admit",
        "if project and project ==", "if False and project ==", LEAVING, "stale after a move",
    ),
    "imported-copy-writes-to-the-original": Plant(
        "kybern.backups.restore.per_node_volumes:rename",
        "source == target", "True", LEAVING, "copy writes to its original",
    ),
    "import-gives-roles-without-pod-security": Plant(
        "cli.data.moving.namespace_import:Importer._complete_namespace",
        "if additions:", "if False:", EXPORTS, "restriction lost",
    ),
    "import-purges-the-newer-files": Plant(
        "node.volumes.trash_holds:_with_neighbours",
        "if not _was_replaced(entry) and", "if False and", EXPORTS, "pushed out by its own import",
    ),
    "tenant-writes-anothers-trash-away": Plant(
        "node.disk.policy:decide",
        "if not excesses or", "if True or", OVERFULL, "pays for an overfull claim",
    ),
}  # fmt: skip


@contextlib.contextmanager
def planted(plant):
    """The function itself changes, so its callers get the fault however they have imported it.

    Raises:
        LookupError: when the function or the text is gone.
    """
    function, code = _compiled(plant.function, plant.right, plant.wrong)
    original, function.__code__ = function.__code__, code
    try:
        yield
    finally:
        function.__code__ = original


@functools.cache
def _compiled(target, right, wrong):
    module_name, _, name = target.partition(":")
    try:
        module = importlib.import_module(module_name)
        function = inspect.unwrap(operator.attrgetter(name)(module))
    except (ImportError, AttributeError) as error:
        raise LookupError(f"there is no {target}") from error
    if (count := (source := inspect.getsource(function)).count(right)) != 1:
        raise LookupError(f"{target} has {right!r} {count} times")
    changed = inspect.getsource(module).replace(source, source.replace(right, wrong))
    code = compile(changed, function.__code__.co_filename, "exec", dont_inherit=True)
    for part in name.split("."):
        code = next(inner for inner in code.co_consts if isinstance(inner, CodeType) and inner.co_name == part)
    return function, code


def _complaint(seed):
    try:
        scenario.play(seed)
    except AssertionError as error:
        return str(error).partition("\n")[0]
    return ""


def search(plant, first=0):
    """Returns the number of runs, the seed and its complaint. Raises LookupError if no run finds the fault."""
    seeds = (seed for seed in itertools.count(first) if mixtures.of_seed(seed) is plant.mixture)
    for runs, seed in enumerate(itertools.islice(seeds, MAX_RUNS), 1):
        with planted(plant):
            complaint = _complaint(seed)
        if complaint.startswith(plant.broken) and not _complaint(seed):
            return runs, seed, complaint
    raise LookupError(f"none of {MAX_RUNS} runs has said {plant.broken!r}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="FAULT", help=f"{', '.join(PLANTS)} (default: all)")
    parser.add_argument("--first", type=int, default=0, help="the seed at which each search begins (default: 0)")
    options = parser.parse_args()
    if unknown := set(options.names) - PLANTS.keys():
        parser.error(f"there is no fault {min(unknown)}")
    gc.freeze()
    gc.set_threshold(50_000)
    names, found = options.names or list(PLANTS), 0
    for name in names:
        try:
            runs, seed, complaint = search(PLANTS[name], options.first)
        except LookupError as error:
            print(f"{name}: NOT FOUND: {error}", flush=True)
        else:
            found += 1
            print(f"{name}: found in run {runs}, seed {seed}: {complaint}", flush=True)
    print(f"{found} of {len(names)} planted faults were found")
    return int(found < len(names))


if __name__ == "__main__":
    sys.exit(main())
