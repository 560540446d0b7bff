"""Errors for a member that the group has excluded, with instructions for the operator."""

from __future__ import annotations

from kybern.config.models import StoreConfig
from store.raft.messages import DirectoryMismatch


class ExcludedError(Exception):
    """The group does not let this member take part."""


def removed(config: StoreConfig) -> ExcludedError:
    """The member's removal has been committed."""
    return ExcludedError(
        f"{config.name} was removed from the store's group {config.cluster_name!r} and is exiting. To rejoin as an "
        f"empty member, run `kybern store join` on this host; it sets the contents of {config.data_dir} aside"
    )


def led_after_rollback(config: StoreConfig, peer: str, regression: str) -> ExcludedError:
    """The member led with a rolled-back data directory, so its entries may conflict with others."""
    return ExcludedError(
        f"{peer} knows that {config.data_dir} is an older copy of its data ({regression}), and {config.name} has led "
        "the group with it: what it wrote may contradict what the others have. It has left the group: `kybern "
        "store join` on this host re-adds the member with the group's data"
    )


def concerns(rejection: DirectoryMismatch, own_id: int, waited: float, config: StoreConfig) -> bool:
    """Whether a rejection applies to this member, given how long it has waited to be admitted.

    A joining member has id 0 and is only rejected by leaders. A deposed leader may mean an earlier member with the same
    name, but it steps down within an election timeout, and had already been replaced when this member was added.
    """
    return rejection.id == own_id or (not own_id and waited >= 2 * config.election_timeout_max)


def by_directory(config: StoreConfig, peer: str, rejection: DirectoryMismatch) -> ExcludedError:
    """The group rejects this member's data directory."""
    return _lost_directory(config, peer) if rejection.directory_id else _not_marked_joining(config, peer)


def _not_marked_joining(config: StoreConfig, peer: str) -> ExcludedError:
    """The member is expected to join, but its join marker was lost or never set."""
    return ExcludedError(
        f"{peer} expects a joining member at {config.peer_address}, but {config.data_dir} does not say that "
        f"{config.name} joins: it was emptied since, or the member was added without `initial_state: existing` in its "
        "store.yaml. `kybern store join` on this host prepares it, and re-adds it with the group's data"
    )


def _lost_directory(config: StoreConfig, peer: str) -> ExcludedError:
    """The member has lost the data directory that held its acknowledged writes."""
    return ExcludedError(
        f"{peer} knows {config.name} with another data directory than {config.data_dir}. The writes it acknowledged "
        "there may still be needed, so it cannot take part in the group. If that directory is "
        "only somewhere else (a disk that was not mounted), bring it back. If it is lost for good, `kybern store join` "
        "on this host re-adds the member with the group's data"
    )
