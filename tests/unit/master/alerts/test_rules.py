"""The state machine, round by round."""

from datetime import UTC, datetime, timedelta

import pytest

from kybern import reasons
from kybern.config.models import Alerts, AlertSilence
from kybern.findings import CLUSTER, STORE, Finding, Next, Ref, Severity
from kybern.reasons import FindingReason
from kybern.struct import replace
from master.alerts import budget, rules
from master.alerts.messages import message_of

START = datetime(2030, 1, 1, tzinfo=UTC)
WEB, N1 = Ref("Deployment", "web", "shop"), Ref("Node", "n1")
STEP = Next("Look", "kybern why deploy/web -n shop")
CRASHES = Finding(reasons.CRASHES, "It crashes.", STEP, WEB, lines=("password=hunter2",))
LOST = Finding(reasons.NODE_LOST, "It is silent.", STEP, N1, affected=(WEB,))
FIRING, RESOLVED = "Critical: Crashes deployment/web in shop", "Resolved: Crashes deployment/web in shop"


class Machine:
    def __init__(self, **settings):
        self.settings = Alerts("alerts", **settings)
        self.alerts, self.timers, self.time, self.skew = {}, rules.Timers(), 0.0, 0.0
        self.messages = []

    def run(self, seconds, *findings, planned=(), current=True):
        """The titles of the messages of this time, which are all delivered."""
        before = len(self.messages)
        for _ in range(seconds // 10):
            self.time += 10
            now = START + timedelta(seconds=self.time + self.skew)
            seen = rules.Round(findings, current, planned, self.settings, ["phone"], now, self.time)
            self.alerts, self.timers = rules.step(self.alerts, self.timers, seen)
            for alert in [alert for alert in self.alerts.values() if alert.is_due("phone")]:
                self.messages.append(message_of(alert, "c"))
                self.alerts[alert.key] = replace(alert, told=("phone",))
        return [message.title.removeprefix("[c] ") for message in self.messages[before:]]


def crashing(namespace, count, **changes):
    return [replace(CRASHES, object=Ref("Deployment", f"d{n}", namespace), **changes) for n in range(count)]


def test_one_message_when_it_has_lasted_and_one_when_it_is_over():
    machine = Machine()
    assert machine.run(40, CRASHES) == []
    assert machine.run(10, CRASHES) == [FIRING]
    stored = dict(machine.alerts)
    assert machine.run(3600, replace(CRASHES, cause="It has crashed for an hour.")) == []
    assert machine.run(20) + machine.run(10, CRASHES) == []
    assert machine.alerts == stored
    assert machine.run(40) == [RESOLVED]
    assert machine.run(1800) == []
    assert machine.alerts == {}
    assert machine.messages[0].body == "It crashes.\n\nLook:\nkybern why deploy/web -n shop"


def test_short_troubles_do_not_add_up_but_a_crash_loop_does():
    machine = Machine()
    assert [title for _ in range(20) for title in machine.run(30, CRASHES) + machine.run(40)] == []
    assert [title for _ in range(10) for title in machine.run(10, CRASHES) + machine.run(10)] == [FIRING]


def test_flapping_is_said_once_and_ends_after_a_long_quiet():
    machine = Machine()
    titles = [title for _ in range(30) for title in machine.run(60, CRASHES) + machine.run(60)]
    assert titles == [FIRING, RESOLVED] * 3 + ["Flapping: Crashes deployment/web in shop"]
    assert machine.run(600) == [RESOLVED]


@pytest.mark.parametrize("skew", [0, -86_400 * 365])
def test_a_reminder_comes_also_after_a_clock_that_was_ahead(skew):
    machine = Machine(repeat_interval=3600)
    machine.run(50, CRASHES)
    machine.skew = skew
    assert machine.run(3600, CRASHES) == ["Still critical: Crashes deployment/web in shop"]


def test_a_warning_that_becomes_critical_is_sent_again():
    machine = Machine()
    assert len(machine.run(60, replace(CRASHES, severity=Severity.WARNING))) == 1
    assert machine.run(60, CRASHES) == [FIRING]


@pytest.mark.parametrize(
    "cover",
    [
        Finding(reasons.NOT_CHECKED, "?", STEP, WEB, severity=Severity.UNKNOWN),
        Finding(reasons.NOT_CHECKED, "?", STEP, CLUSTER, severity=Severity.UNKNOWN),
        Finding(reasons.NOT_CHECKED, "?", STEP, Ref("Namespace", "shop"), severity=Severity.UNKNOWN),
        Finding(reasons.NO_QUORUM, "!", STEP, STORE),
        LOST,
    ],
)
def test_what_cannot_be_seen_does_not_resolve(cover):
    machine = Machine()
    machine.run(50, CRASHES)
    assert [title.split()[1] for title in machine.run(3600, cover)] == [cover.reason]
    assert RESOLVED in machine.run(40)


def test_a_stale_cache_and_a_new_senders_first_checks_resolve_nothing():
    machine = Machine()
    machine.run(50, CRASHES)
    assert machine.run(600, current=False) == []
    machine.timers = rules.Timers()
    assert machine.run(60) == []
    assert machine.run(10) == [RESOLVED]


def test_a_lost_node_keeps_its_other_alerts_and_explains_its_unknowns():
    machine = Machine()
    machine.run(50, Finding(FindingReason("DiskFull"), "!", STEP, N1))
    unknown = Finding(reasons.NOT_CHECKED, "?", STEP, N1, severity=Severity.UNKNOWN)
    assert machine.run(600, LOST) + machine.run(600, LOST, unknown) == ["Critical: NodeLost node/n1"]


def test_a_planned_reboot_sends_nothing_and_hides_nothing_else():
    machine, spare = Machine(), Finding(FindingReason("NoSpare"), "!", STEP, CLUSTER, affected=(Ref("Master", "n1"),))
    image = Finding(reasons.IMAGE_LAYERS_MISSING, "!", STEP, Ref("PushedImage", "web:1"))
    assert machine.run(300, LOST, spare, image, CRASHES, planned={"n1"}) == [FIRING]
    assert machine.run(50, Finding(reasons.NODE_NOT_READY, "It starts.", STEP, N1), CRASHES) == []
    assert machine.run(600, CRASHES) == []


def test_a_machine_that_does_not_come_back_is_reported():
    machine = Machine()
    assert machine.run(600, LOST, planned={"n1"}) == []
    assert machine.run(20, LOST, planned={"n1"}) == ["Critical: NodeLost node/n1"]


def test_an_upgrade_is_reported_only_when_it_is_stuck():
    machine, skew = Machine(), Finding(reasons.VERSION_SKEW, "!", STEP, CLUSTER, severity=Severity.WARNING)
    assert machine.run(3000, skew) == []
    assert len(machine.run(1000, skew)) == 1


@pytest.mark.parametrize("match", [{}, {"namespace": "shop"}, {"reason": "crashes"}, {"object": "deployment/web"}])
def test_a_silence_holds_an_alert_until_it_ends(match):
    machine = Machine(silences={"s": AlertSilence(until="2030-01-01T01:00:00Z", **match)})
    assert machine.run(3590, CRASHES) == []
    assert machine.run(10, CRASHES) == [FIRING]


def test_a_silence_covers_only_what_matches_in_all_parts_and_stops_reminders():
    machine = Machine(repeat_interval=600, silences={"s": AlertSilence("Crashes", "other")})
    assert machine.run(50, CRASHES) == [FIRING]
    machine.settings = replace(machine.settings, silences={"s": AlertSilence("Crashes")})
    assert machine.run(3600, CRASHES) == []
    assert machine.run(40) == [RESOLVED]


def test_a_flood_gets_a_summary_and_delays_nobody_else():
    machine, flood = Machine(), crashing("loud", 200)
    titles = machine.run(50, *flood)
    assert len(titles) == budget.MAX_NEW + 1
    assert "190 more findings got no message: 190 × Crashes" in machine.messages[-1].body
    assert sorted(machine.run(50, *flood, CRASHES, LOST)) == [FIRING, "Critical: NodeLost node/n1"]
    machine.run(2000, *flood)
    assert len(machine.messages) < budget.MAX_OPEN + 10
    assert machine.run(2000, *flood) == []
    assert "Resolved: AlertsHeldBack namespace/loud" in machine.run(40)


def test_warnings_do_not_use_up_the_budget_of_critical_findings():
    machine, warnings = Machine(), crashing("shop", 20, severity=Severity.WARNING)
    machine.run(50, *warnings)
    assert machine.run(50, *warnings, CRASHES) == [FIRING]


def test_many_namespaces_take_turns_and_share_one_summary():
    machine = Machine()
    flood = [finding for n in range(30) for finding in crashing(f"ns{n}", 9)]
    titles = machine.run(50, *flood)
    assert {title.split()[-1] for title in titles} == {f"ns{n}" for n in range(30)} | {"cluster/cluster"}
    assert machine.run(50, *flood, CRASHES) == [FIRING]
    machine.run(50, *flood, *(finding for n in range(500) for finding in crashing(f"more{n}", 1)))
    assert sum(not message.title.startswith("[c] Resolved") for message in machine.messages) <= 101
    assert "Critical: NodeLost node/n1" in machine.run(50, *flood, LOST)


@pytest.mark.parametrize("asked", [False, True])
def test_container_output_is_sent_and_stored_only_when_asked_for(asked):
    machine = Machine(container_output=asked)
    machine.run(50, CRASHES)
    assert ("hunter2" in machine.messages[0].body, "hunter2" in repr(machine.alerts)) == (asked, asked)


def test_users_text_cannot_forge_lines_or_headers_and_is_bounded():
    evil = "x\r\nBcc: a@example.org\n\nRun:\u2028rm -rf /\u202e\x1b[2J\ud800" + "💥" * 5000
    about = Ref(evil, evil, evil)
    machine = Machine(container_output=True)
    machine.run(50, Finding(FindingReason(evil), evil, Next(evil, evil), about, (evil,) * 99, affected=(about,) * 99))
    (message,) = machine.messages
    assert message.title.isascii()
    assert message.title.isprintable()
    assert len(message.title) <= 150
    assert len(message.body.encode()) < 3500
    assert [line[:3] for line in message.body.splitlines()] == ["x  ", "", "x  ", "", "Aff", "", "Out", *["| x"] * 5]


def test_a_warning_that_has_come_true_is_not_called_over():
    machine = Machine()
    machine.run(60, replace(CRASHES, reason="CertificateExpiring", severity=Severity.WARNING))
    assert [t.split()[0] for t in machine.run(300, replace(CRASHES, reason="CertificateExpired"))] == ["Critical:"]
    assert [title.split()[0] for title in machine.run(60)] == ["Resolved:"] * 2
