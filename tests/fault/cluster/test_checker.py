"""The checker passes a good history and finds each kind of violation."""

from __future__ import annotations

from dataclasses import replace

import pytest

from lab.host.packet_filter import Flow
from tests.fault.cluster.checker import Kind, check
from tests.fault.cluster.history import (
    BARE,
    DATABASE,
    JOB,
    MEMBER,
    WEB,
    Container,
    History,
    Loss,
    Outage,
    Reboot,
    Restore,
    Run,
    Silence,
    Twin,
    Watched,
    parse_run,
)
from tests.fault.cluster.plan import AGENT_PORT, CLONE, CUT, GRPC_PORT, KILL, PARTITION, PAUSE, RAFT_PORT, Fault

DB = Run(DATABASE, "database-0", "db", "n1", 0, 1001, acknowledged=["a", "b"])
LEADER = Run(MEMBER, "member-0", "member", "n1", 0, 1001)
ALONE = Run(BARE, "bare-n2", "bare", "n2", 0, 1001)
SITE = Run(WEB, "web-1", "web", "n2", 0, 1001)
WORK = Run(JOB, "job-0/0", "job", "n2", 100, 110, done=True)
GOOD = History(
    runs=[DB, LEADER, ALONE, SITE, WORK],
    observed=1000,
    replicas={DATABASE: 1, MEMBER: 1, BARE: 1, WEB: 1},
    jobs={"job-0": 1},
    job_results={"job-0": "Complete"},
    ready=frozenset({"db", "member", "bare", "web", "new"}),
    rows={"database-0": frozenset({"a", "b", "never acknowledged"})},
)


def swapped(old: Run, *new: Run) -> History:
    return replace(GOOD, runs=[*(run for run in GOOD.runs if run != old), *new])


def kinds(history: History) -> set[Kind]:
    return {violation.kind for violation in check(history)}


def test_a_good_history_has_no_violation() -> None:
    assert check(GOOD) == []


def test_a_lost_acknowledged_write_is_found_even_if_an_earlier_pod_made_it() -> None:
    history = swapped(DB, replace(DB, last=50), replace(DB, pod_uid="new", start=60, acknowledged=["c"]))
    history = replace(history, deleted=frozenset({"db"}))
    assert kinds(replace(history, rows={"database-0": frozenset("abc")})) == set()
    assert kinds(replace(history, rows={"database-0": frozenset("c")})) == {Kind.LOST_WRITE}


def test_a_volume_that_cannot_be_read_does_not_pass() -> None:
    assert kinds(replace(GOOD, rows={})) == {Kind.NOT_CONVERGED}


@pytest.mark.parametrize(("start", "expected"), [(49.9, {Kind.DOUBLE_RUN}), (50.1, set())])
def test_an_identity_that_runs_twice_at_once_is_found(start: float, expected: set[Kind]) -> None:
    history = swapped(LEADER, replace(LEADER, last=50), replace(LEADER, pod_uid="new", host="n2", start=start))
    assert kinds(replace(history, deleted=frozenset({"member"}))) == expected


def test_a_job_index_that_runs_twice_at_once_is_found_but_two_indexes_may_overlap() -> None:
    other = replace(WORK, pod_uid="new", host="n1", start=105, last=115)
    assert kinds(swapped(WORK, WORK, other)) == {Kind.DOUBLE_RUN}
    assert kinds(swapped(WORK, WORK, replace(other, identity="job-0/1"))) == set()


def test_a_finished_job_may_run_again_only_after_a_power_cut_on_its_node() -> None:
    history = swapped(WORK, WORK, replace(WORK, pod_uid="new", start=200, last=210))
    assert kinds(history) == {Kind.REPEATED_JOB}
    assert kinds(replace(history, reboots=[Reboot("n2", 110, 111)])) == set()


@pytest.mark.parametrize(
    ("history", "expected"),
    [
        (replace(GOOD, job_results={"job-0": "Failed"}), Kind.WRONG_JOB_RESULT),
        (replace(GOOD, jobs={"job-0": 2}), Kind.WRONG_JOB_RESULT),
        (replace(GOOD, job_results={}), Kind.NOT_REPLACED),
    ],
)
def test_a_job_must_complete_with_all_its_indexes_done(history: History, expected: Kind) -> None:
    assert kinds(history) == {expected}


@pytest.mark.parametrize(
    ("reboot", "terminated", "expected"),
    [
        (Reboot("n1", 50.2, 51), False, set()),
        (Reboot("n1", 50.2, 51), True, {Kind.NEEDLESS_KILL}),
        (Reboot("n2", 50.2, 51), False, {Kind.NEEDLESS_KILL}),
        (Reboot("n1", 20, 21), False, {Kind.NEEDLESS_KILL}),
        (Reboot("n1", 90, 91), False, {Kind.NEEDLESS_KILL}),
    ],
)
def test_only_a_power_cut_may_end_a_stateful_pod(reboot: Reboot, terminated: bool, expected: set[Kind]) -> None:
    history = swapped(LEADER, replace(LEADER, last=50, terminated=terminated), replace(LEADER, start=100))
    assert kinds(replace(history, reboots=[reboot])) == expected


def test_a_stateless_pod_may_be_killed_if_it_is_replaced() -> None:
    killed = replace(SITE, last=50, terminated=True)
    assert kinds(swapped(SITE, killed, replace(SITE, identity="web-2", pod_uid="new", start=40))) == set()
    assert kinds(swapped(SITE, killed)) == {Kind.NOT_REPLACED}


def test_an_evicted_bare_pod_is_not_waited_for() -> None:
    violations = check(swapped(ALONE, replace(ALONE, last=50, terminated=True)))
    assert {(v.kind, v.transient) for v in violations} == {(Kind.NEEDLESS_KILL, False), (Kind.NOT_REPLACED, False)}


def test_a_container_whose_pod_is_gone_and_a_replica_too_many_are_found() -> None:
    assert kinds(replace(GOOD, ready=GOOD.ready - {"web"})) == {Kind.NOT_CONVERGED}
    assert kinds(swapped(SITE, SITE, replace(SITE, identity="web-2", pod_uid="new"))) == {Kind.NOT_CONVERGED}


@pytest.mark.parametrize("reported", [[], ["stale"], [""], ["id", "ended"]])
def test_the_api_must_name_exactly_the_containers_that_run(reported: list[str]) -> None:
    running = frozenset({Container("n1", "db", "id")})
    history = replace(GOOD, containers=running, reported=frozenset(Container("n1", "db", id_) for id_ in reported))
    assert kinds(history) == {Kind.WRONG_STATUS}
    assert kinds(replace(history, reported=running)) == set()


@pytest.mark.parametrize(
    ("restore", "expected"),
    [
        (Restore(40, 45, frozenset()), set()),
        (Restore(40, 45, frozenset({"member"})), {Kind.NEEDLESS_KILL}),
        (Restore(60, 65, frozenset()), {Kind.NEEDLESS_KILL}),
    ],
)
def test_a_restore_may_end_only_a_pod_that_is_not_in_the_backup(restore: Restore, expected: set[Kind]) -> None:
    history = swapped(LEADER, replace(LEADER, last=50, terminated=True), replace(LEADER, pod_uid="new", start=100))
    assert kinds(replace(history, restores=[restore])) == expected


@pytest.mark.parametrize(("host", "expected"), [("n2", set()), ("n1", {Kind.DOUBLE_RUN})])
def test_after_a_restore_one_host_still_runs_a_name_only_once(host: str, expected: set[Kind]) -> None:
    history = swapped(LEADER, replace(LEADER, last=50), replace(LEADER, pod_uid="new", host=host, start=48))
    assert kinds(replace(history, restores=[Restore(40, 45, frozenset({"new"}))])) == expected


@pytest.mark.parametrize(("start", "expected"), [(150, set()), (20, {Kind.REPEATED_JOB}), (300, {Kind.REPEATED_JOB})])
def test_a_finished_job_may_run_again_after_a_restore(start: float, expected: set[Kind]) -> None:
    history = swapped(WORK, WORK, replace(WORK, pod_uid="new", start=200, last=210))
    assert kinds(replace(history, restores=[Restore(start, start + 5, frozenset())])) == expected


@pytest.mark.parametrize(
    ("host", "after", "expected"),
    [
        (WORK.host, 0.1, set()),
        (WORK.host, 3, {Kind.REPEATED_JOB}),
        (WORK.host, -3, {Kind.REPEATED_JOB}),
        ("other", 0.1, {Kind.REPEATED_JOB}),
    ],
)
def test_a_runtime_loses_an_exit_code_only_if_it_is_killed_at_that_moment(
    host: str, after: float, expected: set[Kind]
) -> None:
    history = swapped(WORK, WORK, replace(WORK, pod_uid="new", start=200, last=210))
    assert kinds(replace(history, runtime_kills=[(host, WORK.last + after)])) == expected


@pytest.mark.parametrize(
    ("host", "daemon", "killed", "power_cut", "expected"),
    [
        (WORK.host, "containerd", -3, 58, set()),
        (WORK.host, "containerd", -3, 80, {Kind.REPEATED_JOB}),
        (WORK.host, "containerd", 3, 58, {Kind.REPEATED_JOB}),
        (WORK.host, "node", -3, 58, {Kind.REPEATED_JOB}),
        ("other", "containerd", -3, 58, {Kind.REPEATED_JOB}),
    ],
)
def test_a_power_cut_right_after_containerd_is_back_loses_an_exit_that_it_had_missed(
    host: str, daemon: str, killed: float, power_cut: float, expected: set[Kind]
) -> None:
    history = swapped(WORK, WORK, replace(WORK, pod_uid="new", start=200, last=210))
    outage = Outage(Fault(0, 50, KILL, "node", daemon), WORK.last + killed, WORK.last + 50, host)
    reboot = Reboot(WORK.host, WORK.last + power_cut, WORK.last + power_cut + 1)
    found = check(replace(history, outages=[outage], reboots=[reboot]))
    assert {violation.kind for violation in found} & {Kind.REPEATED_JOB} == expected


TWIN = Twin("n1", ("n1", "n3"), 30, 60, frozenset({"n3"}), told=True)


@pytest.mark.parametrize(
    ("twin", "expected"),
    [
        (TWIN, set()),
        (replace(TWIN, told=False), {Kind.TWO_MACHINES}),
        (replace(TWIN, took_over=False), {Kind.TWO_MACHINES}),
        (replace(TWIN, running=frozenset({"n1", "n3"})), {Kind.TWO_MACHINES, Kind.DOUBLE_RUN, Kind.NEEDLESS_KILL}),
        (replace(TWIN, running=frozenset({"n1"})), {Kind.TWO_MACHINES, Kind.DOUBLE_RUN, Kind.NEEDLESS_KILL}),
        (replace(TWIN, clone=True), {Kind.TWO_MACHINES}),
        (replace(TWIN, running=frozenset()), {Kind.TWO_MACHINES}),
        (replace(TWIN, end=45), {Kind.DOUBLE_RUN, Kind.NEEDLESS_KILL}),
        (replace(TWIN, hosts=("n2", "n3")), {Kind.DOUBLE_RUN, Kind.NEEDLESS_KILL}),
    ],
)
def test_twins_may_overlap_until_one_gives_way_and_the_operator_is_told(twin: Twin, expected: set[Kind]) -> None:
    history = swapped(LEADER, replace(LEADER, last=50), replace(LEADER, host="n3", start=40))
    assert kinds(replace(history, twins=[twin])) == expected


def test_a_clone_must_not_disturb_the_pods_of_its_original() -> None:
    clone = replace(TWIN, running=frozenset({"n1"}), clone=True)
    assert kinds(replace(GOOD, twins=[clone])) == set()
    restarted = swapped(LEADER, replace(LEADER, last=50), replace(LEADER, start=52))
    assert kinds(replace(restarted, twins=[clone])) == {Kind.NEEDLESS_KILL}


def outage(kind: str, host: str, daemon: str = "", flow: Flow | None = None) -> Outage:
    return Outage(Fault(0, 30, kind, host, daemon, flow), 100, 130)


def partition(host: str, *peers: str, port: int = 0) -> Outage:
    return outage(PARTITION, host, flow=Flow(True, peers, port))


WATCHED = Watched("watcher", {"a": 5})


@pytest.mark.parametrize(
    ("watched", "outages", "expected"),
    [
        (WATCHED, [], set()),
        (replace(WATCHED, falls=["4 after 5"]), [], {Kind.FALLEN_REVISION}),
        (replace(WATCHED, marks={}), [], {Kind.DEAF_WATCHER}),
        (replace(WATCHED, marks={"a": 4}), [], {Kind.DEAF_WATCHER}),
        (replace(WATCHED, marks={"a": 5, "not in the backup": 6}), [], {Kind.DEAF_WATCHER}),
        (replace(WATCHED, silences=[Silence("m1", 100, 150)]), [partition("m1", "m2", "m3")], {Kind.DEAF_WATCHER}),
        (replace(WATCHED, silences=[Silence("m1", 100, 150)]), [outage(PAUSE, "m2")], {Kind.DEAF_WATCHER}),
        (replace(WATCHED, silences=[Silence("m1", 100, 150)]), [outage(PAUSE, "m1")], set()),
        (replace(WATCHED, silences=[Silence("m1", 60, 120)]), [], set()),
        # The silence began with this mark, which the watcher saw before its creator had an answer.
        (replace(WATCHED, silences=[Silence("m1", 104.5, 150)]), [], set()),
    ],
)
def test_a_watcher_must_hear_of_every_change(watched: Watched, outages: list[Outage], expected: set[Kind]) -> None:
    assert kinds(replace(GOOD, marked=[(104, 105)], marks={"a": 5}, watchers=[watched], outages=outages)) == expected


@pytest.mark.parametrize(
    ("outages", "allowed"),
    [
        ([], False),
        ([outage(CUT, "n1")], True),
        ([outage(CUT, "n2")], False),
        ([outage(CLONE, "n1")], False),
        ([replace(outage(CUT, "n1"), start=10, end=40)], False),
        ([outage(KILL, "n1", "node")], True),
        ([outage(KILL, "n1", "docker")], False),
        ([outage(CUT, "m1"), outage(CUT, "m2"), outage(CUT, "m3")], False),
        ([partition("n1", "m1", "m2")], False),
        ([partition("n1", "m1", "m2", "m3")], True),
        ([partition("n1", "m1", "m2", "m3", port=AGENT_PORT)], False),
        ([partition("n1", "m1", "m2"), outage(PAUSE, "m3")], True),
        ([partition("n1", "m1", "m2"), outage(PAUSE, "m2")], False),
        ([partition("n1", "m1", "m2"), partition("m3", "n1", "n2")], True),
        ([partition("n1", "m1", "m2"), partition("m3", "m1", port=RAFT_PORT)], True),
        ([partition("n1", "m1", "m2"), partition("m3", "m1", port=GRPC_PORT)], False),
    ],
)
def test_a_node_that_reaches_a_master_must_not_be_lost(outages: list[Outage], allowed: bool) -> None:
    history = replace(GOOD, masters=["m1", "m2", "m3"], outages=outages, losses=[Loss("n1", 110)])
    assert kinds(history) == (set() if allowed else {Kind.FALSE_LOSS})
    assert kinds(replace(history, losses=[Loss("n1", 110, starved=True)])) == set()


def test_records_are_read_up_to_the_last_whole_line() -> None:
    text = "1.50 start database database-0 db\n2.00 ack a\n2.50 term\n3.50 beat\n4.00 ack hal"
    assert parse_run(text, "n1") == Run(
        DATABASE, "database-0", "db", "n1", 1.5, 3.5, terminated=True, acknowledged=["a"]
    )
    assert parse_run("1.50 sta", "n1") is None
