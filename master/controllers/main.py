"""All controllers of a cluster: the table of them, and how they are run.

A new controller is a class and a row here.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass

from kybern.api import resources
from kybern.api.reporting import report_crash
from kybern.api.resources import Registry, Resource
from kybern.backoff import Backoff
from kybern.client.controller import Controller, ControllerContext
from kybern.config.models import ControllersConfig, PowerOffHook
from kybern.pki import KeyPair
from kybern.rpc.agents import AgentDialer
from master.controllers.api.api_services import ApiServiceController
from master.controllers.api.crd import CrdController
from master.controllers.api.flow_schemas import FlowSchemaController
from master.controllers.api.namespaces import NamespaceController, Sweep
from master.controllers.api.policy_status import PolicyStatusController
from master.controllers.api.resource_quota import ResourceQuotaController
from master.controllers.api.storage_version_migration import MigrationController
from master.controllers.auth.certificates import CertificateController, PodCertificateRequestCleaner
from master.controllers.auth.expired_users import ExpiredUserController
from master.controllers.auth.role_aggregation import RoleAggregationController
from master.controllers.auth.root_ca_publisher import RootCaPublisher
from master.controllers.auth.service_accounts import ServiceAccountController
from master.controllers.auth.token_secrets import TokenSecretController
from master.controllers.autoscaling.controller import HorizontalPodAutoscalerController
from master.controllers.autoscaling.metrics_client import ApiGetter, no_metrics_api
from master.controllers.backups.controller import VolumeBackupController
from master.controllers.backups.recovery import RecoveryController
from master.controllers.cloud.external import ExternalCloudController
from master.controllers.cloud.nodes import CloudNodeController
from master.controllers.cloud.public_addresses import PublicAddressController
from master.controllers.garbage_collector.collector import GarbageCollector
from master.controllers.network.acme.controller import AcmeController
from master.controllers.network.endpoints.mirroring import EndpointSliceMirroringController
from master.controllers.network.endpoints.slices import EndpointSliceController
from master.controllers.network.endpoints.v1_endpoints import EndpointsController
from master.controllers.network.gateways.controller import GatewayController
from master.controllers.network.ingresses import IngressController
from master.controllers.network.load_balancers import LoadBalancerController
from master.controllers.network.proxy_service import ProxyServiceController
from master.controllers.nodes.draining import DrainController
from master.controllers.nodes.lifecycle import NodeLifecycleController
from master.controllers.nodes.monitor import NodeMonitor
from master.controllers.nodes.power_off import PowerOffController
from master.controllers.nodes.roles import NodeRoleController
from master.controllers.nodes.taint_eviction import TaintEvictionController
from master.controllers.reboots.controller import RebootController
from master.controllers.reboots.machines import MachineAccess
from master.controllers.storage.attach_detach import AttachDetachController
from master.controllers.storage.ephemeral_volumes import EphemeralVolumeController
from master.controllers.storage.persistent_volumes import PersistentVolumeController
from master.controllers.storage.protection import (
    AttributesClassProtectionController,
    ClaimProtectionController,
    VolumeProtectionController,
)
from master.controllers.storage.replicated.controller import ReplicatedVolumeController
from master.controllers.workloads.cronjobs import CronJobController
from master.controllers.workloads.daemonsets import DaemonSetController
from master.controllers.workloads.deployments.controller import DeploymentController
from master.controllers.workloads.disruption import DisruptionController
from master.controllers.workloads.finished_workloads import FinishedWorkloadController
from master.controllers.workloads.jobs.controller import JobController
from master.controllers.workloads.pod_gc import PodGarbageCollector
from master.controllers.workloads.replicasets import ReplicaSetController, ReplicationControllerController
from master.controllers.workloads.statefulsets import StatefulSetController

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Settings:
    """What single controllers need to know."""

    # What pods verify the API server by.
    ca_pem: bytes
    # Every resource.
    served: tuple[Resource, ...]
    # What certificates are signed with; None where its key is not.
    authority: Callable[[], KeyPair | None] = lambda: None
    # Reaches other API servers, which may serve metrics.
    ask: ApiGetter = no_metrics_api
    # Collects nodes' heartbeats; without it, only their Leases count.
    monitor: NodeMonitor | None = None
    power_off: PowerOffHook | None = None
    # Empties a namespace in other API servers.
    sweep: Sweep | None = None
    # Connects to node agents.
    dialer: AgentDialer | None = None
    # Asks and reboots machines.
    machines: MachineAccess | None = None


ControllerFactory = Callable[[ControllerContext, Settings], Controller]


def _plain(*kinds: type[Controller]) -> dict[str, ControllerFactory]:
    """Rows for controllers that need no settings."""

    def maker(kind: type[Controller]) -> ControllerFactory:
        return lambda context, _: kind(context)

    return {kind.name: maker(kind) for kind in kinds}


TABLE: Mapping[str, ControllerFactory] = {
    **_plain(
        DeploymentController,
        ReplicaSetController,
        ReplicationControllerController,
        StatefulSetController,
        DaemonSetController,
        JobController,
        FinishedWorkloadController,
        DrainController,
        CronJobController,
        EndpointSliceController,
        EndpointsController,
        EndpointSliceMirroringController,
        LoadBalancerController,
        CloudNodeController,
        ExternalCloudController,
        IngressController,
        ProxyServiceController,
        GatewayController,
        AcmeController,
        NodeRoleController,
        PublicAddressController,
        TaintEvictionController,
        PodGarbageCollector,
        CrdController,
        ApiServiceController,
        FlowSchemaController,
        PolicyStatusController,
        DisruptionController,
        PersistentVolumeController,
        ReplicatedVolumeController,
        EphemeralVolumeController,
        ClaimProtectionController,
        VolumeProtectionController,
        AttributesClassProtectionController,
        AttachDetachController,
        ServiceAccountController,
        ExpiredUserController,
        RoleAggregationController,
        PodCertificateRequestCleaner,
        MigrationController,
        RecoveryController,
    ),
    NodeLifecycleController.name: lambda context, settings: NodeLifecycleController(context, settings.monitor),
    NamespaceController.name: lambda context, settings: NamespaceController(context, settings.served, settings.sweep),
    GarbageCollector.name: lambda context, settings: GarbageCollector(context, settings.served),
    HorizontalPodAutoscalerController.name: lambda context, settings: HorizontalPodAutoscalerController(
        context, settings.served, settings.ask
    ),
    ResourceQuotaController.name: lambda context, settings: ResourceQuotaController(context, Registry(settings.served)),
    CertificateController.name: lambda context, settings: CertificateController(context, settings.authority),
    TokenSecretController.name: lambda context, settings: TokenSecretController(context, settings.ca_pem),
    RootCaPublisher.name: lambda context, settings: RootCaPublisher(context, settings.ca_pem),
    RebootController.name: lambda context, settings: RebootController(context, settings.machines),
    PowerOffController.name: lambda context, settings: PowerOffController(context, settings.power_off),
    VolumeBackupController.name: lambda context, settings: VolumeBackupController(context, settings.dialer),
}


def check_controllers(config: ControllersConfig) -> None:
    """Check the settings before the master starts.

    Raises:
        ValueError: for a name that no controller has, or a power-off hook that cannot be run.
    """
    for name in config.disabled:
        if name not in TABLE:
            raise ValueError(f"disabled: there is no controller {name!r}; there are {', '.join(sorted(TABLE))}")
    if config.power_off is not None and shutil.which(config.power_off.command[0]) is None:
        raise ValueError(f"power_off.command: {config.power_off.command[0]!r} is not an executable program")


async def run_controllers(
    context: ControllerContext,
    *,
    ca_pem: bytes,
    served: Iterable[Resource] = resources.BUILT_IN,
    config: ControllersConfig | None = None,
    authority: Callable[[], KeyPair | None] = lambda: None,
    ask: ApiGetter = no_metrics_api,
    sweep: Sweep | None = None,
    monitor: NodeMonitor | None = None,
    dialer: AgentDialer | None = None,
    machines: MachineAccess | None = None,
) -> None:
    """Run every controller that is not disabled until cancelled; the caller runs `context.informers`."""
    config = config or ControllersConfig()
    if config.disabled:
        log.info("disabled controllers: %s", ", ".join(config.disabled))
    settings = Settings(ca_pem, tuple(served), authority, ask, monitor, config.power_off, sweep, dialer, machines)
    controllers = [(make, make(context, settings)) for name, make in TABLE.items() if name not in config.disabled]
    async with asyncio.TaskGroup() as tasks:
        for make, controller in controllers:
            tasks.create_task(_keep_running(make, controller, context, settings), name=controller.name)


async def _keep_running(
    make: ControllerFactory, controller: Controller, context: ControllerContext, settings: Settings
) -> None:
    """A controller that fails is made anew after a while; the others do not notice."""
    backoff = Backoff(base=1.0, cap=60.0, rng=context.rng)
    while True:
        began = context.clock.monotonic()
        try:
            await controller.run()
        except Exception as error:
            if context.clock.monotonic() - began > backoff.cap:
                backoff.reset()
            wait = backoff.next()
            log.exception("%s failed; starting it again in %.1f s", controller.name, wait)
            if backoff.failures > 1:
                report_crash(controller.name, error, wait)
            await asyncio.sleep(wait)
        finally:
            controller.close()
        controller = make(context, settings)
