"""Indices that several controllers keep on the shared informers."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import chain
from typing import TypeVar

from kybern.api.selectors import Operator, Selector
from kybern.api.types import Object, Pod
from kybern.client.informer import Informer
from kybern.key import Key
from master.controllers.util.volumes import claims_of

T = TypeVar("T", bound=Object)

_CONTROLLER = "controller"
_NODE = "node"
_CLAIM = "claim"
_NAMESPACE = "namespace"
_LABEL = "label"
_SELECTOR = "selector"
# An object with more labels is a candidate for every selector: indexing it would slow down each of its changes.
_MAX_INDEXED_LABELS = 64


def by_controller(informer: Informer[T]) -> None:
    """Keep an index by the uid of the controlling owner; objects without one are found by their labels."""

    def values(item: T) -> Iterable[str]:
        if (owner := item.controller) is not None:
            return (owner.uid,)
        scope = _orphans_of(item.namespace)
        return (scope, *_label_values(scope, item))

    informer.index(_CONTROLLER, values)


def controlled(informer: Informer[T], uid: str) -> Collection[T]:
    """The objects that the owner of that uid controls."""
    return informer.indexed(_CONTROLLER, uid)


def orphans(informer: Informer[T], namespace: str, selector: Selector) -> list[T]:
    """The selected objects of a namespace that nobody controls."""
    scope = _orphans_of(namespace)
    found = _candidates(informer, _CONTROLLER, scope, selector, informer.indexed(_CONTROLLER, scope))
    return matching(found, selector)


def by_node(pods: Informer[Pod]) -> None:
    """Keep an index of pods by the node that they are bound to."""
    pods.index(_NODE, lambda pod: (pod.spec.node_name,) if pod.spec.node_name else ())


def on_node(pods: Informer[Pod], node: str) -> Collection[Pod]:
    """The pods that are bound to a node."""
    return pods.indexed(_NODE, node)


def by_claim(pods: Informer[Pod]) -> None:
    """Keep an index of pods by their claims."""
    pods.index(_CLAIM, lambda pod: map(str, claims_of(pod)))


def with_claim(pods: Informer[Pod], claim: Key | str) -> Collection[Pod]:
    """The pods that name a claim, whatever their state."""
    return pods.indexed(_CLAIM, str(claim))


def by_namespace(informer: Informer[T]) -> None:
    """Keep an index by namespace."""
    informer.index(_NAMESPACE, lambda o: (o.namespace,))


def in_namespace(informer: Informer[T], namespace: str) -> Collection[T]:
    """The objects of a namespace."""
    return informer.indexed(_NAMESPACE, namespace)


def by_label(informer: Informer[T]) -> None:
    """Keep an index by labels, and one by namespace."""
    by_namespace(informer)
    informer.index(_LABEL, lambda o: _label_values(o.namespace, o))


def selected(informer: Informer[T], namespace: str, selector: Selector) -> list[T]:
    """The objects of a namespace that a selector matches."""
    return matching(candidates(informer, namespace, selector), selector)


def candidates(informer: Informer[T], namespace: str, selector: Selector) -> list[T]:
    """The objects of a namespace that a selector may match. None of them is read."""
    return _candidates(informer, _LABEL, namespace, selector, in_namespace(informer, namespace))


def matching(items: Iterable[T], selector: Selector) -> list[T]:
    """Those that a selector matches."""
    return [item for item in items if selector.matches(item.metadata.labels)]


def by_selector(informer: Informer[T], required: Callable[[T], Mapping[str, str]]) -> None:
    """Keep an index of objects that select others, by the labels that all of those must have."""

    def values(item: T) -> Iterable[str]:
        # Any one label would do. The longest is likely to be a name, which few others share.
        labels = (f"{key}={value}" for key, value in required(item).items())
        return (f"{item.namespace} {max(labels, key=lambda label: len(label.partition('=')[2]), default='')}",)

    informer.index(_SELECTOR, values)


def required_labels(selector: Selector | None) -> dict[str, str]:
    """The labels that every object that a selector matches has, for `by_selector`."""
    requirements = selector.requirements if selector is not None else ()
    return {r.key: min(r.values) for r in requirements if r.operator is Operator.IN and len(r.values) == 1}


def may_select(informer: Informer[T], item: Object) -> list[T]:
    """The objects whose selectors may match `item`; the caller still has to check them."""
    labels = ("", *(f"{key}={value}" for key, value in item.metadata.labels.items()))
    return [other for label in labels for other in informer.indexed(_SELECTOR, f"{item.namespace} {label}")]


def _label_values(scope: str, item: Object) -> list[str]:
    labels = item.metadata.labels
    if len(labels) > _MAX_INDEXED_LABELS:
        return [f"{scope} *"]
    return [f"{scope} {key}={value}" for key, value in labels.items()]


def _candidates(
    informer: Informer[T], index: str, scope: str, selector: Selector, everything: Collection[T]
) -> list[T]:
    """The candidates of the requirement that has the fewest."""
    groups, fewest = [everything], len(everything)
    for requirement in selector.requirements:
        if fewest and requirement.operator is Operator.IN:
            labels = ["*", *(f"{requirement.key}={value}" for value in sorted(requirement.values))]
            found = [informer.indexed(index, f"{scope} {label}") for label in labels]
            if (count := sum(map(len, found))) < fewest:
                groups, fewest = found, count
    return list(chain.from_iterable(groups))


def _orphans_of(namespace: str) -> str:
    # No uid has a slash.
    return f"orphans/{namespace}"
