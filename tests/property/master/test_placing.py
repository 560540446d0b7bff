"""No pod where it does not fit, and no refusal while a node would do: decisions against the rules, node by node."""

from __future__ import annotations

import random
from typing import Any

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from kybern.api.types import Node, Pod, decode
from master.scheduler.plugins.base import Handle
from master.scheduler.pods import compile_pod
from master.scheduler.profile import standard
from master.scheduler.snapshot import Snapshot
from tests.property.master.checker import REQUIRED, Books
from tests.seeds import examples
from tests.unit.master.scheduler.objects import node_document, pod_document

apps = st.sampled_from("abc")
keys = st.sampled_from(["zone", "kubernetes.io/hostname"])
taints = st.sampled_from([[], [], [{"key": "special", "effect": "NoSchedule"}]])


@st.composite
def nodes(draw: Any) -> list[dict[str, Any]]:
    return [
        node_document(
            f"n{number}",
            cpu=draw(st.sampled_from(["1", "2", "8"])),
            pods=draw(st.sampled_from(["2", "110"])),
            labels=draw(st.sampled_from([{}, {"zone": "x"}, {"zone": "y"}, {"zone": "z", "disk": "ssd"}])),
            taints=draw(taints),
        )
        for number in range(draw(st.integers(1, 6)))
    ]


def _term(app: str, key: str) -> dict[str, Any]:
    return {"labelSelector": {"matchLabels": {"app": app}}, "topologyKey": key}


@st.composite
def pods(draw: Any) -> dict[str, Any]:
    """A sort of pods; some of them come together."""
    spec: dict[str, Any] = {"requests": {"cpu": draw(st.sampled_from(["100m", "500m", "1"]))}}
    if draw(st.booleans()):
        spec["tolerations"] = [{"key": "special", "operator": "Exists"}]
    if draw(st.integers(0, 5)) == 0:
        spec["ports"] = [{"containerPort": 1, "hostPort": draw(st.integers(1, 2))}]
    if draw(st.integers(0, 5)) == 0:
        spec["nodeSelector"] = {"disk": "ssd"}
    affinity = {
        kind: {REQUIRED: [_term(draw(apps), draw(keys))]}
        for kind in ("podAffinity", "podAntiAffinity")
        if draw(st.integers(0, 3)) == 0
    }
    if affinity:
        spec["affinity"] = affinity
    if draw(st.integers(0, 3)) == 0:
        honor = {"nodeTaintsPolicy": "Honor"} if draw(st.booleans()) else {}
        constraint = {**_term(draw(apps), draw(keys)), "maxSkew": draw(st.integers(1, 2)), **honor}
        domains = {"minDomains": draw(st.integers(1, 4))} if draw(st.booleans()) else {}
        spec["topologySpreadConstraints"] = [{**constraint, "whenUnsatisfiable": "DoNotSchedule", **domains}]
    return {"labels": {"app": draw(apps)}, **spec}


steps = st.one_of(
    st.tuples(st.just("pods"), pods(), st.integers(1, 4)),
    st.tuples(st.just("gone"), st.integers(0, 20), st.just(0)),
    st.tuples(st.just("ending"), st.integers(0, 20), st.just(0)),
    st.tuples(st.just("node"), st.integers(0, 5), taints),
)


@examples(100)
@given(nodes(), st.lists(steps, max_size=12))
def test_scheduling_decisions_satisfy_all_constraints(
    world: list[dict[str, Any]], script: list[tuple[str, Any, Any]]
) -> None:
    snapshot, books, profile = Snapshot(), Books(), standard(Handle(rng=random.Random(0)))

    def set_node(document: dict[str, Any]) -> None:
        books.nodes[document["metadata"]["name"]] = document
        snapshot.set_node(decode(msgspec.json.encode(document), Node))

    def compiled(document: dict[str, Any]) -> Any:
        return compile_pod(decode(msgspec.json.encode(document), Pod), lambda _: frozenset())

    for each in world:
        set_node(each)
    number = 0
    for what, which, more in script:
        placed = list(books.pods)
        if what == "pods":
            for _ in range(more):
                number += 1
                document = pod_document(f"p{number}", **{**which, "labels": dict(which["labels"])})
                choice, possible = profile.decide(compiled(document), snapshot), books.possible(document)
                if isinstance(choice, str):
                    assert choice in possible, books.trouble(document, books.nodes[choice])
                    books.pods[document["metadata"]["uid"]] = document, choice
                    snapshot.place(compiled(document), choice)
                else:
                    assert not possible
                    assert choice.reasons
        elif what == "node":
            name = f"n{which % len(world)}"
            set_node({**books.nodes[name], "spec": {"taints": more}})
        elif placed and what == "gone":
            uid = placed[which % len(placed)]
            del books.pods[uid]
            snapshot.remove(uid)
        elif placed:
            document, at = books.pods[placed[which % len(placed)]]
            document["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
            snapshot.place(compiled(document), at)
