"""Keeps a copy of a namespace from using the host names, ports and writable folders of its original.

A copy is a namespace that is restored or imported under another name. While its original exists, its routes for the
original's hosts are left out, its Services and pods do not publish the original's ports, shared folders become
read-only, and its Jobs and CronJobs are suspended.

The copy is compared with the original as it runs in this cluster, not as it was saved. So nothing is taken from a copy
whose original is in another cluster, or from a manifest that was edited to use other names and ports.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace

from cli.data.backups.restoring.namespace_plan import Plan, copy_warnings
from cli.data.backups.restoring.object_creator import read_live
from cli.shared import writers
from cli.shared.reporting import Report, warning
from kybern.api.errors import StatusError
from kybern.api.records.compose import isolation
from kybern.api.records.compose.docker_network import LOCALHOST
from kybern.backups.cluster_state import Stored
from kybern.backups.restore import namespace_objects, per_node_volumes
from kybern.backups.restore.new_cluster import annotate
from kybern.claims.folders import folders_in, mounts_of
from kybern.claims.users import WORKLOAD_KINDS, pod_spec_of
from kybern.client.objects import ObjectsClient
from kybern.document import Document
from kybern.errors import UserError
from kybern.formatting import several

_WITH_PODS = (*WORKLOAD_KINDS, "ReplicaSet", "Pod")
_ROUTES = ("Ingress", "Gateway", "HTTPRoute", "GRPCRoute", "TLSRoute")
_HOST_NETWORK = "the node's network"
_PUBLIC_FIELDS = (
    "externalIPs", "externalTrafficPolicy", "healthCheckNodePort", "allocateLoadBalancerNodePorts", "loadBalancerIP",
    "loadBalancerClass", "loadBalancerSourceRanges",
)  # fmt: skip


async def separate_plan(
    api: ObjectsClient, plan: Plan, original: str, target: str, tell: Report, *, staging: bool
) -> Plan:
    """Adapt a plan that restores or imports the namespace `original` under the name `target`, and return it.

    The objects are changed in place, or left out, so that they do not compete with the original. A user who may not
    read a namespace of the old name has imported somebody else's application, unless `staging` says that it is a copy.

    Raises:
        UserError: with `staging`, when the name is the same, or the original cannot be read.
        StatusError: when the API fails.
    """
    if staging and original == target:
        raise UserError("nothing was changed: --staging needs another name for the namespace")
    try:
        left_out = await _separate(api, plan.missing, original, target, tell) if original != target else []
    except StatusError as error:
        if error.code != 403:
            raise
        if staging:
            raise UserError(
                f"nothing was changed: --staging must read namespace {original}: {error.message}"
            ) from error
        left_out = []
    for line in copy_warnings(plan.missing, original, target):
        tell(line)
    objects, missing = ([one for one in some if one not in left_out] for some in (plan.objects, plan.missing))
    return replace(plan, objects=objects, missing=missing)


async def _separate(
    api: ObjectsClient, own: Sequence[Stored], original: str, target: str, tell: Report
) -> list[Stored]:
    """Remove what a copy's objects share with the original, in place. Return those that must be left out.

    Raises StatusError.
    """
    concerned = [one for one in own if set(_uses(one.document))]
    tasks = [one for one in own if one.plural in ("jobs", "cronjobs") and not one.spec.get("suspend")]
    try:
        live = await read_live(api, original, [one.resource for one in concerned]) if concerned or tasks else None
    except UserError:
        # The original namespace is being deleted, so the copy may take over its hosts, ports and folders.
        return []
    if live is None:
        return []
    # A task may name the original's Services, or write to the same customers.
    for one in tasks:
        one.spec["suspend"] = True
        start = writers.start_command({**one.document, "metadata": {"name": one.name, "namespace": target}})
        tell(f"note: {one} is suspended, so that it does not run twice. To start it: {start}")
    taken = {use for document in live.objects.values() for use in _uses(document)}
    left_out = []
    published = _published_rules(own)
    for one in concerned:
        if not (shared := taken.intersection(_uses(one.document))):
            continue
        if one.document["kind"] in _ROUTES:
            left_out.append(one)
            changes = [f"is left out, because it has {several(sorted(shared))}"]
        elif one.plural == "services":
            _unpublish(one.document)
            changes = [f"does not publish {several(sorted(shared))}"]
        else:
            changes = list(_confine(one.document, shared))
        for change in changes if one.plural not in namespace_objects.HISTORY else ():
            tell(warning(f"to spare {original}, {one} {change}"))
    return [*left_out, *_close_unpublished(own, published)]


def _published_rules(own: Sequence[Stored]) -> dict[str, list[Document]]:
    """Return the rules that the published ports of Compose services need, by the name of their NetworkPolicy."""
    policies = isolation.published_policies([one.document for one in own if "." not in one.plural])
    return {policy["metadata"]["name"]: policy["spec"]["ingress"] for policy in policies}


def _close_unpublished(own: Sequence[Stored], before: Mapping[str, list[Document]]) -> Iterator[Stored]:
    """Take the ports that are no longer published out of their policies, in place. Yield the policies that have none.

    Such a policy would open the port to every pod of the cluster. One that was edited by hand stays as it is.
    """
    after = _published_rules(own)
    for one in own:
        if one.plural == "networkpolicies" and one.name in before and one.spec.get("ingress") == before[one.name]:
            if one.name in after:
                one.spec["ingress"] = after[one.name]
            else:
                yield one


def _uses(document: Document) -> Iterator[str]:
    """Yield a description of each host name, port and folder that an object uses outside its namespace. Pure.

    Node ports are left out, because the API never assigns one twice.
    """
    kind, spec = document["kind"], document.get("spec") or {}
    if kind in _ROUTES:
        hosts = [rule.get("host") for rule in spec.get("rules") or [{}]] if kind == "Ingress" else []
        hosts += (listener.get("hostname") for listener in spec.get("listeners") or ())
        yield from (f"the host {host or '*'}" for host in hosts or spec.get("hostnames") or [""])
    elif kind == "Service":
        is_local = LOCALHOST in (document["metadata"].get("annotations") or ())
        if is_local or spec.get("type") == "LoadBalancer" or spec.get("externalIPs"):
            yield from (_port(port, "port") for port in spec.get("ports") or ())
    elif kind in _WITH_PODS:
        yield from (_port(port, "hostPort") for port in _host_ports(document))
        yield from [_HOST_NETWORK] if pod_spec_of(document).get("hostNetwork") else ()
        # Per-node volumes are not shared: their path has the namespace's name, so a copy gets its own.
        own = f"{per_node_volumes.FOLDER}/{document['metadata']['namespace']}/"
        yield from (folder.place for folder in folders_in([document]) if not folder.place.startswith(own))


def _port(port: Document, field: str) -> str:
    return f"port {port.get(field)}/{port.get('protocol', 'TCP')}"


def _host_ports(workload: Document) -> list[Document]:
    pod = pod_spec_of(workload)
    containers = (*(pod.get("initContainers") or ()), *(pod.get("containers") or ()))
    return [port for container in containers for port in container.get("ports") or () if port.get("hostPort")]


def _unpublish(service: Document) -> None:
    """Turn a Service into a plain ClusterIP Service, in place."""
    annotate(service, {LOCALHOST: None, "service.beta.kubernetes.io/load-balancer-source-ranges": None})
    service["spec"] = {key: value for key, value in service["spec"].items() if key not in _PUBLIC_FIELDS}
    service["spec"]["type"] = "ClusterIP"
    for port in service["spec"]["ports"]:
        port.pop("nodePort", None)


def _confine(workload: Document, shared: Collection[str]) -> Iterator[str]:
    """Take a workload off the `shared` host network, ports and folders, in place. Yield a line for each change."""
    pod = pod_spec_of(workload)
    if _HOST_NETWORK in shared:
        del pod["hostNetwork"]
        yield f"does not use {_HOST_NETWORK}"
    for port in _host_ports(workload):
        if (name := _port(port, "hostPort")) in shared:
            del port["hostPort"]
            yield f"does not publish {name}"
    # A shared folder becomes read-only. With an emptyDir in its place, the copy's writes would be lost unnoticed.
    for folder in [each for each in folders_in([workload]) if each.writes and each.place in shared]:
        for mount in (each for each in mounts_of(pod) if each["name"] == folder.volume):
            mount["readOnly"] = True
        yield f"can only read {folder.place}"
