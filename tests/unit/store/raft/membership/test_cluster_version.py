"""When a group rises to a level, and what members of other versions see of it."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import msgspec
import pytest

from kybern.daemon import StartupError
from kybern.pki import Identity
from store.raft import messages
from store.raft.apply import Applier
from store.raft.configuration import Add, Configuration, Configurations, apply_change
from store.raft.consensus.proposals import Proposals
from store.raft.interface import Applied, DumpLoader, Levels, UnknownCommandError, UnknownLevelError
from store.raft.membership.changes import PeerInfo
from store.raft.membership.cluster_version import ClusterVersionMonitor, check_log, common_level, not_applied
from store.raft.messages import PROTOCOL, Hello, LevelTooLow
from store.raft.snapshot.files import Header, SnapshotReader, SnapshotWriter
from store.raft.storage import entries
from store.raft.storage.durable_state import DurableState
from store.raft.storage.entries import InvalidEntryError, Run, encode_group, encode_level
from store.raft.storage.journal import Journal
from store.raft.transport.peer_admission import PeerAdmission
from tests.unit.store.raft.nodes import unstarted_config
from tests.unit.store.raft.rig import group

THREE = group("a", "b", "c")


def seen(**levels: int) -> dict[str, PeerInfo]:
    return {name: PeerInfo(0, name, name, level=level) for name, level in levels.items()}


@pytest.mark.parametrize(
    ("configuration", "told", "level"),
    [
        (THREE, seen(a=2, b=2, c=2), 2),
        (THREE, seen(a=2, b=3, c=4), 2),
        (THREE, seen(a=2, b=2, c=1), 1),
        (THREE, seen(a=2, b=2), 0),
        (group("a", "b", learners=("c",)), seen(a=2, b=2, c=1), 1),
        (group("a", "b", learners=("c",)), seen(a=2, b=2), 0),
        (group("a"), seen(a=2, b=1), 2),
        # It was added by its address, and nobody has come from there.
        (apply_change(group("a"), Add("", "x", "", False), 9)[0], seen(a=2), 0),
        # Somebody of that name who is not the member.
        (THREE, seen(a=2, b=2) | {"c": PeerInfo(77, "c", "c", level=2)}, 0),
        (THREE, seen(a=2, b=2) | {"c": PeerInfo(3, "c", "c", level=2)}, 2),
        (Configuration(), seen(a=2), 0),
    ],
)
def test_common_level_is_the_minimum_of_all_members(
    configuration: Configuration, told: dict[str, PeerInfo], level: int
) -> None:
    assert common_level(configuration, told) == level


@dataclass
class Leader:
    configurations: Configurations = field(default_factory=lambda: Configurations(THREE, 2))
    term: int = 3
    may_change: bool = True
    appended: list[int] = field(default_factory=list)

    def raise_level(self, level: int) -> int:
        self.appended.append(level)
        return 10 + len(self.appended)


def test_leader_appends_a_level_raise_once_per_term() -> None:
    leader, rising, peer_levels = Leader(), ClusterVersionMonitor(), seen(a=3, b=2, c=2)
    for _ in range(3):
        rising.advance(leader, Levels(1, 3), 1, peer_levels)
    assert leader.appended == [2]
    # Another leader may have cut it off.
    leader.term = 5
    rising.advance(leader, Levels(1, 3), 1, peer_levels)
    assert leader.appended == [2, 2]
    rising.advance(leader, Levels(1, 3), 2, peer_levels)
    rising.advance(leader, Levels(1, 3), 2, seen(a=3, b=3, c=2))
    assert leader.appended == [2, 2]
    rising.advance(leader, Levels(1, 3), 2, seen(a=3, b=3, c=3))
    assert leader.appended == [2, 2, 3]


@pytest.mark.parametrize(
    "leader",
    [Leader(may_change=False), Leader(configurations=Configurations(THREE))],
    ids=["a follower, or one that does not know what is committed", "members that the log does not name yet"],
)
def test_only_the_leader_raises_the_level(leader: Leader) -> None:
    ClusterVersionMonitor().advance(leader, Levels(1, 2), 1, seen(a=2, b=2, c=2))
    assert leader.appended == []


def test_levels_are_read_back_and_have_a_type_that_earlier_versions_refuse() -> None:
    assert entries.decode_level(encode_level(7)) == 7
    assert encode_level(7)[0] not in (entries.GROUP, entries.NO_OP, entries.CONFIGURATION)
    assert (entries.decode_group(encode_level(7)), entries.clock_of(encode_level(7))) == (None, None)
    for entry in (b"", b"\x05", encode_level(7) + b"\0", b"\x04" + encode_level(7)[1:]):
        with pytest.raises(InvalidEntryError):
            entries.decode_level(entry)


# --- hello


def test_hello_ignores_unknown_fields() -> None:
    hello = Hello("test", "s1", PROTOCOL, 7, "h:1", "h:2", "first", 9, DurableState(3, "s2", 40, 3), 2)
    fields = msgspec.msgpack.decode(messages.encode(hello))
    assert messages.decode(msgspec.msgpack.encode([*fields, "more", {"and": "more"}])) == hello


# --- whom a member lets in


def _admittance(level: int) -> PeerAdmission:
    admittance = PeerAdmission(unstarted_config())
    configuration = group("s1", "s2")
    assert admittance.configure((configuration, configuration), behind=False, level=level)
    return admittance


def _hello(name: str, level: int) -> Hello:
    return Hello(unstarted_config().cluster_name, name, PROTOCOL, 2, name, group="first", level=level)


@pytest.mark.parametrize("group_level", [1, 2, 3])
@pytest.mark.parametrize("told", [1, 2, 3])
def test_peer_without_support_for_the_cluster_level_is_rejected(group_level: int, told: int) -> None:
    admittance, identity, hello = _admittance(group_level), Identity("s2", ("kybern:store",)), _hello("s2", told)
    refusal, parting = admittance.refusal(identity, hello, ""), admittance.disconnect_reason(hello)
    if told >= group_level:
        assert (refusal, parting, admittance.rejection(identity, hello)) == (None, None, None)
    else:
        assert refusal == parting
        assert f"s2 can apply level {told} of the state machine at most, and the group is at level {group_level}" in (
            refusal or ""
        )
        assert admittance.rejection(identity, hello) == LevelTooLow(group_level)


def test_non_member_gets_no_level_rejection() -> None:
    admittance, identity, hello = _admittance(2), Identity("x", ("kybern:store",)), _hello("x", 1)
    assert "is not another member" in (admittance.refusal(identity, hello, "") or "")
    assert admittance.rejection(identity, hello) is None


# --- applying


class Machine:
    """Notes what it applies; `x` came with another version."""

    def __init__(self, levels: Levels) -> None:
        self.levels = levels
        self.level = 1
        self.commands: list[bytes] = []

    def apply(self, command: bytes, applied: Applied) -> object:
        if command == b"x":
            raise UnknownCommandError("x")
        self.commands.append(command)
        return None

    def raise_level(self, level: int) -> None:
        self.level = max(self.level, level)

    def caught_up(self) -> None:
        """Nobody waits."""

    def dump(self) -> Iterator[bytes]:
        raise AssertionError("nothing is dumped here")

    def load(self) -> DumpLoader:
        raise AssertionError("nothing is loaded here")


def _applying(levels: Levels) -> tuple[Applier, Machine]:
    machine = Machine(levels)
    return Applier(machine, Proposals(2, lambda taken: None)), machine


def _group(*commands: bytes) -> bytes:
    return encode_group(1000, [Run(1, 1, commands)])


def test_level_entry_is_applied_if_supported() -> None:
    applying, machine = _applying(Levels(1, 2))
    applying.entry(1, _group(b"a"))
    applying.entry(1, encode_level(2))
    applying.entry(1, _group(b"b"))
    assert (machine.level, machine.commands, applying.level) == (2, [b"a", b"b"], 2)
    with pytest.raises(UnknownLevelError) as caught:
        applying.entry(1, encode_level(3))
    assert (caught.value.level, machine.level) == (3, 2)


def test_commands_of_a_level_that_is_too_low_by_now_are_not_applied() -> None:
    applying, machine = _applying(Levels(2, 3))
    with pytest.raises(UnknownLevelError) as caught:
        applying.entry(1, _group(b"a"))
    assert (caught.value.level, machine.commands) == (1, [])


def test_nothing_is_applied_after_a_command_of_another_version() -> None:
    applying, machine = _applying(Levels())
    with pytest.raises(UnknownCommandError):
        applying.entry(1, _group(b"a", b"x", b"b"))
    assert machine.commands == [b"a"]


@pytest.mark.parametrize("error", [UnknownLevelError(2), UnknownCommandError("a command"), InvalidEntryError("05")])
def test_unsupported_entry_error_names_the_remedy(
    error: InvalidEntryError | UnknownLevelError | UnknownCommandError,
) -> None:
    message = not_applied(unstarted_config(), Levels(), 31, error)
    assert not message.retry
    for words in ("s1", "entry 31", "level 1", str(unstarted_config().data_dir), "Install the version that the other"):
        assert words in str(message)


def test_level_below_the_minimum_is_reported() -> None:
    message = str(not_applied(unstarted_config(), Levels(2, 3), 31, UnknownLevelError(1)))
    assert "is at level 1 of the state machine" in message
    assert "applies levels 2 to 3" in message
    assert "an intermediate version" in message


# --- on disk


def _journal(tmp_path: Path, *payloads: tuple[int, bytes]) -> Journal:
    journal = Journal(tmp_path / "log")
    (tmp_path / "log").mkdir(exist_ok=True)
    journal.open()
    for index, payload in payloads:
        if index <= journal.last_index:
            journal.truncate_from(index)
        journal.append(index, 1, payload)
        batch = journal.take()
        assert batch is not None
        journal.write(batch)
        journal.done(batch)
    journal.close()
    again = Journal(tmp_path / "log")
    again.open()
    again.close()
    return again


def test_starting_member_reads_level_raises_from_its_log(tmp_path: Path) -> None:
    journal = _journal(tmp_path, (2, _group(b"a")), (3, encode_level(2)), (4, encode_level(3)), (5, _group(b"b")))
    assert journal.level_entries == {3: encode_level(2), 4: encode_level(3)}
    check_log(unstarted_config(), Levels(1, 3), journal.level_entries)
    with pytest.raises(StartupError, match=r"log, from entry 4 on, is at level 3 .* applies levels 1 to 2"):
        check_log(unstarted_config(), Levels(1, 2), journal.level_entries)


def test_truncated_level_entry_is_ignored(tmp_path: Path) -> None:
    journal = _journal(tmp_path, (2, encode_level(2)), (3, encode_level(3)), (3, _group(b"b")))
    assert journal.level_entries == {2: encode_level(2)}


@pytest.mark.parametrize("level", [1, 2])
def test_a_snapshot_names_its_level_unless_versions_without_levels_may_read_it(tmp_path: Path, level: int) -> None:
    header = Header("test", 20, 3, 17, 5000, THREE, level=level)
    writer = SnapshotWriter(tmp_path, header)
    snapshot = writer.finish()
    reader = SnapshotReader(snapshot.path)
    reader.close()
    assert reader.header == header
    # They refuse a header with a field that they do not know.
    assert (b"level" in snapshot.path.read_bytes()) == (level > 1)
