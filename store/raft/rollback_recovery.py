"""Recovery for a member that learns from a peer that its data directory was rolled back.

It then votes as its former self: never for a candidate that lacks entries it once had, and never in a term in which it
may have voted. It does not campaign until a leader has resent everything. No acknowledged write is lost as long as a
peer has it, and no operator action is needed.
"""

from __future__ import annotations

import logging

from kybern.config.models import StoreConfig
from kybern.daemon import StartupError
from store.raft.consensus.replication import HardenedRaft
from store.raft.membership import exclusion
from store.raft.storage.datadir import DataDir, LostState, Vote
from store.raft.storage.durable_state import DurableState, merge_states, regression

log = logging.getLogger(__name__)


def handle_report(
    config: StoreConfig, raft: HardenedRaft, directory: DataDir, peer: str, reported: DurableState
) -> Exception | None:
    """Handle a peer's report of this member's former state; returns a reason to exit, or None.

    It saves its lost state and restarts as a follower, since rolling back a running VM also makes its memory stale.
    """
    forgotten = regression(raft.current_state(), reported)
    if not forgotten:
        # The hello was overtaken by what this member has acknowledged since.
        return None
    if raft.has_led:
        return exclusion.led_after_rollback(config, peer, forgotten)
    try:
        lost_state = reported if raft.lost_state is None else merge_states(reported, raft.lost_state)
        directory.save_lost_state(LostState(raft.configurations.current.group, lost_state))
    except OSError as error:
        return error
    return StartupError(
        f"{peer} knows that {config.data_dir} is an older copy of its data ({forgotten}). "
        f"{config.name} restarts, and until it catches up votes only for candidates that have the lost entries",
        retry=True,
    )


def load(directory: DataDir, name: str, group: str) -> DurableState | None:
    """Load this member's lost state, or None. Restores its term and vote immediately.

    Raises:
        StartupError: when what is kept cannot be read.
        OSError: when the write fails.
    """
    lost_state = directory.load_lost_state()
    if lost_state is None:
        return None
    if lost_state.group != group:
        directory.save_lost_state(None)
        return None
    log.warning(
        "%s is an older copy of its data: this member votes for nobody that lacks entry %d of term %d, which it "
        "had, until it has it again",
        directory.path,
        lost_state.durable_state.index,
        lost_state.durable_state.index_term,
    )
    vote, state = directory.load_vote(), lost_state.durable_state
    if state.term > vote.term or (state.term == vote.term and not vote.voted_for):
        # If the lost vote is unknown, vote for no other member in this term.
        directory.save_vote(Vote(state.term, state.voted_for or name))
    return state


def finish_if_recovered(raft: HardenedRaft, directory: DataDir) -> None:
    """Forget the lost state once its disk has it again."""
    if raft.lost_state is None or not raft.has_recovered(raft.lost_state, raft.journal.durable_index):
        return
    try:
        directory.save_lost_state(None)
    except OSError as error:
        log.debug("the record of the lost state stays in %s: %s", directory.path, error)
        return
    log.info(
        "this member has recovered its lost entries: entry %d of term %d",
        raft.lost_state.index,
        raft.lost_state.index_term,
    )
    raft.lost_state = None
