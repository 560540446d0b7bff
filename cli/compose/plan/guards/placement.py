"""Detects before a deploy that no node can run a changed service. Pure.

An update of a service with a volume stops the old pod first. If the new pod then cannot be scheduled, the service is
down until somebody notices. So the deploy is refused if the service runs now, or if the file asks for a new placement
that no node offers. A service that is down already only gets a note, so that a lost node never blocks a deploy.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from cli.compose.cluster.objects import name_of, replicas_of
from cli.compose.cluster.state import State
from cli.compose.notes import Note, Weight
from cli.compose.observe.dry_runs import is_part
from cli.compose.observe.servers import Servers, pod_of, takes_pods
from cli.compose.ownership import Document
from kybern.api.helpers.pods.node_affinity import matches_node_affinity
from kybern.api.helpers.pods.pod_requests import amount_of, total_requests
from kybern.api.types import Node, Pod
from kybern.claims.users import claims_of
from kybern.formatting import argument, claim_argument, several

_PLACEMENT = "deploy.placement"
# The fields in which the kinds of workloads count their ready pods.
_READY_COUNTS = ("readyReplicas", "numberReady", "ready")


class _Obstacle(NamedTuple):
    field: str
    text: str
    # Whether the cause is a node that is lost or takes no pods, rather than something that the file asks for.
    is_of_a_server: bool = False


def notes(state: State, changed: Sequence[Document], servers: Servers, *, force: bool) -> Iterator[Note]:
    """Yield a note for each of the `changed` workloads that no node can run. With `force`, no note blocks."""
    stored = {name_of(each)[1]: each for each in state.workloads}
    for workload in (each for each in changed if replicas_of(each) != 0):
        name, pod = name_of(workload)[1], pod_of(workload)
        present = stored.get(name)
        if present is not None and not _needs_new_pods(workload, present):
            continue
        is_new_demand = present is None or _demands_of(pod_of(present)) != _demands_of(pod)
        runs = present is not None and any(present.get("status", {}).get(key) for key in _READY_COUNTS)
        if not servers.nodes and runs and is_new_demand:
            text = "you may not see the servers, so nothing says whether one suits it. --atomic goes back if none does"
            yield Note(name, _PLACEMENT, text, Weight.DATA)
        elif servers.nodes and (obstacle := _find_obstacle(workload, state, servers)):
            asks_for_the_impossible = is_new_demand and not obstacle.is_of_a_server
            blocks = not force and (runs or asks_for_the_impossible)
            yield Note(name, obstacle.field, obstacle.text, Weight.BLOCKS if blocks else Weight.DATA)
        elif servers.nodes and (text := _lack_of_servers(workload, servers, is_update=runs)):
            # A server that is lost or takes no pods may come back, and no running pod is stopped meanwhile.
            blocks = not force and all(
                takes_pods(node, pod) for node in servers.nodes if matches_node_affinity(pod, node)
            )
            yield Note(name, _PLACEMENT, text, Weight.BLOCKS if blocks else Weight.DATA)


def _needs_new_pods(workload: Document, present: Document) -> bool:
    """Return whether a change does anything other than reduce the number of replicas."""
    shrinks = (replicas_of(workload) or 0) < (replicas_of(present) or 0)
    return not (shrinks and is_part(workload["spec"]["template"], present["spec"]["template"]))


def _lack_of_servers(workload: Document, servers: Servers, *, is_update: bool) -> str:
    """Return the problem if each replica needs a node of its own and there are too few nodes. Otherwise return ""."""
    pod, replicas = pod_of(workload), replicas_of(workload) or 0
    if "podAntiAffinity" not in (pod.spec.affinity or {}):
        return ""
    count = sum(matches_node_affinity(pod, node) and takes_pods(node, pod) for node in servers.nodes)
    fact = f"each of its {replicas} replicas needs a server of its own, and {count} can run it"
    if replicas > count:
        return f"{fact}, so the others do not start. Lower `replicas`"
    rolling = workload["spec"].get("strategy", {}).get("rollingUpdate", {})
    if is_update and replicas == count and rolling.get("maxUnavailable") == 0:
        return f"{fact}, so with `order: start-first` this update never begins. Write `order: stop-first`"
    return ""


def _demands_of(pod: Pod) -> object:
    requests = {resource: amount for resource, amount in total_requests(pod).items() if amount}
    return pod.spec.node_selector, (pod.spec.affinity or {}).get("nodeAffinity"), requests


def _find_obstacle(workload: Document, state: State, servers: Servers) -> _Obstacle | None:
    pod = pod_of(workload)
    if not (allowed := [node for node in servers.nodes if matches_node_affinity(pod, node)]):
        names = several([node.name for node in servers.nodes], 10)
        text = f"no server fits it. The cluster has {names}; name one of them with `node.hostname == NAME`"
        return _Obstacle(_PLACEMENT, f"{text}. If the server is yet to come, add --force-conflicts")
    if not (large := [node for node in allowed if _is_large_enough(node, pod)]):
        text = f"it reserves more than {several([node.name for node in allowed])} can give. Reserve less"
        return _Obstacle("deploy.resources", f"{text}, or add --force-conflicts if a larger server is yet to come")
    homes = {claim: servers.homes[claim] for claim in _claims_of(workload) if claim in servers.homes}
    if not (with_data := [node for node in large if all(node.name in home for home in homes.values())]):
        return _volumes_elsewhere(workload, state, servers, large)
    # A DaemonSet's pods also run on a node that is cordoned, or short of disk space or memory.
    if not any(node.ready if workload["kind"] == "DaemonSet" else takes_pods(node, pod) for node in with_data):
        names = several([node.name for node in with_data])
        text = f"only {names} can run it, and takes no new container now. `kybern status` says why"
        text += "; --force-conflicts goes on all the same"
        return _Obstacle(_PLACEMENT, text, is_of_a_server=True)
    return None


def _is_large_enough(node: Node, pod: Pod) -> bool:
    """Return whether a node's allocatable CPU and memory cover a pod's requests.

    Other resources are ignored, because the device plugin that reports them may still be starting.
    """
    needed, allocatable = total_requests(pod), node.status.allocatable
    known = (each for each in ("cpu", "memory") if each in allocatable)
    return all(needed.get(each, 0) <= amount_of(each, allocatable[each]) for each in known)


def _claims_of(workload: Document) -> list[str]:
    return claims_of(workload["spec"]["template"]["spec"])


def _volumes_elsewhere(workload: Document, state: State, servers: Servers, allowed: Sequence[Node]) -> _Obstacle:
    pod, homes = pod_of(workload), servers.homes
    target = max(allowed, key=lambda node: takes_pods(node, pod)).name
    away = [claim for claim in _claims_of(workload) if target not in homes.get(claim, (target,))]
    where = sorted({name for claim in away for name in homes[claim]})
    problem = f"it may run on {several([node.name for node in allowed])}, but the data of {several(away)}"
    problem += f" is on {several(where) or 'a server that is gone'}"
    ready = {node.name for node in servers.nodes if node.ready}
    lost = [claim for claim in away if ready.isdisjoint(homes[claim])]
    # A volume such as an NFS share is reached from every node, so it neither moves nor ties its users together.
    staying = servers.foreign.difference(homes)
    users = _sharing(state.workloads, away, staying)
    claims = dict.fromkeys((*away, *(claim for each in users for claim in _claims_of(each) if claim not in staying)))
    if foreign := [claim for claim in lost or claims if claim in servers.foreign]:
        text = f"{problem}. Kybern cannot move or restore {several(foreign)}, whose data it has not provisioned"
        return _Obstacle(_PLACEMENT, text, is_of_a_server=bool(lost))
    if lost:
        volumes = " ".join(claim_argument(state.namespace, claim) for claim in lost)
        fence = "".join(f" --fence {argument(name)}" for name in where[:1])
        restore = f"kybern backup volume restore {volumes} --to {argument(target)} --overwrite{fence}"
        text = f"{problem}. Only if that server is off for good, continue with the last backup: `{restore}`"
        return _Obstacle(_PLACEMENT, text, is_of_a_server=True)
    volumes = " ".join(claim_argument(state.namespace, claim) for claim in claims)
    move = f"kybern volume move {volumes} --to {argument(target)} && kybern compose up -d"
    if not users:
        return _Obstacle(_PLACEMENT, f"{problem}. To move the data: `{move}`")
    # `kybern volume move` refuses a node on which the present pods may not run, so the advice stops them first.
    services = " ".join(argument(name_of(each)[1]) for each in users)
    way_back = f"If the move fails, `kybern compose start {services}` goes on as before"
    # The move needs a backup destination. A backup shows whether that works while the services still run, and leaves
    # less to copy once they have stopped.
    steps = f"kybern backup volume run {volumes} && kybern compose stop {services} && {move}"
    return _Obstacle(_PLACEMENT, f"{problem}. To move the data: `{steps}`. {way_back}")


def _sharing(workloads: Sequence[Document], claims: Sequence[str], staying: frozenset[str]) -> list[Document]:
    """Return the workloads that must move with these claims: their users, and all that share any claim with those."""
    reached, found = set(claims), list[Document]()
    while more := [each for each in workloads if each not in found and not reached.isdisjoint(_claims_of(each))]:
        found += more
        reached.update(claim for each in more for claim in _claims_of(each) if claim not in staying)
    return found
