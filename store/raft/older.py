"""Recovery for a member that learns from a peer that its data directory was rolled back.

It then votes as its former self: never for a candidate that lacks entries it once had, and never in a term in which it
may have voted. It does not campaign until a leader has resent everything. No acknowledged write is lost as long as a
peer has it, and no operator action is needed.
"""

from __future__ import annotations

import logging

from kybern.config.models import StoreConfig
from kybern.daemon import StartupError
from store.raft import excluded
from store.raft.core import HardenedRaft
from store.raft.datadir import DataDir, Owed, Vote
from store.raft.standing import Standing, both, lacks

log = logging.getLogger(__name__)


def told(config: StoreConfig, raft: HardenedRaft, directory: DataDir, peer: str, known: Standing) -> Exception | None:
    """Handle a peer's report of this member's former standing; returns a reason to exit, or None.

    It saves what it owes and restarts as a follower, since rolling back a running VM also makes its memory stale.
    """
    forgotten = lacks(raft.holds(), known)
    if not forgotten:
        # The hello was overtaken by what this member has acknowledged since.
        return None
    if raft.has_led:
        return excluded.older_copy_led(config, peer, forgotten)
    try:
        owed = known if raft.owed is None else both(known, raft.owed)
        directory.save_owed(Owed(raft.configurations.current.group, owed))
    except OSError as error:
        return error
    return StartupError(
        f"{peer} knows that {config.data_dir} is an older copy of its data ({forgotten}). "
        f"{config.name} restarts, and until it catches up votes only for candidates that have the lost entries",
        retry=True,
    )


def load(directory: DataDir, name: str, group: str) -> Standing | None:
    """Load what this member owes the group, or None. Restores its term and vote immediately.

    Raises:
        StartupError: when what is kept cannot be read.
        OSError: when the write fails.
    """
    owed = directory.load_owed()
    if owed is None:
        return None
    if owed.group != group:
        directory.save_owed(None)
        return None
    log.warning(
        "%s is an older copy of its data: this member votes for nobody that lacks entry %d of term %d, which it "
        "had, until it has it again",
        directory.path,
        owed.standing.index,
        owed.standing.index_term,
    )
    vote, standing = directory.load_vote(), owed.standing
    if standing.term > vote.term or (standing.term == vote.term and not vote.voted_for):
        # If the lost vote is unknown, vote for no other member in this term.
        directory.save_vote(Vote(standing.term, standing.voted_for or name))
    return standing


def look_after(raft: HardenedRaft, directory: DataDir) -> None:
    """Forget what the member owes once its disk has it again."""
    if raft.owed is None or not raft.has_again(raft.owed, raft.journal.durable_index):
        return
    try:
        directory.save_owed(None)
    except OSError as error:
        log.debug("what this member owed stays in %s: %s", directory.path, error)
        return
    log.info("this member has recovered its lost entries: entry %d of term %d", raft.owed.index, raft.owed.index_term)
    raft.owed = None
