"""The facts from which the checklist is evaluated, and how they are read with a user's rights."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import TypeVar

import msgspec

from kybern.api import offload, resources
from kybern.api.errors import StatusError
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.records.backups import backup_state, recovery
from kybern.api.records.users import credentials
from kybern.api.resources import Resource
from kybern.api.types import ConfigMap, Deployment, Node, Object, Pod, Secret, decode
from kybern.client.interface import Client
from kybern.config.models import Cluster
from kybern.explain.control_plane import ControlPlane
from kybern.findings import Finding
from kybern.formatting import sentence
from master.alerts import setup
from master.apiserver.local_client import LocalClient
from master.control_plane_status import CONTROL_PLANE
from master.explain.cluster_state import AnyObject
from master.health.monitor import HealthMonitor
from master.interface import Handlers, User

T = TypeVar("T", bound=Object)


@dataclass(frozen=True, slots=True)
class Unknown:
    """Stands for a fact that could not be read. `reason` is a whole sentence."""

    reason: str


@dataclass(frozen=True, slots=True)
class Facts:
    """The cluster as one user may see it."""

    now: datetime
    settings: Cluster | Unknown
    plane: ControlPlane | Unknown
    nodes: Sequence[Node] | Unknown
    namespaces: Sequence[Object] | Unknown
    deployments: Sequence[Deployment] | Unknown
    pods: Sequence[Pod] | Unknown
    claims: Sequence[AnyObject] | Unknown
    volumes: Sequence[AnyObject] | Unknown
    users: Sequence[Object] | Unknown
    # The data of the ConfigMaps about the backups' destination and about the cluster's own backups.
    backup_state: Mapping[str, str] | Unknown
    cluster_backups: Mapping[str, str] | Unknown
    alert_secret: Secret | Unknown | None
    tls_secrets: Sequence[Secret] | Unknown
    # Those of the whole cluster, the worst first.
    findings: Sequence[Finding] | Unknown


async def gather(handlers: Handlers, monitor: HealthMonitor, user: User, now: datetime) -> Facts:
    """Read the facts. Those that are forbidden or fail are `Unknown`."""
    client = LocalClient(handlers, user)
    settings = await _refusal(handlers, user, "/configz", "the cluster's settings") or monitor.settings
    secret_name = "" if isinstance(settings, Unknown) else settings.alerts.secret
    secret = await _get(client, resources.SECRETS, Secret, setup.NAMESPACE, secret_name) if secret_name else None
    return Facts(
        now=now,
        settings=settings,
        plane=await _refusal(handlers, user, CONTROL_PLANE, "the state of the masters") or await monitor.plane(),
        nodes=await _list(client, resources.NODES, Node),
        namespaces=await _list(client, resources.NAMESPACES, Object),
        deployments=await _list(client, resources.DEPLOYMENTS, Deployment),
        pods=await _list(client, resources.PODS, Pod),
        claims=await _list(client, PERSISTENT_VOLUME_CLAIMS, AnyObject),
        volumes=await _list(client, PERSISTENT_VOLUMES, AnyObject),
        users=await _list(client, resources.SERVICE_ACCOUNTS, Object, credentials.USERS_NAMESPACE),
        backup_state=await _records(client, backup_state.NAME),
        cluster_backups=await _records(client, recovery.BACKUPS),
        alert_secret=secret,
        tls_secrets=await _list(client, resources.SECRETS, Secret, fields="type=kubernetes.io/tls"),
        findings=await _findings(monitor, user),
    )


async def _findings(monitor: HealthMonitor, user: User) -> Sequence[Finding] | Unknown:
    try:
        report = await monitor.report(user)
    except StatusError as error:
        return _unknown("the cluster's findings", error)
    return report.findings if report.complete else Unknown("You may not read all of the cluster's findings.")


async def _refusal(handlers: Handlers, user: User, path: str, subject: str) -> Unknown | None:
    try:
        await handlers.visit(user, "get", path)
    except StatusError as error:
        return _unknown(subject, error)
    return None


async def _list(
    client: Client, resource: Resource, view: type[T], namespace: str = "", *, fields: str = ""
) -> Sequence[T] | Unknown:
    try:
        items = (await client.list(resource, namespace, fields=fields)).items
        return await offload.run(lambda: [decode(item, view) for item in items], documents=items)
    except (StatusError, msgspec.DecodeError) as error:
        return _unknown(f"all {resource.plural} of {namespace or 'the cluster'}", error)


async def _get(client: Client, resource: Resource, view: type[T], namespace: str, name: str) -> T | Unknown | None:
    try:
        return decode(await client.get(resource, name, namespace), view)
    except StatusError as error:
        return None if error.code == 404 else _unknown(f"the {resource.kind} {name} in {namespace}", error)


async def _records(client: Client, name: str) -> Mapping[str, str] | Unknown:
    config_map = await _get(client, resources.CONFIG_MAPS, ConfigMap, recovery.NAMESPACE, name)
    if isinstance(config_map, Unknown):
        return config_map
    return config_map.data if config_map is not None else {}


def _unknown(subject: str, error: Exception) -> Unknown:
    if isinstance(error, StatusError) and error.code == 403:
        return Unknown(f"You may not read {subject}.")
    return Unknown(f"The master cannot read {subject}: {sentence(str(error), 200)}.")
