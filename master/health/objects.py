"""Checks workloads, Services, routes and claims by running the logic of `kybern why` within a CPU time budget.

Only suspects are examined: the objects that a quick look at their documents cannot show to be healthy.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial

from kybern.api.resources import EVENTS, PODS, Registry, Resource
from kybern.api.types.base import Object, ObjectMeta, decode
from kybern.api.types.cluster import ObjectReference
from kybern.api.types.ingresses import SERVED
from kybern.api.types.network import RULES_APPLIED, RULES_REFUSED
from kybern.api.wellknown import ANNOTATION_TENANT_EVENT, EVENT_DELETION_BLOCKED
from kybern.clock import Clock
from kybern.findings import Finding, Identity, Next, Ref, Severity, not_checked
from kybern.sites import Sample, Site
from master.explain.cluster_state import Answer, Connections, Ports
from master.explain.kinds.containers import is_stop_by_node
from master.explain.kinds.ignored import EVENT_REASONS
from master.explain.kinds.services import BALANCER_DONE
from master.health import examination, suspects
from master.health.agents import Agents, Answers
from master.health.cached_state import CachedState
from master.health.digest import Digest
from master.health.examination import Result, Subject
from master.health.shortages import Shortages
from master.health.suspects import Suspect
from master.health.trials import Trials
from master.health.unprovided import Unprovided
from master.storage.cache.cacher import Cacher
from master.storage.entry import Entry

log = logging.getLogger(__name__)

# Seconds of CPU time that one check spends on subjects without a current result, and on the others. With more
# subjects, the results are refreshed less often, and the check takes no longer.
_BUDGET_NEW = 3.0
_BUDGET_AGAIN = 0.08
# Seconds after which a result no longer shows that its subject is healthy.
_RESULT_TIMEOUT = 60.0
# Seconds of work after which the check yields to the event loop.
_SLICE = 0.002
# Seconds for which a workload keeps its findings while its new pods are too young to have any.
_CARRY_OVER_TIMEOUT = 120.0
# Seconds between two questions about a pod's ports.
_PORTS_INTERVAL = 30.0
# The reasons of Normal events that clear an earlier warning.
_CLEARING_REASONS = frozenset({SERVED, RULES_APPLIED, "SuccessfulCreate", "SuccessfulAttachVolume", *BALANCER_DONE})
# Those that tell whether a pod waits for its image.
_PULL_REASONS = frozenset({"Pulling", "Pulled"})

# The key of one examination: namespace, kind, name or owner, and symptoms. Pods with the same owner and the same
# symptoms share a key.
_Group = tuple[str, str, str, str]


class _Event(Object):
    """The fields of an Event that the health checks read."""

    involved_object: ObjectReference = ObjectReference()
    reason: str = ""
    type: str = ""
    message: str = ""


@dataclass(slots=True)
class _Examined:
    """The cached result of an examination, with the monotonic time at which it was computed."""

    at: float
    result: Result


@dataclass(slots=True)
class Outcome:
    """The result of the object checks: the findings, and the workloads with pods on each node that is down."""

    findings: list[Finding] = field(default_factory=list)
    stranded: dict[str, dict[Ref, None]] = field(default_factory=lambda: defaultdict(dict))


class ObjectChecks:
    """The health checks of API objects. Suspects and their results are cached from one check to the next."""

    def __init__(
        self, cacher: Cacher, registry: Registry, clock: Clock, requests: Callable[[Site], Sequence[Sample]]
    ) -> None:
        self._requests = requests
        self._cacher = cacher
        self._registry = registry
        self._clock = clock
        self._digests: dict[Resource, Digest[tuple[str, str, Suspect]]] = {}
        self._events = Digest(_event)
        self._unprovided = Unprovided(cacher, registry)
        self._shortages = Shortages()
        self._examined: dict[_Group, _Examined] = {}
        self._ports: Answers[Ports, Mapping[int, bool]] = Answers(clock, lambda _: _PORTS_INTERVAL)
        self._trials = Trials(clock)
        # For each workload, the time and the content of its pods' last critical findings.
        self._earlier: dict[Ref, tuple[float, list[Finding]]] = {}
        # For each finding, the pod whose diagnosis produced the finding.
        self.samples: dict[Identity, Ref] = {}

    async def check(self, down: Container[str], ready_since: Mapping[str, datetime], agents: Agents | None) -> Outcome:
        """Examine as many suspects as the time budget allows, and return the findings about all objects.

        `down` names the nodes that are not ready. Their pods are listed as stranded instead of being examined.
        `ready_since` has the other nodes.
        """
        await self._refresh()
        now = self._clock.now()
        state = CachedState(
            self._cacher,
            self._registry,
            self._events_by_uid(),
            self._digests[PODS].kept,
            self._told,
            self._requests,
        )
        kept = (suspect for digest in self._digests.values() for _, _, suspect in digest.kept.values())
        self._shortages.update(kept, ready_since, now)
        subjects, stranded, young = await self._subjects(down, now)
        self._examined = {group: known for group, known in self._examined.items() if group in subjects}
        outdated = self._clock.monotonic() - _RESULT_TIMEOUT
        current = {group for group, known in self._examined.items() if known.at >= outdated}
        new = sorted((group for group in subjects if group not in current), key=self._examined_at)
        await self._examine(state, subjects, _round_robin(new, current), _BUDGET_NEW, now)
        began = self._clock.monotonic()
        oldest_first = sorted((g for g, known in self._examined.items() if known.at < began - 1), key=self._examined_at)
        await self._examine(state, subjects, _round_robin(oldest_first), _BUDGET_AGAIN, now)
        if agents is not None:
            asking = {group: known.result.ports for group, known in self._examined.items() if known.result.ports}
            changed = await self._ports.refresh(list(asking.values()), agents.ports)
            await self._examine(state, subjects, [g for g, ports in asking.items() if ports in changed], math.inf, now)
            await self._examine(state, subjects, await self._refresh_evidence(agents), math.inf, now)
        outcome = Outcome(list(_unchecked(group for group in subjects if not self._is_checked(group, outdated))))
        outcome.findings += examination.joined([known.result for known in self._examined.values()])
        owners = await self._owners(state, [*stranded, *young], now)
        for subject in stranded:
            outcome.stranded[subject.suspect.node][owners[_owner_key(subject)]] = None
        outcome.findings += self._carried_over({owners[_owner_key(subject)] for subject in young})
        return outcome

    def workload_of(self, pod: Ref) -> Ref:
        """Return the workload that owns a pod, such as its Deployment."""
        state = CachedState(self._cacher, self._registry, {}, (), self._told)
        return examination.workload_of_pod(state.world(self._clock.now()), pod)

    def _examined_at(self, group: _Group) -> float:
        """Return the monotonic time at which a group was last examined, if ever."""
        return self._examined[group].at if group in self._examined else -math.inf

    def _is_checked(self, group: _Group, outdated: float) -> bool:
        """Whether a group has a result from after that monotonic time, and the nodes were asked what it needs."""
        if self._examined_at(group) < outdated:
            return False
        result = self._examined[group].result
        return result.ports not in self._ports.unasked and self._trials.are_asked(result.doubts)

    def _told(self, question: Ports | Connections) -> Answer:
        """Return what the nodes have last answered to a query, or None if that is unknown."""
        if isinstance(question, Ports):
            return self._ports.known.get(question)
        return self._trials.evidence.get(question)

    async def _refresh_evidence(self, agents: Agents) -> list[_Group]:
        """Ask the nodes about their connections, and return the groups whose evidence has changed."""
        doubts = [doubt for known in self._examined.values() for doubt in known.result.doubts]
        changed = await self._trials.refresh(doubts, agents)
        asking = self._examined.items()
        return [group for group, known in asking if any(doubt.question in changed for doubt in known.result.doubts)]

    async def _refresh(self) -> None:
        """Update the suspects and the relevant events from the watch cache."""
        routes = filter(None, (self._registry.by_kind(*names) for names in suspects.ROUTES))
        kinds = (PODS, *suspects.RULES, *routes)
        self._digests = {r: self._digests.get(r) or Digest(partial(self._suspect, r)) for r in kinds}
        for resource, digest in self._digests.items():
            await digest.refresh(self._cacher.of(resource).entries)
        await self._events.refresh(self._cacher.of(EVENTS).entries)
        await self._unprovided.refresh()

    def _suspect(self, resource: Resource, entry: Entry) -> tuple[str, str, Suspect] | None:
        """Return a cached object's namespace, name and `Suspect`, or None if the object needs no examination."""
        suspect = suspects.of_object(resource, entry.raw, self._clock.now())
        return (entry.namespace, entry.name, suspect) if suspect is not None else None

    def _events_by_uid(self) -> dict[tuple[str, str], list[Entry]]:
        """Group the relevant events by namespace and by the UID of their object, newest first."""
        events = defaultdict(list)
        for about, _, entry in sorted(self._events.kept.values(), key=lambda event: -event[2].revision):
            events[entry.namespace, about.uid].append(entry)
        return events

    async def _subjects(
        self, down: Container[str], now: datetime
    ) -> tuple[dict[_Group, Subject], list[Subject], list[Subject]]:
        """Return the subjects to examine, the pods on down nodes, and the possible replacements of failing pods."""
        subjects: dict[_Group, Subject] = {}
        stranded: dict[tuple[str, str, str], Subject] = {}
        young: dict[tuple[str, str], Subject] = {}
        failing = {workload.namespace for workload in self._earlier}
        for resource, digest in self._digests.items():
            is_pod = resource == PODS
            for number, (namespace, name, kept) in enumerate(_without_older_runs(digest.kept.values())):
                if number % 1000 == 0:
                    await asyncio.sleep(0)
                if (suspect := self._shortages.judged(kept)) is None:
                    continue
                subject = Subject(resource, namespace, name, suspect)
                if suspect.node in down:
                    stranded.setdefault((suspect.node, *_owner_key(subject)), subject)
                    continue
                if suspect.unready and namespace in failing:
                    young.setdefault(_owner_key(subject), subject)
                if suspect.is_due(now):
                    group = namespace, resource.kind, _owner_key(subject)[1] if is_pod else name, suspect.symptoms
                    if group not in subjects or suspect.start < subjects[group].suspect.start:
                        subjects[group] = subject
        subjects |= self._with_events(now)
        for subject in self._unprovided.subjects(now):
            subjects[subject.namespace, subject.resource.kind, subject.name, subject.resource.api_version] = subject
        return subjects, list(stranded.values()), list(young.values())

    def _with_events(self, now: datetime) -> Iterator[tuple[_Group, Subject]]:
        """Yield a subject for each object, of any kind, with an event that reports something as refused or blocked."""
        for about, reason, _ in self._events.kept.values():
            if reason not in (RULES_REFUSED, EVENT_DELETION_BLOCKED) and reason not in EVENT_REASONS:
                continue
            resource = self._registry.by_kind(about.api_version, about.kind)
            if resource is None or resource.computed or not self._cacher.count(resource):
                continue
            if self._cacher.of(resource).get(about.namespace, about.name) is not None:
                # Replicas have the same events, and names that differ only in their last part.
                name = about.name.rpartition("-")[0] or about.name if resource == PODS else about.name
                subject = Subject(resource, about.namespace, about.name, Suspect(now), only_events=True)
                yield (about.namespace, about.kind, name, reason), subject

    async def _examine(
        self,
        state: CachedState,
        subjects: Mapping[_Group, Subject],
        groups: Iterable[_Group],
        budget: float,
        now: datetime,
    ) -> None:
        """Examine the groups in order and cache their results, until `budget` seconds of CPU time are spent."""
        spent = paused_at = 0.0
        for group in groups:
            began, subject = time.thread_time(), subjects[group]
            try:
                result = examination.examine(state.world(now), subject)
            except Exception:
                # One odd object must not hide the findings about all others.
                log.debug("cannot check %s", subject.ref, exc_info=True)
                step = Next("Check this object alone", examination.why(subject.ref))
                result = Result((not_checked(subject.ref, f"The check of {subject.ref} has failed.", step),))
            self._examined[group] = _Examined(self._clock.monotonic(), result)
            spent += time.thread_time() - began
            if spent > budget:
                return
            if spent > paused_at + _SLICE:
                paused_at = spent
                await asyncio.sleep(0)

    async def _owners(self, state: CachedState, pods: Sequence[Subject], now: datetime) -> dict[tuple[str, str], Ref]:
        """Return the workload of each pod, by the pod's `_owner_key`."""
        owners = {}
        for number, (key, subject) in enumerate({_owner_key(subject): subject for subject in pods}.items()):
            if number % 50 == 0:
                await asyncio.sleep(0)
            references = (subject.suspect.owner,) if subject.suspect.owner is not None else ()
            stub = Object(
                kind="Pod", metadata=ObjectMeta(subject.name, namespace=subject.namespace, owner_references=references)
            )
            owners[key] = examination.workload_of(state.world(now), stub)
        return owners

    def _carried_over(self, unsettled: Container[Ref]) -> list[Finding]:
        """Return the previous findings of workloads whose failing pods were replaced by pods that are not yet ready.

        Also records the current findings for the next check, and updates `samples`.
        """
        now = self._clock.monotonic()
        current: dict[Ref, list[Finding]] = defaultdict(list)
        samples = {}
        for known in self._examined.values():
            if known.result.pod is not None and known.result.workload is not None:
                for finding in known.result.findings:
                    samples[finding.key] = known.result.pod
                    if finding.severity is Severity.CRITICAL:
                        current[known.result.workload].append(finding)
        kept = {
            workload: (at, findings)
            for workload, (at, findings) in self._earlier.items()
            if workload not in current and workload in unsettled and now - at < _CARRY_OVER_TIMEOUT
        }
        self._earlier, self.samples = (
            kept | {workload: (now, findings) for workload, findings in current.items()},
            samples,
        )
        return [finding for _, findings in kept.values() for finding in findings]


def _event(entry: Entry) -> tuple[ObjectReference, str, Entry] | None:
    """Decode an event into its object, its reason and its cache entry. Return None if the checks ignore the event."""
    event = decode(entry.raw, _Event)
    if ANNOTATION_TENANT_EVENT in event.metadata.annotations:
        return None
    about = event.involved_object
    # A user who may write events must not be able to inject text into findings about another namespace.
    genuine = (about.namespace or "default") == entry.namespace
    is_relevant = (
        event.type == "Warning"
        or event.reason in _CLEARING_REASONS
        or event.reason in _PULL_REASONS
        or is_stop_by_node(event.reason, event.message)
    )
    return (about, event.reason, entry) if genuine and is_relevant else None


def _owner_key(pod: Subject) -> tuple[str, str]:
    """Return the pod's namespace and its controller's UID. A bare or static pod has its name in place of the UID."""
    owner = pod.suspect.owner
    return pod.namespace, owner.uid if owner is not None and owner.kind != "Node" else pod.name


def _without_older_runs(kept: Iterable[tuple[str, str, Suspect]]) -> list[tuple[str, str, Suspect]]:
    """Filter the suspects so that only the latest finished Job of each CronJob remains among its finished Jobs."""
    others = []
    latest: dict[tuple[str, str], tuple[datetime, str, tuple[str, str, Suspect]]] = {}
    for item in kept:
        suspect = item[2]
        if suspect.finished_run is None or suspect.owner is None:
            others.append(item)
        else:
            run, key = (suspect.finished_run, item[1], item), (item[0], suspect.owner.uid)
            latest[key] = max(latest.get(key, run), run, key=lambda one: one[:2])
    return [*others, *(item for _, _, item in latest.values())]


def _round_robin(groups: Iterable[_Group], served: Iterable[_Group] = ()) -> list[_Group]:
    """Order the groups round-robin by namespace, so that a namespace with thousands of subjects starves no other.

    The groups in `served` count as turns that their namespaces have already had.
    """
    seen = Counter(group[0] for group in served)

    def turn(group: _Group) -> int:
        """Return the sort key of a group: its position among the groups of its namespace."""
        seen[group[0]] += 1
        return seen[group[0]]

    return sorted(groups, key=turn)


def _unchecked(groups: Iterable[_Group]) -> Iterator[Finding]:
    """Yield a finding for each namespace with objects that the check had no time to examine."""
    for namespace, number in Counter(group[0] for group in groups).items():
        cause = f"{number} objects have not been checked yet: there are too many for one check."
        yield not_checked(Ref("Namespace", namespace or "default"), cause, Next("Ask again", "kybern status"))
