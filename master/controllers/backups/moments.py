"""Decides which claims are to be read at one moment, and judges afterwards which of them were. Pure.

Claims whose files must agree form a `Moment`: a project's database and its uploads, or the members of a StatefulSet. A
moment is split into parties that share no pod, so that a small cache is not paused while a large database is copied.
`backup.py` sends one request for each party, and the parties wait for each other at a barrier (`barrier.py`).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from kybern.api.records.backups.volume_transfers import MAX_GROUP
from kybern.api.types import Node, Pod
from kybern.api.types.workloads import StatefulSet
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


def of_one_moment(
    asked: Sequence[str], claims: Collection[Item], pods: Collection[Pod], sets: Iterable[StatefulSet]
) -> list[str]:
    """Return the first claim in `asked`, followed by all `claims` that must be read at one moment with it.

    Claims belong together if they are asked for together, are of one Compose project or one StatefulSet, or one pod may
    write to both.
    """
    groups: dict[tuple[str, str], set[str]] = defaultdict(set)
    owned = [*((claim.metadata, {claim.name}) for claim in claims), *((pod.metadata, written_by(pod)) for pod in pods)]
    for metadata, names in owned:
        if project := metadata.labels.get(LABEL_COMPOSE_PROJECT):
            groups["project", project] |= names
    for pod in pods:
        if pod.controller is not None and pod.controller.kind == "StatefulSet":
            groups["set", pod.controller.uid] |= written_by(pod)
    numbered: dict[str, list[tuple[int, str]]] = defaultdict(list)
    for claim in claims:
        stem, _, number = claim.name.rpartition("-")
        if number.isdecimal() and number == str(int(number)):
            numbered[stem].append((int(number), claim.name))
    for owner in sets:
        # A member counts by its claim's name too, because it has no pod while it is replaced or its node is lost. One
        # that was scaled down stays out: nothing writes to it, and its node may be gone for good. A set that is scaled
        # to zero is only stopped, so all of its claims count.
        groups["set", owner.uid].update(
            name
            for template in owner.spec.volume_claim_templates
            for ordinal, name in numbered[f"{(template.get('metadata') or {}).get('name')}-{owner.name}"]
            if not owner.spec.replicas or 0 <= ordinal - owner.spec.ordinals.start < owner.spec.replicas
        )
    eligible = [asked[0], *(claim.name for claim in claims)]
    return next(_linked(eligible, [set(asked), *groups.values(), *map(written_by, pods)]))


def batch(names: Sequence[str], pods: Collection[Pod]) -> list[str]:
    """Return the first claim in `names`, followed by as many of the others as one moment may have.

    More than `MAX_GROUP` claims are cut into batches that do not depend on which claim is first. Otherwise the backup
    of each further claim would pause the same pods again.
    """
    batches: list[list[str]] = [[]]
    for part in _linked(sorted(names), map(held_by, pods)):
        if len(batches[-1]) + len(part) > MAX_GROUP:
            batches.append([])
        batches[-1] += part
    own = next(set(each) for each in batches if names[0] in each)
    return [name for name in names if name in own][:MAX_GROUP]


def split(nodes: Mapping[str, str], pods: Collection[Pod]) -> list[list[str]]:
    """Split claims into parties, so that no pod is paused or has its hooks run for more than one party.

    `nodes` has each claim's node, by the claim's name.
    """
    links: dict[tuple[int, str], set[str]] = defaultdict(set)
    for number, pod in enumerate(pods):
        for name in held_by(pod) & nodes.keys():
            links[number, nodes[name]].add(name)
    return list(_linked(nodes, links.values()))


def _linked(names: Collection[str], links: Iterable[set[str]]) -> Iterator[list[str]]:
    """Yield the groups of names that share a link, directly or through other names. Each begins with its earliest."""
    unfollowed = dict(enumerate(links))
    links_of: dict[str, list[int]] = defaultdict(list)
    for number, link in unfollowed.items():
        for name in link:
            links_of[name].append(number)
    left = set(names)
    for first in (name for name in names if name in left):
        left.remove(first)
        group = [first]
        for name in group:
            for number in links_of[name]:
                added = unfollowed.pop(number, set()) & left
                left -= added
                group += added
        yield [first, *sorted(group[1:])]
