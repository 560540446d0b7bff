"""Which container a request names, among those that the runtime shows. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from kybern.api.errors import Reason, StatusError
from node.runtime.interface import Container, PodIdentity, Sandbox


def _is(pod: PodIdentity, namespace: str, name: str, uid: str) -> bool:
    return (pod.namespace, pod.name) == (namespace, name) and uid in ("", pod.uid)


def attempts(
    containers: Iterable[Container], namespace: str, pod: str, uid: str, container: str
) -> Sequence[Container]:
    """All attempts of a container that are still there, the latest first.

    Without a UID the youngest pod of that name is meant.

    Raises:
        StatusError: 404 when the pod has no container of that name here.
    """
    of_pod = [c for c in containers if _is(c.pod, namespace, pod, uid)]
    youngest = max(of_pod, key=lambda c: c.created_at).pod.uid if of_pod else ""
    matches = [c for c in of_pod if c.pod.uid == youngest and c.name == container]
    if not matches:
        # The master has looked the pod up: it exists, and what is missing here is the container.
        text = f'container "{container}" of pod "{pod}" is not on its node: it has not been started, or was removed'
        raise StatusError(404, Reason.NOT_FOUND, f"{text} there together with its log", name=pod, kind="pods")
    return sorted(matches, key=lambda c: (c.created_at, c.attempt), reverse=True)


def sandbox(sandboxes: Iterable[Sandbox], namespace: str, pod: str, uid: str) -> Sandbox:
    """The pod's sandbox that is ready.

    Raises:
        StatusError: 404 when there is none.
    """
    matches = [s for s in sandboxes if s.ready and _is(s.pod, namespace, pod, uid)]
    if not matches:
        raise StatusError(404, Reason.NOT_FOUND, f'pod "{pod}" is not running on its node', name=pod, kind="pods")
    return max(matches, key=lambda s: s.created_at)
