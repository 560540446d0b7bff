"""Tells from a master's files which machines `kybern cluster` manages: none, in a cluster that was made by hand."""

from __future__ import annotations

from pathlib import Path

import msgspec

from kybern import pki
from kybern.bootstrap.bundles import read_cluster
from kybern.bootstrap.cluster_file import Layout
from kybern.errors import UserError
from kybern.struct import Frozen

# `kybern cluster` writes this file on each master.
RECORD_FILE = "record.json"


class _Record(Frozen):
    id: str = ""
    hosts: dict[str, object] = {}


def record_id(ca_id: str, restore_id: str) -> str:
    """The id by which records and cluster files name a cluster. A restored cluster has another than its original."""
    return f"{ca_id}-{restore_id}" if restore_id else ca_id


def machines(folder: Path) -> frozenset[str]:
    """Return the names of the machines in the record. Blocks.

    A record that cannot be read counts as none, because the commands for a server work in every cluster.
    """
    try:
        record = msgspec.json.decode((folder / RECORD_FILE).read_bytes(), type=_Record)
        restore_id = read_cluster(folder).restore_id
        ca_ids = pki.cluster_ids(Layout(folder, folder).cert("ca").read_bytes())
    except (OSError, UserError, msgspec.MsgspecError):
        return frozenset()
    # The machine may have kept the record of an earlier cluster.
    return frozenset(record.hosts if any(record.id == record_id(each, restore_id) for each in ca_ids) else ())
