"""Answers the queries of `kybern.explain` from the watch cache. Lists are truncated to keep every query fast."""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping, Sequence
from datetime import datetime
from itertools import islice

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds.batch import JOBS
from kybern.api.resources import Registry
from kybern.sites import Sample, Site
from master.explain.cluster_state import Answer, ClusterState, Connections, Facts, Find, Get, Ports, Query, Unavailable
from master.storage.cache.cacher import Cacher
from master.storage.cache.selection import select
from master.storage.entry import Entry

# Lists are truncated to this length. A longer list of nodes is reported as unavailable, so that the explanation falls
# back on the scheduler's own message.
_MAX_LISTED = 200
# A list of pods contains at most this many suspects, and at most this many other pods.
_SAMPLE = 2
_MAX_EVENTS = 30


class CachedState:
    """A source of cluster state for explanations that reads only the watch cache.

    `events` maps a namespace and an object's UID to the object's events, newest first. `told` returns what nodes
    have last answered to a query, without asking them, and `requests` a site's recent requests.
    """

    def __init__(
        self,
        cacher: Cacher,
        registry: Registry,
        events: Mapping[tuple[str, str], Sequence[Entry]],
        suspect_pods: Container[bytes],
        told: Callable[[Ports | Connections], Answer],
        requests: Callable[[Site], Sequence[Sample]] = lambda _: (),
    ) -> None:
        self._cacher = cacher
        self._registry = registry
        self._events = events
        self._suspect_pods = suspect_pods
        self._told = told
        # Many explanations list the same nodes and classes.
        self._shared = Facts(requests=requests)

    def world(self, now: datetime) -> ClusterState:
        """Return the `ClusterState` for one explanation. Only lists of cluster-scoped objects are reused."""
        facts = self._shared
        facts.answers = {q: answer for q, answer in facts.answers.items() if _is_shared(q)}
        facts.views = {key: views for key, views in facts.views.items() if _is_shared(key[0])}
        return ClusterState(self._registry, now, facts, self._answer, quotes=False)

    def _answer(self, question: Query) -> Answer:
        """Answer a query from the watch cache. Logs are not available here, and give an empty answer."""
        try:
            if isinstance(question, Get):
                return self._get(question)
            if isinstance(question, Find):
                return self._find(question)
        except StatusError as error:
            return Unavailable(error.message)
        return self._told(question) if isinstance(question, Ports | Connections) else ()

    def _get(self, question: Get) -> Answer:
        """Return one object's JSON from the watch cache, or None if the object does not exist."""
        cache = self._cacher.of(question.resource)
        entry = cache.get(question.namespace, question.name)
        if entry is None:
            cache.check(question.namespace)
        return entry.raw if entry is not None else None

    def _find(self, question: Find) -> Answer:
        """Return the JSON of the cached objects that match a query. Long lists are cut, and pods are only sampled."""
        resource = question.resource
        if resource == resources.EVENTS:
            uid = question.fields.partition("=")[2]
            return [entry.raw for entry in self._events.get((question.namespace, uid), ())[:_MAX_EVENTS]]
        if resource == JOBS:
            # The Jobs of a CronJob are examined separately.
            return ()
        if resource == resources.NODES and self._cacher.count(resource) > _MAX_LISTED:
            return Unavailable("the nodes: there are too many to read")
        selection = select(resource, question.namespace, question.labels, question.fields)
        entries = list(islice(self._cacher.of(resource).select(selection), _MAX_LISTED))
        if resource == resources.PODS:
            suspects = [entry for entry in entries if entry.key in self._suspect_pods]
            entries = suspects[:_SAMPLE] + [e for e in entries if e.key not in self._suspect_pods][:_SAMPLE]
        return [entry.raw for entry in entries]


def _is_shared(question: Query) -> bool:
    """Whether the query lists cluster-scoped objects, so that several explanations can share the answer."""
    return isinstance(question, Find) and not question.resource.namespaced
