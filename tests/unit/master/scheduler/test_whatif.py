"""Questions to a snapshot, which is the same afterwards."""

from __future__ import annotations

from master.scheduler.profile import standard
from master.scheduler.whatif import Outcome, reasons
from tests.unit.master.scheduler.objects import info, node, snapshot
from tests.unit.master.scheduler.questions import ask


def names(outcome: Outcome) -> dict[str, str]:
    return {key.name: node for key, node in outcome.placed.items()}


def test_pods_that_come_take_room_from_each_other() -> None:
    on = snapshot(node("n1", cpu="2"))
    on.place(info("there", requests={"cpu": "1"}, priority=-1), "n1")
    new_pods = [info(f"p{n}", requests={"cpu": "1"}, priority=n) for n in range(2)]
    outcome = ask(on, pods=new_pods)
    assert names(outcome) == {"p1": "n1"}
    assert {k.name: str(r) for k, r in outcome.refused.items()} == {
        "p0": "0/1 nodes are available: 1 Insufficient cpu."
    }
    assert [v.key.name for p in outcome.preemptions.values() for v in p.victims] == ["there"]
    assert names(ask(on, pods=new_pods, ended=["uid-there"])) == {"p0": "n1", "p1": "n1"}
    assert len(ask(on, pods=new_pods, nodes=[node("n2")]).placed) == 2


def test_pods_of_a_lost_node_move_or_say_why_not() -> None:
    on = snapshot(node("n1", cpu="4"), node("n2", cpu="2"))
    for number in range(3):
        on.place(info(f"p{number}", requests={"cpu": "1"}, owner="rs"), "n1")
    outcome = ask(on, lost=["n1"])
    assert sorted(names(outcome).values()) == ["n2", "n2"]
    assert len(outcome.refused) == 1
    assert names(ask(on, lost=["n2"])) == {}


def test_every_reason_of_every_node_can_be_asked_for() -> None:
    taint = {"key": "gpu", "value": "yes", "effect": "NoSchedule"}
    on = snapshot(node("n1", cpu="1", taints=[taint]), node("n2"))
    node_reasons = reasons(info("p", requests={"cpu": "2"}), on, standard())
    assert node_reasons == {"n1": ("node(s) had untolerated taint {gpu: yes}", "Insufficient cpu"), "n2": ()}
