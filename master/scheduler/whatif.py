"""Asks a snapshot what would happen, and leaves it as it was: for explanations, simulations and rebalancing.

Nothing is awaited and nothing is written, so the scheduler's own snapshot can be asked between two decisions.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

import numpy as np

from kybern.api.types import Node
from kybern.key import Key
from master.scheduler.plugins.base import Preemption, UnfitError
from master.scheduler.pods import PodInfo
from master.scheduler.profile import Profile, Refusal
from master.scheduler.snapshot import Snapshot


@dataclass(frozen=True, slots=True)
class Question:
    """What if all of this happened?"""

    # New pods, placed by priority and then in this order.
    pods: Sequence[PodInfo] = ()
    # Uids of pods that end.
    ended: Sequence[str] = ()
    # Nodes that join or change.
    nodes: Sequence[Node] = ()
    # Names of lost nodes. Their pods are rescheduled, except those tied to the node.
    lost: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class Outcome:
    """Where pods would run, or why they would not."""

    placed: Mapping[Key, str] = field(default_factory=dict)
    refused: Mapping[Key, Refusal] = field(default_factory=dict)
    # The preemptions that would make room for refused pods.
    preemptions: Mapping[Key, Preemption] = field(default_factory=dict)


def what_if(question: Question, snapshot: Snapshot, profile: Profile) -> Outcome:
    """The outcome of a question. Victims of preemptions are named, and stay where they are."""
    with contextlib.ExitStack() as undo:
        for node in question.nodes:
            _set_node(snapshot, node, undo)
        moving = [info for name in question.lost for info in snapshot.on(name) if not _bound_to_node(info)]
        for name in question.lost:
            for info in snapshot.on(name):
                _remove(snapshot, info.uid, undo)
            _remove_node(snapshot, name, undo)
        for uid in question.ended:
            _remove(snapshot, uid, undo)
        placed: dict[Key, str] = {}
        refused: dict[Key, Refusal] = {}
        preemptions: dict[Key, Preemption] = {}
        for info in sorted((*moving, *question.pods), key=lambda i: -i.priority):
            choice = profile.decide(info, snapshot)
            if isinstance(choice, str) and (problem := _place(info, choice, snapshot, profile, undo)):
                choice = Refusal(len(snapshot.rows), {}, frozenset(), problem)
            if isinstance(choice, str):
                placed[info.key] = choice
                continue
            refused[info.key] = choice
            if (idea := profile.make_room(info, snapshot)) is not None:
                preemptions[info.key] = idea
        return Outcome(placed, refused, preemptions)


def reasons(info: PodInfo, snapshot: Snapshot, profile: Profile) -> dict[str, tuple[str, ...]]:
    """For every node all reasons why the pod may not go there; none where it may."""
    by_node: dict[str, list[str]] = {name: [] for name in snapshot.rows}
    for plugin in profile.filters:
        mask = plugin.filter(info, snapshot)
        if mask is None:
            continue
        for name, row in snapshot.rows.items():
            if not mask[row]:
                by_node[name] += plugin.explain(info, snapshot, np.array([row], np.int64))
    return {name: tuple(texts) for name, texts in by_node.items()}


def _bound_to_node(info: PodInfo) -> bool:
    """Whether the pod is tied to its node and would not be replaced elsewhere."""
    owner = info.pod.controller
    return owner is not None and owner.kind in ("DaemonSet", "Node")


def _place(info: PodInfo, node: str, snapshot: Snapshot, profile: Profile, undo: contextlib.ExitStack) -> str:
    """Place a pod for the duration of the question; returns the reason if that fails."""
    target = snapshot.nodes[snapshot.rows[node]]
    for plugin in profile.reserves:
        undo.callback(plugin.unreserve, info, snapshot)
        try:
            if target is not None:
                plugin.reserve(info, target, snapshot)
        except UnfitError as error:
            return str(error)
    snapshot.place(info, node)
    undo.callback(snapshot.remove, info.uid)
    return ""


def _remove(snapshot: Snapshot, uid: str, undo: contextlib.ExitStack) -> None:
    info, node = snapshot.pod(uid), snapshot.node_of(uid)
    if info is not None and node is not None:
        snapshot.remove(uid)
        undo.callback(snapshot.place, info, node)


def _remove_node(snapshot: Snapshot, name: str, undo: contextlib.ExitStack) -> None:
    row = snapshot.rows.get(name)
    node = snapshot.nodes[row] if row is not None else None
    if node is not None:
        snapshot.remove_node(name)
        undo.callback(snapshot.set_node, node)


def _set_node(snapshot: Snapshot, node: Node, undo: contextlib.ExitStack) -> None:
    row = snapshot.rows.get(node.name)
    old = snapshot.nodes[row] if row is not None else None
    undo.callback(snapshot.remove_node, node.name) if old is None else undo.callback(snapshot.set_node, old)
    snapshot.set_node(node)
