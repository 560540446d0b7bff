"""What `kybern store snapshot compare` makes of two stores."""

from __future__ import annotations

from cli.cluster.store.comparison import compare
from kybern.client.store import KeyValue


def keys(**revisions: int) -> dict[bytes, KeyValue]:
    return {n.encode(): KeyValue(n.encode(), b"%d" % r, r, r, 1) for n, r in revisions.items()}


def test_only_keys_modified_after_the_snapshot_may_differ() -> None:
    copied = keys(same=3, changed=4, deleted=5)
    assert compare(copied, keys(same=3, changed=11, new=12), 10) == (1, [])
    assert compare(copied, keys(same=3, changed=4, lost=7), 10) == (2, [b"lost"])
    damaged = copied | {b"same": KeyValue(b"same", b"other", 3, 3, 1)}
    assert compare(damaged, keys(same=3), 10) == (0, [b"same"])
