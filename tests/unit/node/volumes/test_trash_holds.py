"""Which entries of the trash a restore or an import holds."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from kybern.api.syntax.names import FILE_NAME_LENGTH
from kybern.formats.trash import Claim, Entry, Record, Removal
from node.volumes.trash_holds import holds_for

NOW = datetime(2027, 1, 1, tzinfo=UTC)
TARGET = Path("/volumes/pvc-1_shop_assets")


def entry(name, key, minutes_ago=0, *, uid="present", replaced=False):
    claim = Claim(key, replaced=replaced, namespace_uid=uid)
    record = Record("/volumes/old", "", Removal.DELETED, NOW - timedelta(minutes=minutes_ago), claim)
    return Entry(Path("/volumes/.trash", name, "old"), record)


def names(folders):
    return {folder.name for folder in folders}


@pytest.mark.parametrize("since", [None, NOW], ids=["import", "restore"])
def test_claims_that_were_deleted_together_are_held_together(since):
    entries = [
        entry("own", "shop/assets", 60),
        entry("own-older", "shop/assets", 61),
        entry("neighbour", "shop/data", 70),
        entry("long-before", "shop/cache", 71),
        entry("replaced", "shop/logs", 60, replaced=True),
        entry("stranger", "blog/data", 60),
    ]
    holds = holds_for(TARGET, entries, since=since, uids=["present"])
    assert (names(holds.held), names(holds.released)) == ({"own", "neighbour"}, {"own-older"})


@pytest.mark.parametrize(("uid", "held"), [("deleted", {"data", "logs"}), ("present", set())])
def test_a_deleted_namespace_is_held_although_the_imported_claim_was_on_another_node(uid, held):
    entries = [entry(name, f"shop/{name}", age, uid=uid) for name, age in (("old", 90), ("data", 30), ("logs", 31))]
    entries += [entry("stranger", "blog/data", uid="other"), entry("replaced", "shop/x", uid=uid, replaced=True)]
    assert names(holds_for(TARGET, entries, uids=["present"]).held) == held


def test_a_restore_holds_what_may_be_newer_than_its_backup_under_both_names():
    entries = [entry(f"own-{age}", "shop/assets", age, replaced=True) for age in (1, 5, 6)]
    entries += [entry("origin", "blog/posts", 90), entry("earlier", "shop/assets", 90, uid="deleted", replaced=True)]
    holds = holds_for(TARGET, entries, Path("/volumes/pvc-2_blog_posts"), NOW, ["present", "inherited"])
    assert (names(holds.held), names(holds.released)) == ({"own-1", "own-5", "origin"}, {"own-6"})
    assert (holds.namespace, set(holds.shared)) == ("shop", {"shop/present", "shop/inherited"})


@pytest.mark.parametrize(("spare", "held"), [(9, {"long"}), (10, set())])
def test_a_claim_is_recognised_by_a_name_that_was_cut(spare, held):
    unreadable = Entry(Path("/volumes/.trash/unreadable/old"), None)
    target = Path("/volumes", "pvc-1_shop_".ljust(FILE_NAME_LENGTH - spare, "x"))
    assert names(holds_for(target, [unreadable, entry("long", "shop/" + "x" * 253)]).held) == held
