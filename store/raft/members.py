"""Derives members and their etcd ids from the configuration file."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

from kybern.config.models import StoreConfig
from kybern.daemon import StartupError
from store.raft.interface import Member
from store.raft.storage.datadir import DataDir


def member_id(cluster_name: str, name: str) -> int:
    """The id of a member: stable over restarts, the same on every member, never zero (etcd's 'no such member')."""
    digest = hashlib.sha256(f"{cluster_name}/{name}".encode()).digest()
    return int.from_bytes(digest[:8], "big") or 1


def members_of(config: StoreConfig) -> Sequence[Member]:
    """All members that the configuration names, in the order of their names."""
    return [
        Member(member_id(config.cluster_name, name), name, config.members[name], config.clients.get(name, ""))
        for name in sorted(config.members)
    ]


def joining_member(config: StoreConfig) -> Member:
    """A member's own description, until the log lists it."""
    own = member_id(config.cluster_name, config.name)
    return Member(own, config.name, config.peer_address, config.client_address, learner=True)


def find_id(config: StoreConfig, directory: DataDir) -> int:
    """This member's saved id, else one derived from the file and then saved; 0 for a joining member.

    Raises:
        OSError: when it cannot be read or kept.
    """
    own = directory.load_id()
    if not own and config.initial_state == "new":
        own = member_id(config.cluster_name, config.name)
        directory.save_id(own)
    return own


def check_members(config: StoreConfig) -> None:
    """Check that the file's members form a valid group that includes this one.

    Raises:
        StartupError: naming what is wrong.
    """
    if config.members.get(config.name) != config.peer_address:
        raise StartupError(
            f"store configuration: members must name this member: {config.name}: {config.peer_address} "
            f"(it says {config.members.get(config.name)})"
        )
    ids = {member_id(config.cluster_name, name) for name in config.members}
    if len(ids) != len(config.members):
        raise StartupError("store configuration: two members have the same id; rename one of them")
