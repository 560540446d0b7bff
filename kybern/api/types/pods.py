"""Views of pods and what is in them."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import msgspec

from kybern.api.syntax import static_uids
from kybern.api.types.base import Condition, Object, ObjectMeta, View
from kybern.api.wellknown import POD_REJECTED

# Set on a mirror pod: the uid of the static pod that it represents.
MIRROR = "kubernetes.io/config.mirror"


class ContainerPort(View):
    """A port that a container listens on."""

    container_port: int
    name: str = ""
    host_port: int = 0
    host_ip: str = msgspec.field(default="", name="hostIP")
    protocol: str = "TCP"


class KeySelector(View):
    """A key of a ConfigMap or Secret."""

    name: str = ""
    key: str = ""
    optional: bool = False


class ObjectFieldSelector(View):
    """A field of the pod itself."""

    field_path: str
    api_version: str = "v1"


class ResourceFieldSelector(View):
    """A container's request or limit."""

    resource: str
    container_name: str = ""
    divisor: str | int = ""


class FileKeySelector(View):
    """A key of a file in an emptyDir."""

    volume_name: str = ""
    path: str = ""
    key: str = ""
    optional: bool = False


class EnvVarSource(View):
    """Where a variable's value comes from; one of the fields is set."""

    field_ref: ObjectFieldSelector | None = None
    resource_field_ref: ResourceFieldSelector | None = None
    config_map_key_ref: KeySelector | None = None
    secret_key_ref: KeySelector | None = None
    file_key_ref: FileKeySelector | None = None


class EnvVar(View):
    """An environment variable; `$(NAME)` in the value refers to earlier ones."""

    name: str
    value: str = ""
    value_from: EnvVarSource | None = None


class EnvSource(View):
    """A ConfigMap or Secret whose keys become variables."""

    name: str = ""
    optional: bool = False


class EnvFromSource(View):
    """Variables from all keys of a ConfigMap or Secret."""

    prefix: str = ""
    config_map_ref: EnvSource | None = None
    secret_ref: EnvSource | None = None


class VolumeMount(View):
    """Where a container sees a volume."""

    name: str
    mount_path: str
    read_only: bool = False
    # `Disabled`, `IfPossible` or `Enabled`.
    recursive_read_only: str = ""
    # `None`, `HostToContainer` or `Bidirectional`.
    mount_propagation: str = ""
    sub_path: str = ""
    sub_path_expr: str = ""


class VolumeDevice(View):
    """Where a container sees a volume as a device."""

    name: str
    device_path: str


class ResourceRequirements(View):
    """A container's requests and limits, as unparsed quantities."""

    requests: dict[str, str | int | float] = {}
    limits: dict[str, str | int | float] = {}


class ExecAction(View):
    """A command whose exit code counts."""

    command: tuple[str, ...] = ()


class HttpHeader(View):
    """A header of a probe's request."""

    name: str
    value: str


class HttpGetAction(View):
    """An HTTP request whose status counts."""

    port: int | str
    path: str = "/"
    host: str = ""
    scheme: str = "HTTP"
    http_headers: tuple[HttpHeader, ...] = ()


class TcpSocketAction(View):
    """A connection that must open."""

    port: int | str
    host: str = ""


class GrpcAction(View):
    """A call of grpc.health.v1.Health/Check."""

    port: int
    service: str = ""


class Probe(View):
    """A check of a container; one of the four actions is set."""

    exec: ExecAction | None = None
    http_get: HttpGetAction | None = None
    tcp_socket: TcpSocketAction | None = None
    grpc: GrpcAction | None = None
    initial_delay_seconds: int = 0
    timeout_seconds: int = 1
    period_seconds: int = 10
    success_threshold: int = 1
    failure_threshold: int = 3
    termination_grace_period_seconds: int | None = None


class SleepAction(View):
    """A pause."""

    seconds: int


class LifecycleHandler(View):
    """The action of a lifecycle hook."""

    exec: ExecAction | None = None
    http_get: HttpGetAction | None = None
    tcp_socket: TcpSocketAction | None = None
    sleep: SleepAction | None = None


class Lifecycle(View):
    """Hooks after the start and before the stop of a container."""

    post_start: LifecycleHandler | None = None
    pre_stop: LifecycleHandler | None = None
    # The name of the signal that asks it to end; empty for the image's.
    stop_signal: str = ""


class Capabilities(View):
    """Linux capabilities to add and drop."""

    add: tuple[str, ...] = ()
    drop: tuple[str, ...] = ()


class SecurityProfile(View):
    """A seccomp or AppArmor profile: `RuntimeDefault`, `Unconfined`, or `Localhost` with a name on the node."""

    type: str = ""
    localhost_profile: str = ""


class SeLinuxOptions(View):
    """The label of a container's processes."""

    user: str = ""
    role: str = ""
    type: str = ""
    level: str = ""


class SecurityContext(View):
    """Privileges of one container; absent fields are those of the pod."""

    privileged: bool = False
    run_as_user: int | None = None
    run_as_group: int | None = None
    run_as_non_root: bool | None = None
    read_only_root_filesystem: bool = False
    allow_privilege_escalation: bool | None = None
    capabilities: Capabilities | None = None
    seccomp_profile: SecurityProfile | None = None
    app_armor_profile: SecurityProfile | None = None
    se_linux_options: SeLinuxOptions | None = None
    # `Default` or `Unmasked`.
    proc_mount: str = ""


class Sysctl(View):
    """A kernel setting of the pod's namespaces."""

    name: str
    value: str


class PodSecurityContext(View):
    """Privileges of all containers."""

    run_as_user: int | None = None
    run_as_group: int | None = None
    run_as_non_root: bool | None = None
    fs_group: int | None = None
    # `Always` or `OnRootMismatch`.
    fs_group_change_policy: str = ""
    supplemental_groups: tuple[int, ...] = ()
    sysctls: tuple[Sysctl, ...] = ()
    seccomp_profile: SecurityProfile | None = None
    app_armor_profile: SecurityProfile | None = None
    se_linux_options: SeLinuxOptions | None = None
    supplemental_groups_policy: str = "Merge"


class ExitCodes(View):
    """A set of exit codes; `operator` is `In` or `NotIn`."""

    operator: str
    values: tuple[int, ...] = ()


class RestartRule(View):
    """The action for these exit codes: `Restart` or `RestartAllContainers`."""

    action: str
    exit_codes: ExitCodes | None = None


class ResizePolicy(View):
    """Whether resizing a resource restarts the container: `NotRequired` or `RestartContainer`."""

    resource_name: str
    restart_policy: str = "NotRequired"


class Container(View):
    """A container of a pod."""

    name: str
    image: str = ""
    image_pull_policy: str = ""
    command: tuple[str, ...] = ()
    args: tuple[str, ...] = ()
    working_dir: str = ""
    ports: tuple[ContainerPort, ...] = ()
    env: tuple[EnvVar, ...] = ()
    env_from: tuple[EnvFromSource, ...] = ()
    resources: ResourceRequirements = msgspec.field(default_factory=ResourceRequirements)
    volume_mounts: tuple[VolumeMount, ...] = ()
    volume_devices: tuple[VolumeDevice, ...] = ()
    liveness_probe: Probe | None = None
    readiness_probe: Probe | None = None
    startup_probe: Probe | None = None
    lifecycle: Lifecycle | None = None
    termination_message_path: str = "/dev/termination-log"
    termination_message_policy: str = "File"
    security_context: SecurityContext | None = None
    # `Always` on an init container makes it a sidecar; on others it takes the place of the pod's.
    restart_policy: str | None = None
    restart_policy_rules: tuple[RestartRule, ...] = ()
    resize_policy: tuple[ResizePolicy, ...] = ()
    stdin: bool = False
    stdin_once: bool = False
    tty: bool = False


class EphemeralContainer(Container):
    """A container that was added to a running pod, to look into it. It runs once."""

    restart_policy: str | None = "Never"
    # The container whose process namespace it joins, if any.
    target_container_name: str = ""


class KeyToPath(View):
    """Which key becomes which file."""

    key: str
    path: str
    mode: int | None = None


class EmptyDirSource(View):
    """A directory that lives as long as the pod. `medium` is empty (disk) or `Memory`."""

    medium: str = ""
    size_limit: str | int | None = None
    mode: int | None = None


class HostPathSource(View):
    """A path of the node."""

    path: str
    type: str = ""


class ConfigMapSource(View):
    """Files from a ConfigMap."""

    name: str = ""
    items: tuple[KeyToPath, ...] = ()
    default_mode: int = 0o644
    optional: bool = False


class SecretSource(View):
    """Files from a Secret."""

    secret_name: str = ""
    items: tuple[KeyToPath, ...] = ()
    default_mode: int = 0o644
    optional: bool = False


class DownwardFile(View):
    """A file with a field of the pod."""

    path: str
    field_ref: ObjectFieldSelector | None = None
    resource_field_ref: ResourceFieldSelector | None = None
    mode: int | None = None


class DownwardSource(View):
    """Files with fields of the pod."""

    items: tuple[DownwardFile, ...] = ()
    default_mode: int = 0o644


class TokenProjection(View):
    """A file with a service account token."""

    path: str
    audience: str = ""
    expiration_seconds: int = 3600


class NamedProjection(View):
    """Files from a ConfigMap or Secret inside a projected volume."""

    name: str = ""
    items: tuple[KeyToPath, ...] = ()
    optional: bool = False


class DownwardProjection(View):
    """Files with fields of the pod inside a projected volume."""

    items: tuple[DownwardFile, ...] = ()


class TrustBundleProjection(View):
    """A file with the certificates of a ClusterTrustBundle by name, or of a signer's by label."""

    path: str = ""
    name: str = ""
    signer_name: str = ""
    label_selector: dict[str, Any] | None = None
    optional: bool = False


class CertificateProjection(View):
    """Files with a key that the node makes for the pod, and the certificate that a signer issues for it."""

    signer_name: str = ""
    key_type: str = ""
    max_expiration_seconds: int | None = None
    user_annotations: dict[str, str] = {}
    credential_bundle_path: str = ""
    key_path: str = ""
    certificate_chain_path: str = ""


class Projection(View):
    """One source of a projected volume; one of the fields is set."""

    service_account_token: TokenProjection | None = None
    config_map: NamedProjection | None = None
    secret: NamedProjection | None = None
    downward_api: DownwardProjection | None = msgspec.field(default=None, name="downwardAPI")
    cluster_trust_bundle: TrustBundleProjection | None = None
    pod_certificate: CertificateProjection | None = None


class ProjectedSource(View):
    """Several sources in one directory."""

    sources: tuple[Projection, ...] = ()
    default_mode: int = 0o644


class ClaimSource(View):
    """A PersistentVolumeClaim of the pod's namespace."""

    claim_name: str
    read_only: bool = False


class EphemeralSource(View):
    """A claim that is made for the pod and goes with it; its name is `POD-VOLUME`."""

    volume_claim_template: dict[str, Any] = {}


class NfsSource(View):
    """A directory of an NFS server."""

    server: str
    path: str
    read_only: bool = False


class ImageSource(View):
    """The files of an image."""

    reference: str = ""
    pull_policy: str = ""


class ImagePullSecret(View):
    """Name of a Secret, with what a registry or a storage driver asks for."""

    name: str = ""


class CsiSource(View):
    """A volume that a driver on the node makes for the pod."""

    driver: str
    read_only: bool = False
    fs_type: str = ""
    volume_attributes: dict[str, str] = {}
    node_publish_secret_ref: ImagePullSecret | None = None


class Volume(View):
    """A volume of a pod; one of the sources is set (kinds that the node does not know are all absent here)."""

    name: str
    empty_dir: EmptyDirSource | None = None
    host_path: HostPathSource | None = None
    config_map: ConfigMapSource | None = None
    secret: SecretSource | None = None
    downward_api: DownwardSource | None = msgspec.field(default=None, name="downwardAPI")
    projected: ProjectedSource | None = None
    persistent_volume_claim: ClaimSource | None = None
    ephemeral: EphemeralSource | None = None
    nfs: NfsSource | None = None
    image: ImageSource | None = None
    csi: CsiSource | None = None


class Toleration(View):
    """A taint that a pod can live with."""

    key: str = ""
    # Equal, Exists, Gt or Lt.
    operator: str = "Equal"
    value: str = ""
    # Empty matches every effect.
    effect: str = ""
    toleration_seconds: int | None = None


class HostAlias(View):
    """A line of /etc/hosts."""

    ip: str
    hostnames: tuple[str, ...] = ()


class DnsOption(View):
    """An option of resolv.conf."""

    name: str
    value: str | None = None


class DnsConfig(View):
    """Additions to resolv.conf."""

    nameservers: tuple[str, ...] = ()
    searches: tuple[str, ...] = ()
    options: tuple[DnsOption, ...] = ()


class ReadinessGate(View):
    """A condition that must be true for the pod to be ready."""

    condition_type: str


class SchedulingGroup(View):
    """The PodGroup that a pod belongs to."""

    pod_group_name: str = ""


class SchedulingGate(View):
    """As long as there is one, the pod is not scheduled."""

    name: str


class PodSpec(View):
    """The desired state of a pod. `affinity` and `topology_spread_constraints` stay JSON for the scheduler."""

    node_name: str = ""
    containers: tuple[Container, ...] = ()
    init_containers: tuple[Container, ...] = ()
    ephemeral_containers: tuple[EphemeralContainer, ...] = ()
    volumes: tuple[Volume, ...] = ()
    restart_policy: str = "Always"
    termination_grace_period_seconds: int = 30
    active_deadline_seconds: int | None = None
    dns_policy: str = "ClusterFirst"
    dns_config: DnsConfig | None = None
    node_selector: dict[str, str] = {}
    affinity: dict[str, Any] | None = None
    topology_spread_constraints: tuple[dict[str, Any], ...] = ()
    tolerations: tuple[Toleration, ...] = ()
    scheduler_name: str = "default-scheduler"
    scheduling_gates: tuple[SchedulingGate, ...] = ()
    scheduling_group: SchedulingGroup | None = None
    resource_claims: tuple[dict[str, Any], ...] = ()
    priority: int = 0
    # `Never`: it takes no other pod's place.
    preemption_policy: str = "PreemptLowerPriority"
    service_account_name: str = ""
    automount_service_account_token: bool | None = None
    host_network: bool = False
    host_pid: bool = msgspec.field(default=False, name="hostPID")
    host_ipc: bool = msgspec.field(default=False, name="hostIPC")
    share_process_namespace: bool = False
    hostname: str | None = None
    # The host name and nothing else: no DNS name goes with it.
    hostname_override: str = ""
    subdomain: str = ""
    set_hostname_as_fqdn: bool = msgspec.field(default=False, name="setHostnameAsFQDN")
    # `False`: users in the pod are not those of the node.
    host_users: bool | None = None
    # For the whole pod; containers without amounts of their own share them.
    resources: ResourceRequirements | None = None
    runtime_class_name: str = ""
    host_aliases: tuple[HostAlias, ...] = ()
    image_pull_secrets: tuple[ImagePullSecret, ...] = ()
    security_context: PodSecurityContext = msgspec.field(default_factory=PodSecurityContext)
    readiness_gates: tuple[ReadinessGate, ...] = ()
    enable_service_links: bool = True
    overhead: dict[str, str | int | float] = {}
    os: dict[str, str] | None = None


class StateWaiting(View):
    """Not running yet, or not any more until it is started again."""

    reason: str = ""
    message: str = ""


class StateRunning(View):
    """Running."""

    started_at: datetime | None = None


class StateTerminated(View):
    """Ended."""

    exit_code: int = 0
    signal: int = 0
    reason: str = ""
    message: str = ""
    started_at: datetime | None = None
    finished_at: datetime | None = None
    container_id: str = msgspec.field(default="", name="containerID")


class ContainerState(View):
    """One of the three is set."""

    waiting: StateWaiting | None = None
    running: StateRunning | None = None
    terminated: StateTerminated | None = None


class ContainerStatus(View):
    """The observed state of a container."""

    name: str
    state: ContainerState = msgspec.field(default_factory=ContainerState)
    last_state: ContainerState = msgspec.field(default_factory=ContainerState)
    ready: bool = False
    started: bool | None = None
    restart_count: int = 0
    image: str = ""
    image_id: str = msgspec.field(default="", name="imageID")
    container_id: str = msgspec.field(default="", name="containerID")
    # Actual and allocated resources; absent if the node cannot resize containers.
    resources: ResourceRequirements | None = None
    allocated_resources: dict[str, str | int | float] = {}


class PodIP(View):
    """One address of a pod."""

    ip: str = ""


class PodStatus(View):
    """The observed state of a pod."""

    phase: str = ""
    conditions: tuple[Condition, ...] = ()
    message: str = ""
    reason: str = ""
    host_ip: str = msgspec.field(default="", name="hostIP")
    pod_ip: str = msgspec.field(default="", name="podIP")
    pod_ips: tuple[PodIP, ...] = msgspec.field(default=(), name="podIPs")
    start_time: datetime | None = None
    container_statuses: tuple[ContainerStatus, ...] = ()
    init_container_statuses: tuple[ContainerStatus, ...] = ()
    ephemeral_container_statuses: tuple[ContainerStatus, ...] = ()
    qos_class: str = ""
    # The node that is being cleared for it.
    nominated_node_name: str = ""
    observed_generation: int = 0


class PodTemplate(View):
    """What new pods are made from."""

    metadata: ObjectMeta = msgspec.field(default_factory=ObjectMeta)
    spec: PodSpec = msgspec.field(default_factory=PodSpec)


class Pod(Object):
    """Containers that live and die together on one node."""

    spec: PodSpec = msgspec.field(default_factory=PodSpec)
    status: PodStatus = msgspec.field(default_factory=PodStatus)

    @property
    def finished(self) -> bool:
        """Whether it has ended for good."""
        return self.status.phase in ("Succeeded", "Failed")

    @property
    def rejected(self) -> bool:
        """Whether its node has refused to run it."""
        return self.status.phase == "Failed" and self.status.message.startswith(POD_REJECTED)

    @property
    def ready(self) -> bool:
        """Whether it says that it can serve."""
        return any(c.type == "Ready" and c.true for c in self.status.conditions)

    @property
    def uid_on_node(self) -> str:
        """The uid used by its node and in events. For a mirror pod, this is the static pod's uid.

        Any user can set the annotation, so the result identifies a pod only together with the namespace.
        """
        mirrored = self.metadata.annotations.get(MIRROR, "")
        return mirrored if static_uids.is_static_uid(mirrored) else self.uid

    def condition(self, kind: str) -> Condition | None:
        """The condition of that type."""
        return next((c for c in self.status.conditions if c.type == kind), None)
