"""The points of docs/production.md, and how each is decided from the facts. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple, TypeVar

from kybern import reasons
from kybern.api import quantity
from kybern.api.pod_resources import of_whole_pod
from kybern.api.records import record_json
from kybern.api.records.backups import recovery, volume_backups, volume_transfers
from kybern.api.records.nodes import node_findings
from kybern.api.records.routes.checklist import Checklist, Point, PointState
from kybern.api.types import Deployment, Node, Object, Pod
from kybern.api.wellknown import ANNOTATION_HELM_RELEASE, LABEL_COMPOSE_PROJECT
from kybern.backups import consistency, coverage
from kybern.config.rules.volume_backup import NEVER
from kybern.explain import calendar
from kybern.explain.control_plane import MasterReport
from kybern.findings import Finding
from kybern.formatting import ago, argument, count, kubectl, several
from master.alerts import setup
from master.controllers.workloads.deployments import revisions
from master.explain import compose, helm
from master.explain.kinds import backups
from master.rest.checklist import expiries
from master.rest.checklist.facts import Facts, Unknown
from master.rest.checklist.room import first_shortage

T = TypeVar("T")

_MIN_MASTERS = 3
# How many nodes one advised command names.
_MAX_RESERVES = 5
# A node without `reserved` still withholds its eviction threshold from the pods. This is the default, in bytes.
_EVICTION_MARGIN = 100 << 20
# With one of these findings, a node may not use the transport that the settings name.
_TRANSPORT_FAULTS = (reasons.SETTINGS_PENDING, reasons.SETTINGS_UNUSABLE, reasons.TUNNEL_FAILED)
# Parts of the names of their images.
_DATABASES = ("postgres", "postgis", "pgvector", "timescale", "mysql", "mariadb", "mongo", "clickhouse", "influxdb")


class _Verdict(NamedTuple):
    state: PointState
    detail: str
    command: str = ""


class _Check(NamedTuple):
    id: str
    title: str
    decide: Callable[[Facts], _Verdict]
    optional: bool = False


class _UnknownFactError(Exception):
    """A point needs a fact that could not be read."""


def evaluate(facts: Facts) -> Checklist:
    """The checklist for a cluster. A point that needs an unknown fact is unchecked."""
    points = []
    for group, checks in _CHECKS.items():
        for check in checks:
            try:
                state, detail, command = check.decide(facts)
            except _UnknownFactError as error:
                state, detail, command = _Verdict("unchecked", str(error))
            points.append(Point(check.id, group, check.title, state, detail, command, check.optional))
    return Checklist(tuple(points), expiries.of(facts))


def _known(fact: T | Unknown) -> T:
    if isinstance(fact, Unknown):
        raise _UnknownFactError(fact.reason)
    return fact


def _names(objects: Iterable[Object]) -> str:
    return several([f"{item.namespace}/{item.name}" if item.namespace else item.name for item in objects])


def _live_pods(facts: Facts) -> list[Pod]:
    return [pod for pod in _known(facts.pods) if not pod.finished and not pod.deleting]


def _all_reports(facts: Facts) -> Sequence[MasterReport]:
    plane = _known(facts.plane)
    if silent := [name for name, report in plane.masters.items() if report is None]:
        raise _UnknownFactError(f"These masters do not answer: {several(silent)}.")
    return plane.reports


def _reported(facts: Facts, *wanted: str) -> list[Finding]:
    return [finding for report in _all_reports(facts) for finding in report.findings if finding.reason in wanted]


def _open_because(finding: Finding) -> _Verdict:
    return _Verdict("open", finding.cause, finding.next.command or "kybern status")


def _workload(pod: Pod) -> str:
    """The object whose template has made a pod, as kubectl names it."""
    owner = pod.controller
    if owner is None or owner.kind == "Node":
        return f"pod/{pod.name}"
    if owner.kind == "ReplicaSet" and (template_hash := pod.metadata.labels.get(revisions.HASH)):
        return f"deployment/{owner.name.removesuffix(f'-{template_hash}')}"
    return f"{owner.kind.lower()}/{owner.name}"


def _change(workload: Object, *words: str) -> str:
    """The command that changes a workload. `words` are kubectl's, whose change Compose and Helm would refuse later."""
    labels, namespace = workload.metadata.labels, workload.namespace
    if project := labels.get(LABEL_COMPOSE_PROJECT):
        return compose.apply_command(project, namespace)
    # Pods lack Helm's annotation, but most charts give them these labels.
    labelled = labels.get("app.kubernetes.io/managed-by") == "Helm" and labels.get("app.kubernetes.io/instance")
    if release := workload.metadata.annotations.get(ANNOTATION_HELM_RELEASE) or labelled:
        return helm.upgrade_command(release, namespace)
    return kubectl(namespace, *words)


def _compose_hint(workload: Object, key: str) -> str:
    """What to edit before the command of `_change`, which does not show it for a Compose project."""
    return f" Set `{key}` in the Compose file." if LABEL_COMPOSE_PROJECT in workload.metadata.labels else ""


def _deployment_or_itself(facts: Facts, pod: Pod) -> Object:
    deployments = () if isinstance(facts.deployments, Unknown) else facts.deployments
    owner = pod.namespace, _workload(pod)
    return next((each for each in deployments if (each.namespace, f"deployment/{each.name}") == owner), pod)


def _masters(facts: Facts) -> _Verdict:
    plane = _known(facts.plane)
    detail = f"The cluster has {count(len(plane.masters), 'master')}."
    if (missing := _MIN_MASTERS - len(plane.masters)) > 0:
        return _Verdict("open", detail, "kybern cluster add" + " root@HOST" * missing)
    down = {name for name, report in plane.masters.items() if report is None or not report.ready}
    down |= {name for name, status in plane.members.items() if status is None}
    if down:
        return _Verdict("open", f"These masters do not work: {several(sorted(down))}.", "kybern cluster status")
    return _Verdict("done", detail)


def _api_address(facts: Facts) -> _Verdict:
    if not (address := _known(facts.settings).virtual_address):
        detail = "The masters have no virtual address, and cannot see whether your kubeconfigs use a DNS name."
        return _Verdict("unchecked", detail, "kybern cluster up --endpoint https://NAME:6443")
    if faults := _reported(facts, reasons.VIRTUAL_ADDRESS_FAILED, reasons.VIRTUAL_ADDRESS_UNUSABLE):
        return _open_because(faults[0])
    return _Verdict("done", f"The masters share the address {address}.")


def _template(deployment: Deployment, field: str) -> Sequence[Mapping[str, object]]:
    return deployment.spec.template.get("spec", {}).get(field) or ()


def _replicas(facts: Facts) -> _Verdict:
    running = [deployment for deployment in _known(facts.deployments) if deployment.spec.replicas]
    # A second replica could damage the files in a claim, so it is never suggested for such a Deployment.
    stateless = [d for d in running if not any("persistentVolumeClaim" in v for v in _template(d, "volumes"))]
    if single := [deployment for deployment in stateless if deployment.spec.replicas == 1]:
        command = _change(single[0], "scale", f"deployment/{single[0].name}", "--replicas=2")
        hint = _compose_hint(single[0], "deploy.replicas")
        return _Verdict("open", f"These Deployments have one replica: {_names(single)}.{hint}", command)
    if unprobed := [d for d in stateless if not any("readinessProbe" in c for c in _template(d, "containers"))]:
        command = _change(unprobed[0], "edit", f"deployment/{unprobed[0].name}")
        hint = _compose_hint(unprobed[0], "healthcheck")
        return _Verdict("open", f"These Deployments have no readiness probe: {_names(unprobed)}.{hint}", command)
    return _Verdict("done", "No stateless Deployment lacks a second replica or a readiness probe.")


def _requests_memory(pod: Pod) -> bool:
    if quantity.whole(of_whole_pod(pod.spec).requests.get("memory")):
        return True
    return all(quantity.whole(container.resources.requests.get("memory")) for container in pod.spec.containers)


def _reserves_memory(node: Node) -> bool:
    capacity, allocatable = node.status.capacity.get("memory"), node.status.allocatable.get("memory")
    return quantity.whole(capacity) - quantity.whole(allocatable) > _EVICTION_MARGIN


def _advised_reserve(node: Node) -> int:
    """MiB for the system and a master, which grow with the number of pods. A tiny machine keeps some for pods."""
    capacity = quantity.whole(node.status.capacity.get("memory")) >> 20
    return max(2, round(min(384 + capacity / 8, capacity * 0.55, 2048) / 64)) * 64


def _memory(facts: Facts) -> _Verdict:
    if pods := [pod for pod in _live_pods(facts) if not _requests_memory(pod)]:
        words = "set", "resources", argument(_workload(pods[0])), "--requests=memory=AMOUNT"
        workload = _deployment_or_itself(facts, pods[0])
        detail = f"These pods have a container without a memory request: {_names(pods)}."
        return _Verdict("open", detail + _compose_hint(workload, "mem_reservation"), _change(workload, *words))
    if nodes := [node for node in _known(facts.nodes) if not _reserves_memory(node)]:
        detail = f"These nodes offer the scheduler the memory that the host itself needs: {_names(nodes)}."
        amounts = (f"{argument(node.name)}:memory={_advised_reserve(node)}Mi" for node in nodes[:_MAX_RESERVES])
        return _Verdict("open", detail, "kybern cluster up " + " ".join(f"--reserve {amount}" for amount in amounts))
    return _Verdict("done", "All pods request memory, and all nodes keep some for the host.")


def _room(facts: Facts) -> _Verdict:
    nodes = _known(facts.nodes)
    if (ready := sum(node.ready for node in nodes)) <= 1:
        return _Verdict("open", f"The cluster has {count(ready, 'ready node')}.", "kybern cluster add root@HOST")
    try:
        shortage = first_shortage(nodes, _live_pods(facts), _known(facts.namespaces))
    except ValueError as error:
        return _Verdict("unchecked", f"A pod cannot be read: {error}.", "kybern simulate --lose NODE")
    if shortage is None:
        return _Verdict("done", "Going by their requests, the pods of each node fit on the other nodes.")
    lost, pods = shortage
    detail = f"Without {lost}, these pods would find no node: {several([str(key) for key in pods])}."
    return _Verdict("open", detail, f"kybern simulate --lose {argument(lost)}")


def _is_backed_up(claim: Object, destination: str) -> bool:
    last = volume_backups.last_backup(claim.metadata.annotations)
    return last is not None and last.succeeded is not None and last.destination == destination


def _needs_backups(claim: Object) -> bool:
    ephemeral = claim.controller is not None and claim.controller.kind == "Pod"
    return not ephemeral and claim.metadata.annotations.get(volume_backups.SCHEDULE) != NEVER


def _backups(facts: Facts) -> _Verdict:
    cluster = _known(facts.settings)
    settings = cluster.volume_backup
    if cluster.drill:
        return _Verdict("open", "This cluster is a drill, which makes no backups.", "kybern status")
    if not settings.destination:
        return _Verdict("open", "Backups are off.", "kybern config set volume_backup.destination=DESTINATION")
    if settings.schedule == NEVER:
        return _Verdict("open", "Backups have no schedule.", "kybern config set volume_backup.schedule=@daily")
    claims = _known(facts.claims)
    faults = backups.findings(_known(facts.backup_state), claims, _known(facts.volumes), settings, facts.now)
    if faults := faults or _reported(facts, reasons.CLUSTER_BACKUP_FAILED):
        return _open_because(faults[0])
    status = record_json.decode(_known(facts.cluster_backups).get(recovery.STATUS), recovery.Status)
    if status is None or status.succeeded is None or status.error or status.destination != settings.destination:
        return _Verdict("open", "The cluster itself has no current backup at the destination.", "kybern backup run")
    bound = [claim for claim in claims if claim.wanted.get("volumeName") and _needs_backups(claim)]
    if unsaved := [claim for claim in bound if not _is_backed_up(claim, settings.destination)]:
        first, detail = unsaved[0], f"These claims are in no backup: {_names(unsaved)}."
        if any(v.name == first.wanted["volumeName"] and coverage.is_foreign(v) for v in _known(facts.volumes)):
            step = backups.exemption(first)
            return _Verdict("open", f"{detail} Kybern cannot back up {first.key}. {step.text}.", step.command)
        return _Verdict("open", detail, f"kybern backup volume run {argument(first.name)} -n {first.namespace}")
    return _Verdict("done", f"The cluster's last backup is {ago(status.succeeded, facts.now)} old.")


def _backup_password(_: Facts) -> _Verdict:
    return _Verdict("unchecked", "The cluster cannot see whether your computer has saved it.", "kybern backup password")


def _databases(facts: Facts) -> _Verdict:
    is_on = _known(facts.settings).volume_backup_pause == "auto"
    unprepared = [
        pod
        for pod in _live_pods(facts)
        if any(volume.persistent_volume_claim for volume in pod.spec.volumes)
        and not pod.metadata.annotations.get(volume_transfers.PRE_HOOK)
        and pod.metadata.annotations.get(volume_transfers.PAUSE, "true" if is_on else "false") != "true"
    ]
    if not unprepared:
        return _Verdict("done", "No pod uses a claim without a backup hook or a pause.")
    if any(volume_transfers.PAUSE not in pod.metadata.annotations for pod in unprepared):
        detail = f"Backups do not pause these pods while they write to their claims: {_names(unprepared)}."
        return _Verdict("open", detail, consistency.SWITCH_ON)
    databases = [pod for pod in unprepared if any(name in c.image for c in pod.spec.containers for name in _DATABASES)]
    first = (databases or unprepared)[0]
    command = _change(_deployment_or_itself(facts, first), "edit", argument(_workload(first)))
    if databases:
        detail = f"These databases refuse a pause with {volume_transfers.PAUSE}, and have no hook: {_names(databases)}."
        return _Verdict("open", detail, command)
    detail = f"The cluster cannot tell whether these pods keep a database in their claims: {_names(unprepared)}."
    return _Verdict("unchecked", detail, command)


def _drill(_: Facts) -> _Verdict:
    command = "kybern cluster restore DESTINATION root@SPARE --file drill.yaml"
    return _Verdict("unchecked", "A drill leaves no trace in the original cluster or its backups.", command)


def _alerts(facts: Facts) -> _Verdict:
    settings = _known(facts.settings)
    if settings.drill:
        return _Verdict("open", "This cluster is a drill, which sends no alerts.", "kybern status")
    if not settings.alerts.secret:
        create = kubectl(setup.NAMESPACE, "create", "secret", "generic", "alerts", "--from-literal=phone=URL")
        return _Verdict("open", "Alerts are off.", f"{create} && kybern config set alerts.secret=alerts")
    alerts = setup.setup_of(settings, _known(facts.alert_secret))
    if alerts.problem is not None:
        return _open_because(alerts.problem)
    if not alerts.heartbeat:
        patch = '{"stringData": {"heartbeat": "URL"}}'
        command = kubectl(setup.NAMESPACE, "patch", "secret", argument(settings.alerts.secret), "-p", patch)
        return _Verdict("open", "Alerts are on, but there is no heartbeat.", command)
    if faults := _reported(facts, reasons.ALERT_DELIVERY_FAILS, reasons.HEARTBEAT_FAILS):
        return _open_because(faults[0])
    return _Verdict("done", f"Alerts go to {count(len(alerts.receivers), 'receiver')}, and there is a heartbeat.")


def _deadlines(facts: Facts) -> _Verdict:
    if near := [finding for finding in _known(facts.findings) if finding.reason in calendar.REASONS]:
        if len(near) > 1:
            return _Verdict("open", f"{near[0].cause} That is one of {len(near)} such findings.", "kybern status")
        return _open_because(near[0])
    return _Verdict("done", "No CA, certificate or user's kubeconfig is about to expire.")


def _exposure(_: Facts) -> _Verdict:
    detail = "The cluster cannot see your firewall from outside. Compare what you have published with a port scan."
    return _Verdict("unchecked", detail, "kubectl get services,ingresses --all-namespaces")


def _node_traffic(facts: Facts) -> _Verdict:
    transport = _known(facts.settings).pod_transport
    if transport == "cni":
        return _Verdict("unchecked", "Your CNI plugin decides whether the traffic is encrypted.")
    if transport != "wireguard":
        where = "where WireGuard does not work" if transport == "auto" else "in a private network"
        detail = f"With pod_transport={transport}, traffic is unencrypted {where}."
        command = "kybern config set pod_transport=wireguard"
        return _Verdict("open", f"{detail} After the change, restart kybern-node on every node.", command)
    for node in _known(facts.nodes):
        for finding in node_findings.findings_of(node.name, node.metadata.annotations):
            if finding.reason in _TRANSPORT_FAULTS:
                return _open_because(finding)
    return _Verdict("done", "The nodes are set to use only WireGuard.")


def _accounts(facts: Facts) -> _Verdict:
    if not (users := _known(facts.users)):
        command = "kybern user add NAME --role view --namespace NAMESPACE"
        return _Verdict("open", "The cluster has no user accounts.", command)
    return _Verdict("done", f"The cluster has {count(len(users), 'user')}.")


_CHECKS = {
    "So that it survives a machine": (
        _Check("masters", "Have three masters", _masters),
        _Check("api-address", "Give the masters one DNS name or one address", _api_address),
        _Check("replicas", "Give each stateless Deployment two replicas or more, and a readiness probe", _replicas),
        _Check("memory", "Give containers memory requests, and keep memory for the host", _memory),
        _Check("room", "Leave room for the pods of a lost node", _room),
    ),
    "So that it survives the loss of all machines": (
        _Check("backups", "Switch backups on", _backups),
        _Check("backup-password", "Keep the backups and their password outside the cluster", _backup_password),
        _Check("databases", "Make the backups of databases consistent", _databases),
        _Check("drill", "Do a drill on a spare machine", _drill),
    ),
    "So that you hear of trouble": (
        _Check("alerts", "Switch alerts on, with a heartbeat", _alerts),
        _Check("deadlines", "Renew what is about to expire", _deadlines),
    ),
    "So that it stays yours": (
        _Check("exposure", "Check what a stranger can reach", _exposure),
        _Check("node-traffic", "On a shared network, allow only WireGuard between nodes", _node_traffic, optional=True),
        _Check("accounts", "Give people accounts of their own", _accounts),
    ),
}
