"""The cluster state available to an explanation.

Explainers are plain functions that query a `ClusterState` as if it held every object. An object not fetched yet raises
`NotFetchedError`; `gathering` fetches it with the user's permissions and starts over. The reasoning thus needs no
awaits, reads only what it uses, and is easy to test.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, TypeVar

import msgspec

from kybern.api import selectors
from kybern.api.resources import EVENTS, Registry, Resource
from kybern.api.types import Event, Pod
from kybern.api.types.base import Condition, Object, decode
from kybern.api.wellknown import ANNOTATION_TENANT_EVENT
from kybern.clock import is_from_the_future
from kybern.connections import Evidence, PortState, PortStates, PublishedPort
from kybern.findings import Ref
from kybern.sites import Sample, Site
from kybern.struct import replace
from master.explain import messages

T = TypeVar("T", bound=Object)

LOG_LINES = 10
_MAX_DEPENDENCIES = 500
_MAX_PULL_SECRETS = 10


class AnyObject(Object):
    """An object of any kind, for kinds without a view of their own."""

    spec: Any = None
    status: Any = None
    data: Any = None
    provisioner: str = ""

    @property
    def wanted(self) -> Mapping[str, Any]:
        """The spec."""
        return self.spec if isinstance(self.spec, dict) else {}

    @property
    def found(self) -> Mapping[str, Any]:
        """The status."""
        return self.status if isinstance(self.status, dict) else {}

    @property
    def conditions(self) -> tuple[Condition, ...]:
        """The conditions of the status; none when they are not of the usual form."""
        try:
            return msgspec.convert(self.found.get("conditions") or (), tuple[Condition, ...])
        except msgspec.ValidationError:
            return ()

    def condition(self, kind: str) -> Condition | None:
        """The condition of that type."""
        return next((c for c in self.conditions if c.type == kind), None)


@dataclass(frozen=True, slots=True)
class Get:
    """One object."""

    resource: Resource
    namespace: str
    name: str


@dataclass(frozen=True, slots=True)
class Find:
    """The objects that match selectors; in all namespaces when none is given."""

    resource: Resource
    namespace: str = ""
    labels: str = ""
    fields: str = ""


@dataclass(frozen=True, slots=True)
class Tail:
    """A container's last log lines; `previous` selects the instance before the restart."""

    namespace: str
    pod: str
    container: str
    previous: bool = False
    # In place of a pod and a container: the Job whose last removed container is meant, and when it was made.
    job: str = ""
    since: datetime | None = None


@dataclass(frozen=True, slots=True)
class Ports:
    """A pod's listening TCP ports, and whether each is reachable from outside."""

    namespace: str
    pod: str
    # Permission to read this container's log decides whether the user may inspect the pod.
    container: str


@dataclass(frozen=True, slots=True)
class Connections:
    """Whether the nodes get through to a Service's endpoints: with their Ingress proxies, or for a node port."""

    namespace: str
    service: str
    as_proxy: bool


@dataclass(frozen=True, slots=True)
class Published:
    """What keeps visitors from the published ports of a Service, or of a pod on `node`."""

    namespace: str
    name: str
    ports: tuple[PublishedPort, ...]
    node: str = ""


Query = Get | Find | Tail | Ports | Connections | Published


@dataclass(frozen=True, slots=True)
class Unavailable:
    """What could not be read, and why, in words for people."""

    what: str


# A document or None, documents, or lines of text.
Answer = bytes | None | Sequence[bytes] | Sequence[str] | Mapping[int, bool] | Evidence | PortStates | Unavailable


class NotFetchedError(Exception):
    """Something must be read first."""

    def __init__(self, question: Query) -> None:
        super().__init__(question)
        self.question = question


@dataclass
class Facts:
    """What was read so far."""

    answers: dict[Query, Answer] = field(default_factory=dict)
    # Whether nothing more is fetched: an object can refer to thousands of others.
    exhausted: bool = False
    # The recent requests of a site. Whoever may read the site may know them.
    requests: Callable[[Site], Sequence[Sample]] = lambda _: ()
    # Decoded views, cached so that starting over is cheap.
    views: dict[tuple[Query, type[Object]], Any] = field(default_factory=dict)


class ClusterState:
    """The cluster at a moment, as one user may see it.

    With a `source`, that answers at once what has not been fetched. Without `quotes`, causes leave out what containers
    have written, and the arguments of probes.
    """

    def __init__(
        self,
        registry: Registry,
        now: datetime,
        facts: Facts,
        source: Callable[[Query], Answer] | None = None,
        *,
        quotes: bool = True,
    ) -> None:
        self._source = source
        self.quotes = quotes
        # Whether something could not be read that may hide a fault.
        self.incomplete = False
        self.dependencies: dict[Ref, None] = {}
        # What the nodes were asked about their connections, each with the first thing that they have not told.
        self.asked: dict[Connections, str] = {}
        self.registry = registry
        self.now = now
        self._facts = facts
        self._unseen: dict[str, None] = {}

    @property
    def unseen(self) -> tuple[str, ...]:
        """What was asked for and could not be read."""
        return tuple(self._unseen)

    def get(self, resource: Resource, view: type[T], name: str, namespace: str = "") -> T | None:
        """An object; None when there is none, or the user may not see it."""
        question = Get(resource, namespace if resource.namespaced else "", name)
        answer = self._answer(question)
        if not isinstance(answer, bytes):
            return None
        return next(iter(self._read(question, view, (answer,))), None)

    def peek(self, resource: Resource, view: type[T], name: str, namespace: str) -> T | None:
        """Like `get`, for an object that few may read: the others are not told that they may not."""
        readable = isinstance(self._fetched(Get(resource, namespace, name)), bytes)
        return self.get(resource, view, name, namespace) if readable else None

    def depend_on(self, pods: Iterable[Pod]) -> None:
        """Note that the explained object needs these pods, with their nodes, claims and pull secrets."""
        for pod in pods:
            if len(self.dependencies) >= _MAX_DEPENDENCIES:
                return
            if pod.finished or not pod.spec.node_name:
                continue
            self.dependencies[Ref("Pod", pod.name, pod.namespace)] = None
            self.dependencies[Ref("Node", pod.spec.node_name)] = None
            for secret in pod.spec.image_pull_secrets[:_MAX_PULL_SECRETS]:
                self.dependencies[Ref("Secret", secret.name, pod.namespace)] = None
            for volume in pod.spec.volumes:
                if (claim := volume.persistent_volume_claim) is not None:
                    self.dependencies[Ref("PersistentVolumeClaim", claim.claim_name, pod.namespace)] = None

    def missing(self, resource: Resource, name: str, namespace: str = "") -> bool:
        """Whether the object is known not to exist."""
        return self._answer(Get(resource, namespace if resource.namespaced else "", name)) is None

    def find(
        self, resource: Resource, view: type[T], namespace: str = "", *, labels: str = "", fields: str = ""
    ) -> Sequence[T]:
        """The objects that match; none when the user may not see them (`may_find`)."""
        question = Find(resource, namespace, labels, fields)
        answer = self._answer(question)
        if answer is None or isinstance(answer, Unavailable | bytes | Mapping | Evidence | PortStates):
            return ()
        return self._read(question, view, [a for a in answer if isinstance(a, bytes)])

    def may_find(self, resource: Resource, namespace: str = "", *, labels: str = "", fields: str = "") -> bool:
        """Whether `find` could read the list."""
        return not isinstance(self._answer(Find(resource, namespace, labels, fields)), Unavailable)

    def selected(self, resource: Resource, view: type[T], namespace: str, selector: Any) -> Sequence[T]:
        """The objects matching a `LabelSelector`; empty if it is absent or invalid."""
        try:
            parsed = selectors.from_label_selector(selector)
        except (ValueError, AttributeError):
            return ()
        return () if parsed is None else self.find(resource, view, namespace, labels=selectors.to_text(parsed))

    def events(self, about: Object, *, of_tenants: bool = False) -> Sequence[Event]:
        """What happened to an object, the latest first. Long messages are cut.

        `of_tenants` adds the events that tenants have written about an object in their namespace. Quote these, and
        conclude nothing from them.
        """
        fields = f"involvedObject.uid={about.uid_on_node if isinstance(about, Pod) else about.uid}"
        events = self.find(EVENTS, Event, about.namespace or "default", fields=fields)
        if not (of_tenants and about.namespace):
            events = [event for event in events if ANNOTATION_TENANT_EVENT not in event.metadata.annotations]
        return sorted((replace(e, message=messages.cut(e.message)) for e in events), key=self.time_of, reverse=True)

    def time_of(self, event: Event) -> datetime:
        """When an event happened last, by the masters' clock if its writer's was ahead."""
        last, created = when(event) or self.now, event.metadata.creation_timestamp
        if created is None or not is_from_the_future(last, self.now):
            return last
        return created + (last - (event.first_timestamp or last))

    def log(self, namespace: str, pod: str, container: str, *, previous: bool) -> tuple[str, ...]:
        """The last lines that a container wrote; none when they cannot be read."""
        return self._lines(Tail(namespace, pod, container, previous))

    def kept_log(self, job: Object) -> tuple[str, ...]:
        """The last lines of a Job whose pods are deleted; none when no node has them."""
        return self._lines(Tail(job.namespace, "", "", job=job.name, since=job.metadata.creation_timestamp))

    def _lines(self, question: Tail) -> tuple[str, ...]:
        answer = self._answer(question)
        if answer is None or isinstance(answer, Unavailable | bytes | Mapping | Evidence | PortStates):
            return ()
        return tuple(line for line in answer if isinstance(line, str))

    def ports(self, pod: Pod) -> Mapping[int, bool] | None:
        """A pod's listening TCP ports and whether each is reachable from outside; None if unknown."""
        answer = self._answer(Ports(pod.namespace, pod.name, pod.spec.containers[0].name))
        return answer if isinstance(answer, Mapping) else None

    def connections(self, question: Connections) -> Evidence | None:
        """What the nodes find when they connect to a Service's endpoints; None if they were not asked."""
        self.asked.setdefault(question, "")
        answer = self._answer(question)
        return answer if isinstance(answer, Evidence) else None

    def published(self, question: Published) -> Sequence[PortState]:
        """What the nodes that answer say about those of the ports that they serve."""
        answer = self._fetched(question)
        return answer.states if isinstance(answer, PortStates) else ()

    def lacks(self, question: Connections, what: str) -> None:
        """Note that a node has not told something without which the object cannot be called healthy."""
        self.asked[question] = self.asked[question] or what
        self._unseen[what] = None
        self.incomplete = True

    def requests(self, site: Site) -> Sequence[Sample]:
        """What the proxies have counted for a site in the last minutes, oldest first."""
        return self._facts.requests(site)

    def _fetched(self, question: Query) -> Answer:
        if question not in self._facts.answers:
            if self._source is not None:
                self._facts.answers[question] = self._source(question)
            elif self._facts.exhausted:
                self._facts.answers[question] = Unavailable("further objects: there are too many to read")
            else:
                raise NotFetchedError(question)
        return self._facts.answers[question]

    def _answer(self, question: Query) -> Answer:
        answer = self._fetched(question)
        if isinstance(answer, Unavailable):
            self._unseen[answer.what] = None
            # Tenants may not read nodes and classes. They learn of faults there from the masters' findings.
            self.incomplete |= not isinstance(question, Get | Find) or question.resource.namespaced
        return answer

    def _read(self, question: Query, view: type[T], documents: Iterable[bytes]) -> Sequence[T]:
        key = question, view
        if key not in self._facts.views:
            self._facts.views[key] = [v for d in documents if (v := _view(d, view)) is not None]
        objects: Sequence[T] = self._facts.views[key]
        return objects


def _view(document: bytes, view: type[T]) -> T | None:
    """Decode a document. One that does not fit the view is skipped, not an error."""
    try:
        return decode(document, view)
    except msgspec.ValidationError:
        return None


def when(event: Event) -> datetime | None:
    """When an event happened last."""
    return event.last_timestamp or event.event_time or event.first_timestamp or event.metadata.creation_timestamp
