"""Decides which claims are to be read at one moment, and judges afterwards which of them were. Pure.

Claims whose files must agree, such as a project's database and its uploads, form a `Moment`. A moment is split into
parties that share no pod, so that a small cache is not paused while a large database is copied. `backup.py` sends one
request for each party, and the parties wait for each other at a barrier (`barrier.py`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from kybern.api.types import Node, Pod
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from kybern.backups.consistency import NOT_ONE_MOMENT
from kybern.formatting import several
from kybern.pb.v1 import node_agent_pb2 as pb
from master.controllers.backups.hooks import held_by, written_by
from master.controllers.util.volumes import Item


@dataclass(eq=False, slots=True)
class Party:
    """A group of claims that share pods, and which one request to their node therefore reads with one pause."""

    node: Node
    claims: Sequence[Item]
    # The fields of the step BACK_UP for each claim.
    requests: Sequence[pb.VolumeRequest]
    pods: Sequence[Pod] = ()
    hooks: Sequence[pb.BackupHook] = ()
    response: pb.VolumeResponse | None = None

    @property
    def name(self) -> str:
        """The party's name, which is that of its first claim."""
        return self.claims[0].name

    def answers(self) -> list[tuple[Item, pb.VolumeResponse]]:
        """Return each claim with the node's response for it."""
        answers = [] if self.response is None else [self.response, *self.response.others]
        return list(zip(self.claims, answers, strict=False))

    def saved(self) -> list[tuple[Item, pb.VolumeResponse]]:
        """Return the claims that have a snapshot, each with the node's response."""
        return [(claim, answer) for claim, answer in self.answers() if not answer.missing]


@dataclass(slots=True)
class Moment:
    """The claims that should be read at one moment. The first party begins with the claim that was asked for."""

    id: str
    names: Sequence[str]
    parties: list[Party] = field(default_factory=list)
    # The claims that cannot be backed up, each with its error.
    failures: list[tuple[Item, str]] = field(default_factory=list)

    def saved(self) -> list[str]:
        """Return the names of the claims that have a snapshot so far."""
        return [claim.name for party in self.parties for claim, _ in party.saved()]

    def apart_from(self, party: Party) -> tuple[str, ...]:
        """Return the claims that are not known to have been read at the same moment as this party's claims."""
        # `held_at` is the number of the barrier's point at which a party's files were as in its snapshots, or 0.
        # Parties that report the same point were read at the same moment.
        held = party.response.held_at if party.response is not None else 0
        met = [other for other in self.parties if held and other.response and other.response.held_at == held]
        same = {claim.name for other in (party, *met) for claim, _ in other.saved()}
        return tuple(name for name in self.names if name not in same)

    def warnings_of(self, party: Party, absences: Mapping[str, str]) -> list[str]:
        """Return a warning that names the claims that were not read at one moment with this party, and says why.

        `absences` has the barrier's reasons, by party.
        """
        if not (apart := self.apart_from(party)):
            return []
        involved = [party, *(other for other in self.parties if other.name in apart)]
        reasons = (
            *(f"{p.name} is on node {p.node.name}, and {absences[p.name]}" for p in involved if p.name in absences),
            *(f"{name} was not backed up" for name in apart if name not in self.saved()),
            *(f"{p.name} changed while it was read" for p in involved if p.response and p.response.changed),
            "their pods could not be paused at the same time",
        )
        return [f"{NOT_ONE_MOMENT} with {several(apart)}: {reasons[0]}"]


def of_one_moment(asked: Sequence[str], claims: Collection[Item], pods: Collection[Pod]) -> list[str]:
    """Return the first claim in `asked`, followed by all `claims` that must be read at one moment with it.

    Claims belong together if they are asked for together, are of one Compose project, or one pod may write to both.
    """
    projects: dict[str, set[str]] = {}
    owned = [*((claim.metadata, {claim.name}) for claim in claims), *((pod.metadata, written_by(pod)) for pod in pods)]
    for metadata, names in owned:
        if project := metadata.labels.get(LABEL_COMPOSE_PROJECT):
            projects.setdefault(project, set()).update(names)
    return _linked(asked[0], [set(asked), *projects.values(), *map(written_by, pods)], {c.name for c in claims})


def split(nodes: Mapping[str, str], pods: Collection[Pod]) -> list[list[str]]:
    """Split claims into parties, so that no pod is paused or has its hooks run for more than one party.

    `nodes` has each claim's node, by the claim's name.
    """
    left, parts = dict(nodes), []
    while left:
        first, node = next(iter(left.items()))
        parts.append(part := _linked(first, map(held_by, pods), {name for name in left if left[name] == node}))
        left = {name: left[name] for name in left if name not in part}
    return parts


def _linked(first: str, links: Iterable[set[str]], eligible: set[str]) -> list[str]:
    """Return `first`, and the eligible names that share a set with it, directly or through other eligible names."""
    sets, group, unvisited = list(links), {first}, [first]
    while unvisited:
        visited = unvisited.pop()
        added = {name for names in sets if visited in names for name in names & eligible} - group
        group |= added
        unvisited += added
    return [first, *sorted(group - {first})]
