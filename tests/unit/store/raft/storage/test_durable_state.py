"""Where members stand, what of it one of them has forgotten, and how it votes then."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest

from kybern.daemon import StartupError
from store.raft import rollback_recovery
from store.raft.configuration import Configurations
from store.raft.membership.exclusion import ExcludedError
from store.raft.storage.datadir import DataDir, Identity, LostState, Vote
from store.raft.storage.durable_state import EMPTY_STATE, DurableState, PeerStates, merge_states, regression, vote_only
from tests.unit.store.raft.nodes import unstarted_config
from tests.unit.store.raft.rig import HardenedRig, Time, acknowledge, append, elect, group, pass_time

_KNOWN = DurableState(5, "b", 40, 3)


@pytest.mark.parametrize(
    "said",
    [
        _KNOWN,
        DurableState(5, "b", 41, 3),
        # A leader of a later term cut off what was not committed: the end is earlier than it was, never than that.
        DurableState(5, "b", 40, 4),
        DurableState(6, "", 40, 3),
        DurableState(6, "c", 90, 6),
    ],
)
def test_progress_is_no_regression(said: DurableState) -> None:
    assert regression(said, _KNOWN) == ""


@pytest.mark.parametrize(
    ("said", "what"),
    [
        (DurableState(4, "b", 40, 3), "it was in term 5 and is in term 4"),
        (DurableState(5, "", 40, 3), "it voted for b in term 5"),
        (DurableState(5, "c", 40, 3), "it voted for b in term 5"),
        (DurableState(6, "", 39, 3), "up to entry 40 of term 3 and has it up to 39"),
        # Entries that nobody else has, of an earlier term.
        (DurableState(6, "", 99, 2), "up to entry 40 of term 3 and has it up to 99"),
        (DurableState(6, "", 39, 4), "up to entry 40 of term 3 and has it up to 39"),
    ],
)
def test_regression_names_what_was_lost(said: DurableState, what: str) -> None:
    assert what in regression(said, _KNOWN)


def test_merge_states_takes_the_maximum() -> None:
    one, other = DurableState(5, "", 40, 3), DurableState(4, "b", 50, 3)
    assert merge_states(one, other) == merge_states(other, one) == DurableState(5, "", 50, 3)
    assert merge_states(one, DurableState(5, "c")) == DurableState(5, "c", 40, 3)
    assert merge_states(one, EMPTY_STATE) == one
    assert vote_only(_KNOWN) == DurableState(5, "b")


def test_peer_state_is_kept_per_data_directory() -> None:
    standings = PeerStates()
    standings.heard("b", 7, DurableState(2, "", 10, 2))
    standings.heard("b", 7, DurableState(3, "", 9, 2))
    assert standings.of("b", 7) == DurableState(3, "", 10, 2)
    assert standings.of("b", 8) == EMPTY_STATE
    standings.heard("b", 8, DurableState(1))
    assert standings.of("b", 7) == EMPTY_STATE
    # Of a member that has not begun.
    assert standings.current_state() == standings.guaranteed_state() == EMPTY_STATE


@pytest.fixture
def rig(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> HardenedRig:
    time = Time()
    monkeypatch.setattr("pysyncobj.syncobj.monotonicTime", time)
    return HardenedRig(time, tmp_path / "log", vote=Vote(3, "a"))


def _log(rig: HardenedRig, upto: int, commit: int) -> None:
    rig.deliver("b", append(3, (1, 0), [(index, 3) for index in range(2, upto + 1)], commit))
    rig.tick()


def test_leader_tracks_the_committed_entries_of_a_follower(rig: HardenedRig) -> None:
    term = elect(rig)
    standings = PeerStates()
    standings.join(rig.hardened)
    rig.hardened.heartbeat()
    standings.note("b", 7)
    assert standings.of("b", 7) == EMPTY_STATE
    end, sequence = rig.journal.last_index, rig.hardened.append_sequence
    rig.deliver("b", acknowledge(term, end + 1, sequence=sequence))
    rig.tick()
    standings.note("b", 7)
    assert standings.of("b", 7) == DurableState(term, "", end, term)
    # What the other one has not acknowledged, it may lack.
    standings.note("c", 8)
    assert standings.of("c", 8) == EMPTY_STATE


def test_a_follower_knows_what_its_leader_has_committed(rig: HardenedRig) -> None:
    _log(rig, 9, 6)
    assert rig.hardened.acknowledged("b") == DurableState(3, "", 6, 3)
    assert rig.hardened.acknowledged("c") == EMPTY_STATE
    assert rig.hardened.guaranteed_state() == DurableState(3, "a", 6, 3)
    assert rig.hardened.current_state() == DurableState(3, "a", 9, 3)


def _asked(rig: HardenedRig, term: int, last: tuple[int, int], *, trial: bool) -> bool:
    """Whether it votes for a candidate whose log ends with (index, term)."""
    rig.out.clear()
    request = {
        "type": "request_vote",
        "trial": trial,
        "term": term,
        "last_log_index": last[0],
        "last_log_term": last[1],
        "transfer": False,
    }
    rig.deliver("c", request)
    return any(reply.get("granted", True) for reply in rig.replies("c", "response_vote"))


@pytest.mark.parametrize("trial", [True, False])
def test_rolled_back_member_votes_by_its_lost_log(rig: HardenedRig, *, trial: bool) -> None:
    _log(rig, 5, 5)
    rig.time.now += 10
    rig.hardened.lost_state = DurableState(3, "a", 8, 3)
    assert not _asked(rig, 4, (7, 3), trial=trial)
    assert rig.hardened.term == (3 if trial else 4)
    assert _asked(rig, 5, (8, 3), trial=trial)
    rig.hardened.lost_state = None
    rig.time.now += 10
    assert _asked(rig, 6, (7, 3), trial=trial)


def test_rolled_back_member_campaigns_after_recovery(rig: HardenedRig) -> None:
    _log(rig, 5, 5)
    rig.hardened.lost_state = DurableState(3, "a", 8, 3)
    pass_time(rig.time, rig, 10.0)
    assert not any(message["type"] == "request_vote" for _, message in rig.out)
    assert rig.hardened.current_state() == DurableState(3, "a", 8, 3)
    # An entry of that index alone is not the one.
    assert not rig.hardened.has_recovered(DurableState(3, "a", 5, 2), 5)
    rig.deliver("b", append(3, (5, 3), [(index, 3) for index in range(6, 9)], 8, sequence=2))
    pass_time(rig.time, rig, 10.0)
    assert any(message["type"] == "request_vote" for _, message in rig.out)


# --- what a member does that is told


def _directory(tmp_path: Path) -> DataDir:
    return DataDir.open(tmp_path / "data", Identity("kybern", "s1"))


def _raft(holds: DurableState, *, led: bool = False, owed: DurableState | None = None) -> Mock:
    configurations = Configurations(group("s1", "s2"))
    return Mock(current_state=lambda: holds, has_led=led, lost_state=owed, configurations=configurations)


def test_rollback_report_saves_lost_state_and_restarts(tmp_path: Path) -> None:
    config, directory = unstarted_config(), _directory(tmp_path)
    directory.save_vote(Vote(4, "s2"))
    error = rollback_recovery.handle_report(config, _raft(DurableState(4, "s2", 30, 3)), directory, "s2", _KNOWN)
    assert isinstance(error, StartupError)
    assert error.retry
    owed_to = Configurations(group("s1", "s2")).current.group
    assert rollback_recovery.load(directory, "s1", owed_to) == _KNOWN
    assert directory.load_vote() == Vote(5, "b")
    directory.close()


@pytest.mark.parametrize(("kept", "after"), [(Vote(4, "s2"), Vote(5, "s1")), (Vote(5, ""), Vote(5, "s1"))])
def test_no_second_vote_in_a_term_after_rollback(tmp_path: Path, kept: Vote, after: Vote) -> None:
    directory = _directory(tmp_path)
    directory.save_vote(kept)
    directory.save_lost_state(LostState("first", DurableState(5, "", 40, 3)))
    assert rollback_recovery.load(directory, "s1", "first") == DurableState(5, "", 40, 3)
    assert directory.load_vote() == after
    directory.close()


def test_rollback_reports_are_merged(tmp_path: Path) -> None:
    directory = _directory(tmp_path)
    raft = _raft(DurableState(5, "b", 40, 3), owed=DurableState(5, "b", 40, 3))
    assert isinstance(
        rollback_recovery.handle_report(unstarted_config(), raft, directory, "s3", DurableState(4, "", 50, 3)),
        StartupError,
    )
    owed = directory.load_lost_state()
    assert owed is not None
    assert owed.durable_state == DurableState(5, "b", 50, 3)
    directory.close()


def test_stale_rollback_report_is_ignored(tmp_path: Path) -> None:
    directory = _directory(tmp_path)
    assert (
        rollback_recovery.handle_report(unstarted_config(), _raft(DurableState(5, "b", 44, 3)), directory, "s2", _KNOWN)
        is None
    )
    assert directory.load_lost_state() is None
    directory.close()


def test_member_that_led_after_rollback_is_excluded(tmp_path: Path) -> None:
    directory = _directory(tmp_path)
    error = rollback_recovery.handle_report(
        unstarted_config(), _raft(DurableState(5, "b", 39, 3), led=True), directory, "s2", _KNOWN
    )
    assert isinstance(error, ExcludedError)
    assert "kybern store join" in str(error)
    assert directory.load_lost_state() is None
    directory.close()


def test_lost_state_of_another_group_is_dropped(tmp_path: Path) -> None:
    directory = _directory(tmp_path)
    directory.save_lost_state(LostState("first", _KNOWN))
    assert rollback_recovery.load(directory, "s1", "another") is None
    assert directory.load_lost_state() is None
    assert directory.load_vote() == Vote()
    directory.close()


def test_lost_state_is_cleared_once_durable(tmp_path: Path) -> None:
    directory = _directory(tmp_path)
    directory.save_lost_state(LostState("first", _KNOWN))
    raft = Mock(lost_state=_KNOWN, has_recovered=lambda _owed, end: end >= 40, journal=Mock(durable_index=39))
    rollback_recovery.finish_if_recovered(raft, directory)
    assert raft.lost_state == _KNOWN
    raft.journal.durable_index = 40
    rollback_recovery.finish_if_recovered(raft, directory)
    assert raft.lost_state is None
    assert directory.load_lost_state() is None
    directory.close()
