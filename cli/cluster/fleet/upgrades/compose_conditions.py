"""Legacy (0.6.0): finds what an upgrade closes in its Compose projects, for the upgrade notes.

A client usually has its server's name in a variable, and that is in a Secret if it holds a password too. So these
conditions read whole objects, unlike those of `upgrade_conditions.py`. Only names of objects are returned.
"""

from __future__ import annotations

import base64
import contextlib
import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from cli.cluster.fleet.access import masters
from cli.cluster.fleet.connection import calling
from cli.cluster.fleet.connection.shell import Shell
from cli.cluster.fleet.planning.inventory import Inventory
from cli.cluster.host.calls import Listing, Lists
from kybern.api import selectors
from kybern.api.records.compose import isolation, node_ports
from kybern.api.records.compose.docker_network import REACHES, SHARED_NETWORK, is_default_policy
from kybern.api.types.ingresses import OWN_CONTROLLER
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT as PROJECT
from kybern.claims.users import pod_spec_of
from kybern.formatting import argument

# The objects of the cluster, by kind.
Objects = Mapping[str, Sequence[Any]]

_APPS = "/apis/apps/v1"
_BATCH = "/apis/batch/v1"
_NETWORKING = "/apis/networking.k8s.io/v1"
PATHS = {
    "Namespace": "/api/v1/namespaces",
    "Pod": "/api/v1/pods",
    "Service": "/api/v1/services",
    "ConfigMap": "/api/v1/configmaps",
    "Secret": "/api/v1/secrets",
    "Deployment": f"{_APPS}/deployments",
    "StatefulSet": f"{_APPS}/statefulsets",
    "DaemonSet": f"{_APPS}/daemonsets",
    "Job": f"{_BATCH}/jobs",
    "CronJob": f"{_BATCH}/cronjobs",
    "Ingress": f"{_NETWORKING}/ingresses",
    "IngressClass": f"{_NETWORKING}/ingressclasses",
    "NetworkPolicy": f"{_NETWORKING}/networkpolicies",
}
_WORD = re.compile(r"[a-z0-9_.-]+")
_MAX_LINES = 100


async def find(master: Shell, wanted: Inventory) -> dict[str, list[str]]:
    """Ask a master for the objects that meet each condition.

    Raises:
        HostError: when the master does not answer.
    """
    listing = Listing(masters.KUBECONFIG, masters.own_context(master, wanted), list(PATHS.values()))
    return met_by(await calling.ask(master, "list-objects", Lists, listing))


def met_by(lists: Lists) -> dict[str, list[str]]:
    """Return the lines for each condition that can be checked with these lists. Pure."""
    listed = ((kind, lists.items[path]) for kind, path in PATHS.items() if path in lists.items)
    objects, met = {kind: [each | {"kind": kind} for each in items] for kind, items in listed}, {}
    for name, condition in CONDITIONS.items():
        with contextlib.suppress(ValueError, LookupError):
            lines = sorted(set(condition(objects)))
            # A note names only three entries of a list, so they are joined into one.
            more = [f"{len(lines) - _MAX_LINES} more"] if len(lines) > _MAX_LINES else []
            met[name] = ["; ".join([*lines[:_MAX_LINES], *more])] if lines else []
    return met


def _closing(objects: Objects) -> Iterator[Any]:
    """Yield the Compose workloads that every pod reaches now, because no policy isolates them."""
    for workload in (each for kind in isolation.WORKLOADS for each in objects[kind] if isolation.project_of(each)):
        specs = (each["spec"] for each in objects["NetworkPolicy"] if _namespace(each) == _namespace(workload))
        written = (spec.get("podSelector") or {} for spec in specs if "Ingress" in spec["policyTypes"])
        chosen = (selectors.from_label_selector(each) for each in written if not is_default_policy(each))
        is_isolated = any(each is not None and each.matches(isolation.pod_labels_of(workload)) for each in chosen)
        if not is_isolated and not pod_spec_of(workload).get("hostNetwork"):
            yield workload


def _servers(objects: Objects) -> dict[str, Any]:
    """Return the workloads of `_closing` by each name and cluster IP that leads to them."""
    servers = {}
    for workload in _closing(objects):
        namespace, labels = _namespace(workload), isolation.pod_labels_of(workload)
        for service in (each for each in objects["Service"] if _namespace(each) == namespace):
            spec = service["spec"]
            if spec.get("selector") and spec["selector"].items() <= labels.items():
                servers[f"{service['metadata']['name']}.{namespace}"] = workload
                servers |= {spec["clusterIP"]: workload} if spec.get("clusterIP", "None") != "None" else {}
    return servers


def _clients(objects: Objects) -> Iterator[tuple[Any, str]]:
    """Yield each object that may connect to pods, or have the proxy do so, with the text that says where to."""
    contents = {(_namespace(each), each["metadata"]["name"], "ConfigMap"): each for each in objects["ConfigMap"]}
    contents |= {(_namespace(each), each["metadata"]["name"], "Secret"): each for each in objects["Secret"]}
    for each in (each for kind in (*isolation.WORKLOADS, "CronJob", "Pod") for each in objects[kind]):
        # A pod or a Job counts as its owner. Static pods and the pods of operators have none among these kinds.
        owners = {owner["kind"] for owner in each["metadata"].get("ownerReferences") or ()}
        pod = pod_spec_of(each)
        if pod.get("hostNetwork") or owners & {*isolation.WORKLOADS, "ReplicaSet", "CronJob"}:
            continue
        containers = (*pod.get("initContainers", ()), *pod["containers"])
        texts = [word for one in containers for word in (*one.get("command", ()), *one.get("args", ()))]
        texts += (entry.get("value", "") for one in containers for entry in one.get("env", ()))
        for name in set(re.findall(r'"(?:name|secretName)": "([^"]*)"', json.dumps(pod))):
            texts += contents.get((_namespace(each), name, "ConfigMap"), {}).get("data", {}).values()
            secret = contents.get((_namespace(each), name, "Secret"), {}).get("data", {})
            texts += (base64.b64decode(value).decode(errors="replace") for value in secret.values())
        yield each, " ".join(texts)
    yield from ((each, each["spec"].get("externalName", "")) for each in objects["Service"])
    for each in objects["Ingress"]:
        annotations = each["metadata"].get("annotations") or {}
        yield each, " ".join(value for key, value in annotations.items() if key.endswith("/auth-url"))


def outside_users(objects: Objects) -> Iterator[str]:
    """Yield who names a service of a project that the upgrade closes to it, with the command that keeps it open."""
    servers = _servers(objects)
    labels = {each["metadata"]["name"]: each["metadata"].get("labels") or {} for each in objects["Namespace"]}
    for client, text in _clients(objects) if servers else ():
        home, own = _namespace(client), _pod_labels(client)
        # `db.shop.svc.cluster.local` counts as `db.shop`.
        hosts = {f"{word}.".partition(".svc.")[0].strip(".") for word in _WORD.findall(text.lower())}
        for host in servers.keys() & {*hosts, *(f"{each}.{home}" for each in hosts)}:
            there, theirs = _namespace(servers[host]), isolation.pod_labels_of(servers[host])
            is_inside = home == there and (own is None or own.get(PROJECT) == theirs.get(PROJECT))
            shared = {key for key in theirs if key.startswith(SHARED_NETWORK) and (own is None or key in own)}
            is_joined = shared if home == there else shared & labels[home].keys()
            if not (is_inside or is_joined or labels[home].get(REACHES + there) == "true"):
                yield f"{_name(client)} names {argument(host)}: `{_command(home, there)}`"


def _pod_labels(client: Any) -> Mapping[str, str] | None:
    """Return the labels of a client's pods. Those of a Service or an Ingress are unknown."""
    if client["kind"] in ("Service", "Ingress"):
        return None
    if client["kind"] == "Pod":
        return client["metadata"].get("labels") or {}
    return isolation.pod_labels_of(client["spec"].get("jobTemplate", client))


def unnamed_users(objects: Objects) -> Iterator[str]:
    """Yield the signs that pods find a project's services without a name: as a scraper, or an Ingress controller."""
    closing = list(_closing(objects))
    for workload in closing:
        annotations = workload["spec"]["template"]["metadata"].get("annotations") or {}
        if annotations.get("prometheus.io/scrape") == "true":
            yield f"{_name(workload)} is scraped"
    foreign = {
        each["metadata"]["name"] for each in objects["IngressClass"] if each["spec"]["controller"] != OWN_CONTROLLER
    }
    namespaces = set(map(_namespace, closing))
    for ingress in objects["Ingress"]:
        if _namespace(ingress) in namespaces and (name := ingress["spec"].get("ingressClassName")) in foreign:
            yield f"{_name(ingress)} has the class {argument(name)}"


def second_ports(objects: Objects) -> Iterator[str]:
    """Yield the node ports that the load balancers of Compose projects lose."""
    for service in filter(node_ports.is_left_to_cluster, objects["Service"]):
        if ports := [str(port["nodePort"]) for port in service["spec"]["ports"] if port.get("nodePort")]:
            yield f"{', '.join(ports)} of {_name(service)}"


def _namespace(document: Any) -> str:
    return str(document["metadata"]["namespace"])


def _name(document: Any) -> str:
    return f"{document['kind'].lower()}/{argument(document['metadata']['name'])} in {_namespace(document)}"


def _command(client: str, server: str) -> str:
    return f"kubectl label namespace {client} {REACHES}{server}=true"


CONDITIONS: dict[str, Callable[[Objects], Iterator[str]]] = {
    "compose-outside-users": outside_users,
    "compose-unnamed-users": unnamed_users,
    "compose-node-ports": second_ports,
}
