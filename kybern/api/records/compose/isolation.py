"""The NetworkPolicies that keep Compose projects apart, as Docker's networks do. Pure.

Each project has a *default policy* (`docker_network.DEFAULT_POLICY`), which selects its pods by the project's label. A
service with published ports has a second one. `kybern compose up` builds both from the file. A rollback, a restore, an
import and the masters' migration have no file, and build the same policies from the project's objects.

A file that separates its services has ordinary policies too, which select the pods by a label for each network.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, Final

from kybern.api.records.compose.docker_network import (
    DEFAULT_POLICY,
    FROM_OUTSIDE,
    NETWORK,
    REACHES,
    SERVICE,
    SHARED_NETWORK,
    is_default_policy,
)
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from kybern.document import Document

_Object = Mapping[str, Any]

PUBLISHED: Final = "published-"
WORKLOADS: Final = ("Deployment", "StatefulSet", "DaemonSet", "Job")


def policy(
    name: str, selector: Mapping[str, str], ingress: list[Document], egress: list[Document] | None = None
) -> Document:
    """Return a NetworkPolicy for the pods with the labels `selector`."""
    # Leave out empty lists. The API does not store them, so each `up` would see a difference.
    rules = {key: value for key, value in (("ingress", ingress), ("egress", egress)) if value}
    types = ["Ingress"] if egress is None else ["Ingress", "Egress"]
    spec = {"podSelector": {"matchLabels": dict(selector)}, "policyTypes": types, **rules}
    return {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": name}, "spec": spec}


def peers(own: Mapping[str, str], shared: Iterable[str]) -> list[Document]:
    """Return the peers for the pods with the labels `own`, and for those on the networks with the `shared` labels."""
    result: list[Document] = [{"podSelector": {"matchLabels": dict(own)}}]
    for selector in ({"matchLabels": {label: "true"}} for label in sorted(shared)):
        result += [{"podSelector": selector}, {"namespaceSelector": selector, "podSelector": selector}]
    return result


def guests(namespace: str) -> Document:
    """Return the peer for the pods of the namespaces that an administrator has let reach this one."""
    return {"namespaceSelector": {"matchLabels": {REACHES + namespace: "true"}}}


def project_policy(project: str, namespace: str, pod_labels: Iterable[str]) -> Document:
    """Return a project's default policy. `pod_labels` has the keys of the labels of all its pods."""
    own = {LABEL_COMPOSE_PROJECT: project}
    admitted = [*peers(own, {key for key in pod_labels if key.startswith(SHARED_NETWORK)}), guests(namespace)]
    return policy(f"project-{project}", own | {DEFAULT_POLICY: "true"}, [{"from": admitted}])


def published_policy(service: str, pod_labels: Iterable[str], ports: Iterable[tuple[int, str]]) -> Document:
    """Return the policy that admits the clients of a service's published ports, given as number and protocol."""
    # A default policy would give way to the policies of the service's networks.
    selector = {SERVICE: service} | ({} if networks_in(pod_labels) else {DEFAULT_POLICY: "true"})
    listed: list[Document] = [{"port": number, "protocol": protocol} for number, protocol in sorted(set(ports))]
    document = policy(PUBLISHED + service, selector, [{"ports": listed}])
    document["metadata"]["annotations"] = {FROM_OUTSIDE: "true"}
    return document


def networks_in(pod_labels: Iterable[str]) -> set[str]:
    """Return those keys of a pod's labels that stand for its networks."""
    return {key for key in pod_labels if key.startswith(NETWORK)}


def pod_labels_of(workload: _Object) -> Mapping[str, str]:
    """Return the labels of a workload's pods."""
    return (workload["spec"]["template"].get("metadata") or {}).get("labels") or {}


def project_of(document: _Object) -> str:
    """Return the project whose label an object has, or ""."""
    return str((document["metadata"].get("labels") or {}).get(LABEL_COMPOSE_PROJECT, ""))


def published_policies(objects: Collection[_Object]) -> Iterator[Document]:
    """Yield the policy for each service that has published ports, given the objects of one namespace."""
    kinds = ("LoadBalancer", "NodePort")
    services = [each for each in objects if each["kind"] == "Service" and each["spec"].get("type") in kinds]
    for workload in _workloads(objects):
        name, pod = workload["metadata"]["name"], workload["spec"]["template"]["spec"]
        own = (
            each["spec"] for each in services if project_of(each) and each["spec"].get("selector") == {SERVICE: name}
        )
        ports = [(port.get("targetPort"), port) for spec in own for port in spec.get("ports") or ()]
        declared = (port for container in pod["containers"] for port in container.get("ports") or ())
        ports += [(port["containerPort"], port) for port in declared if port.get("hostPort")]
        targets = [(number, port.get("protocol", "TCP")) for number, port in ports if isinstance(number, int)]
        if targets and not pod.get("hostNetwork"):
            yield _beside(workload, published_policy(name, pod_labels_of(workload), targets))


def lacking(objects: Collection[_Object]) -> list[Document]:
    """Return the default policies that the projects among the objects of one namespace lack.

    Stored (0.6.0): it made none.
    """
    workloads, wanted = _workloads(objects), []
    for project, workload in {project_of(each): each for each in workloads}.items():
        labels = (key for each in workloads if project_of(each) == project for key in pod_labels_of(each))
        wanted.append(_beside(workload, project_policy(project, workload["metadata"]["namespace"], labels)))
    # An ordinary policy that is missing was deleted by hand, and would open its ports again.
    wanted += (each for each in published_policies(objects) if is_default_policy(each["spec"]["podSelector"]))
    present = {each["metadata"]["name"] for each in objects if each["kind"] == "NetworkPolicy"}
    return [each for each in wanted if each["metadata"]["name"] not in present]


def _workloads(objects: Iterable[_Object]) -> list[_Object]:
    return [each for each in objects if each["kind"] in WORKLOADS and project_of(each)]


def _beside(workload: _Object, document: Document) -> Document:
    """Return a manifest as an object of a workload's project and namespace."""
    labels = {LABEL_COMPOSE_PROJECT: project_of(workload)}
    metadata = {**document["metadata"], "namespace": workload["metadata"]["namespace"], "labels": labels}
    return document | {"metadata": metadata}
