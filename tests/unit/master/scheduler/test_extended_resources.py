"""Resources that no node offers take no room in the snapshot."""

from __future__ import annotations

from master.scheduler.profile import Refusal
from tests.unit.master.scheduler.decisions import decide, possible
from tests.unit.master.scheduler.objects import info, node, snapshot


def test_pods_add_no_columns() -> None:
    on = snapshot(node("n1"))
    columns = len(on.columns)
    requests = {f"example.com/r{n}": "1" for n in range(1000)}
    refusal = decide(info("waiting", requests=requests), on)
    on.place(info("bound", requests=requests), "n1")
    assert isinstance(refusal, Refusal)
    assert "Insufficient example.com/r0" in repr(refusal)
    assert len(on.columns) == columns


def test_placed_pods_count_once_a_node_offers_their_resource() -> None:
    on, gpu = snapshot(node("n1")), {"example.com/gpu": "1"}
    on.place(info("bound", requests=gpu), "n1")
    on.set_node(node("n1", extra=gpu))
    assert possible(info("next", requests=gpu), on) == set()
    on.remove("uid-bound")
    assert possible(info("next", requests=gpu), on) == {"n1"}
