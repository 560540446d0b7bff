"""Indices find exactly what a scan of all objects finds, and read only what may match."""

from __future__ import annotations

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from kybern.api import resources, selectors
from kybern.api.field_selectors import selectable
from kybern.client import kinds
from kybern.client.fake import FakeClient
from kybern.client.informer import Informer
from kybern.client.interface import EventType, WatchEvent
from kybern.clock import SystemClock
from master.controllers.util import indices
from master.storage import keys
from master.storage.cache.resource import ResourceCache
from master.storage.cache.selection import select
from master.storage.entry import Entry
from tests.seeds import examples

MANY = {f"k{number}": "v" for number in range(70)}
NAMESPACES = st.sampled_from(["a", "b"])
FEW = st.dictionaries(st.sampled_from("xy"), st.sampled_from(["1", "2", ""]))
LABELS = FEW | FEW.map(lambda labels: labels | MANY)
# Without labels, the object is deleted.
CHANGES = st.lists(st.tuples(NAMESPACES, st.sampled_from("pqrs"), st.none() | LABELS), max_size=20)
TERMS = ["x=1", "y=2", "x=", "x in (1,2)", "y notin (1)", "x", "!y", "k3=v"]
SELECTORS = st.lists(st.sampled_from(TERMS), max_size=2).map(",".join)
Changes = list[tuple[str, str, dict[str, str] | None]]
# So that an index is worth using.
OTHERS: Changes = [(namespace, f"other-{number}", {"z": "1"}) for namespace in "ab" for number in range(40)]


def document(namespace: str, name: str, labels: dict[str, str] | None, **more: object) -> bytes:
    return msgspec.json.encode({"metadata": {"namespace": namespace, "name": name, "labels": labels or {}}, **more})


def cache_of(changes: Changes) -> ResourceCache:
    cache = ResourceCache(resources.PODS)
    for revision, (namespace, name, labels) in enumerate(changes, 1):
        key = keys.object_key(resources.PODS, namespace, name)
        entry = Entry(key, namespace, name, document(namespace, name, labels), revision)
        cache.apply(key, None if labels is None else entry, revision)
    return cache


@examples(100)
@given(CHANGES, st.sampled_from(["", "a"]), SELECTORS, st.sampled_from(["", "metadata.name=p"]), st.booleans())
def test_watch_cache_selects_like_a_scan(changes: Changes, namespace: str, text: str, fields: str, reset: bool) -> None:
    cache, selection = cache_of(OTHERS + changes), select(resources.PODS, namespace, text, fields)
    if reset:
        cache.reset(list(cache.entries.values())[1:], 1000)
    expected = [entry for entry in cache.entries.values() if selection.matches(entry)]
    assert list(cache.select(selection)) == expected
    assert not expected or list(cache.select(selection, expected[0].key)) == expected[1:]


def test_watch_cache_reads_no_unrelated_object() -> None:
    cache = cache_of([*OTHERS, ("a", "p", {"x": "1", "z": "1"})])
    for text, fields in (("z=1,x=1", ""), ("", "metadata.name=p")):
        assert [entry.name for entry in cache.candidates(select(resources.PODS, "a", text, fields))] == ["p"]


@examples(100)
@given(CHANGES, SELECTORS)
def test_controllers_select_like_a_scan(changes: Changes, text: str) -> None:
    pods, services = (
        Informer(FakeClient(SystemClock()), kinds.PODS),
        Informer(FakeClient(SystemClock()), kinds.SERVICES),
    )
    indices.by_label(pods)
    indices.by_controller(pods)
    indices.by_selector(services, lambda service: service.spec.selector)
    for namespace, name, labels in OTHERS[38:42] + changes:
        kind = EventType.DELETED if labels is None else EventType.MODIFIED
        pods._apply(WatchEvent(kind, document(namespace, name, labels), 1))
        services._apply(WatchEvent(kind, document(namespace, name, {}, spec={"selector": labels or {}}), 1))
    selector = selectors.parse_labels(text)
    expected = sorted(p.name for p in pods.all() if p.namespace == "a" and selector.matches(p.metadata.labels))
    assert sorted(pod.name for pod in indices.selected(pods, "a", selector)) == expected
    assert sorted(pod.name for pod in indices.orphans(pods, "a", selector)) == expected
    for pod in pods.all():
        matching = {s.key for s in services.all() if s.spec.selector.items() <= pod.metadata.labels.items()}
        assert {k for k in matching if k.namespace == pod.namespace} <= {
            s.key for s in indices.may_select(services, pod)
        }


PHASES = st.sampled_from(["Pending", "Running", "Failed", None, 7])
POD_CHANGES = st.lists(st.tuples(NAMESPACES, st.sampled_from("pqrs"), st.booleans(), st.sampled_from("nm"), PHASES))
FIELD_TERMS = [
    "status.phase=Failed", "status.phase!=Running", "status.phase!=Failed", "status.phase=", "status.phase=7",
    "spec.nodeName=n", "spec.nodeName!=n", "spec.nodeName=", "metadata.name!=p",
]  # fmt: skip
RUNNING = [(namespace, name, True, "other", "Running") for namespace, name, _ in OTHERS]


def cache_of_pods(changes):
    cache = ResourceCache(resources.PODS)
    for revision, (namespace, name, exists, node, phase) in enumerate(changes, 1):
        key = keys.object_key(resources.PODS, namespace, name)
        raw = document(namespace, name, {}, spec={"nodeName": node}, status={"phase": phase} if phase else None)
        cache.apply(key, Entry(key, namespace, name, raw, revision) if exists else None, revision)
    return cache


@examples(100)
@given(POD_CHANGES, st.sampled_from(["", "a"]), st.lists(st.sampled_from(FIELD_TERMS), max_size=3), st.booleans())
def test_pod_fields_select_like_the_decoded_documents(changes, namespace, terms, reset):
    cache, selection = cache_of_pods(RUNNING + changes), select(resources.PODS, namespace, "", ",".join(terms))
    if reset:
        cache.reset(list(cache.entries.values())[:-1], 1000)
    assert list(cache.select(selection)) == [
        entry
        for entry in cache.entries.values()
        if namespace in ("", entry.namespace) and selection.fields.matches(selectable(resources.PODS, entry.document()))
    ]


def test_a_phase_selector_reads_no_pod_in_another_phase():
    cache = cache_of_pods([*RUNNING, ("a", "p", True, "n", "Failed"), ("a", "q", True, "n", "Pending")])
    for fields, names in {"status.phase=Failed": ["p"], "status.phase!=Running": ["p", "q"]}.items():
        assert [entry.name for entry in cache.candidates(select(resources.PODS, "", "", fields))] == names
