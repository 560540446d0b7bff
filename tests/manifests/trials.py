"""The three ways in which a manifest is tried. Each returns what went wrong, and deletes what it made."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from kybern.document import Document
from tests.lab.cluster.clusters import Cluster
from tests.manifests import applying, duties, policies, running, stand_ins
from tests.manifests.files import of_kind


def client_side(cluster: Cluster, documents: Sequence[Document]) -> list[str]:
    """Unchanged, twice with `kubectl apply`; then taken over by server-side apply."""

    def steps() -> Iterator[str]:
        yield from applying.apply_twice(cluster, documents, server_side=False)
        applying.apply(cluster, documents, server_side=True)

    with applying.pods_held(cluster):
        return _tidily(cluster, documents, steps())


def server_side(cluster: Cluster, documents: Sequence[Document]) -> list[str]:
    """Unchanged, twice with `kubectl apply --server-side`."""
    with applying.pods_held(cluster):
        return _tidily(cluster, documents, applying.apply_twice(cluster, documents, server_side=True))


def run(cluster: Cluster, documents: Sequence[Document]) -> list[str]:
    """With stand-ins for the images, until every workload is ready."""
    host = cluster.lab.data(cluster.lab.file.nodes[0])
    documents = stand_ins.rewritten(documents, host)

    def steps() -> Iterator[str]:
        applying.apply(cluster, documents, server_side=True)
        with duties.provisioned(cluster, documents, host):
            yield from running.unready(cluster, [*documents, *running.jobs_of(cluster, documents)])
            pods = cluster.get("pods", "--all-namespaces", "--field-selector=status.phase=Running")["items"]
            pods = [pod for pod in pods if stand_ins.REPLACED in str(pod["spec"])]
            for pod in pods:
                yield from running.unmet(cluster, pod)
                duties.perform(cluster, pod)
            if rules := of_kind(documents, "NetworkPolicy"):
                yield from policies.violations(cluster, rules, pods)

    return _tidily(cluster, documents, steps())


def _tidily(cluster: Cluster, documents: Sequence[Document], steps: Iterator[str]) -> list[str]:
    before = applying.inventory(cluster)
    problems: list[str] = []
    try:
        problems.extend(steps)
    except AssertionError as error:
        problems.append(repr(error))
    finally:
        problems.extend(applying.delete(cluster, documents, before))
    return problems
