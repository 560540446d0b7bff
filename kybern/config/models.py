"""The configuration of every daemon: what `kybern init` and `kybern join` write and the daemons read.

All durations are seconds, all addresses `host:port` with a literal IP address unless said otherwise. Unknown fields are
errors, so that a misspelt one is noticed.
"""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec

from kybern.struct import Frozen

Seconds = Annotated[float, msgspec.Meta(gt=0)]
# In `load_balancer_addresses`.
NODES_OWN = "nodes"
NodePortNumber = Annotated[int, msgspec.Meta(ge=1, le=65535)]


class _Config(Frozen, forbid_unknown_fields=True):
    pass


class Tls(_Config):
    """A certificate, its key, and the authority that the other side's certificate must come from (PEM files)."""

    cert: Path
    key: Path
    ca: Path


class Logging(_Config):
    """What is logged, and how."""

    level: Literal["debug", "info", "warning", "error"] = "info"
    format: Literal["text", "json"] = "text"


class Cluster(_Config):
    """Settings that must be the same on every host of a cluster."""

    name: str = "kybern"
    # Ranges of pod and service addresses; they must not overlap each other or the hosts' network.
    pod_cidr: str = "10.244.0.0/16"
    node_cidr_bits: Annotated[int, msgspec.Meta(ge=8, le=30)] = 24
    service_cidr: str = "10.96.0.0/16"
    dns_address: str = "10.96.0.10"
    # IPv6 ranges for dual-stack pods and Services (`fd00:10:244::/112`, `fd00:10:96::/112`); empty for none.
    pod_cidr_v6: str = ""
    service_cidr_v6: str = ""
    domain: str = "cluster.local"
    node_port_first: NodePortNumber = 30000
    node_port_last: NodePortNumber = 32767
    # Where Services of type LoadBalancer get addresses: from ranges of the hosts' network that nobody else uses
    # (`192.168.1.240-192.168.1.250` or `192.168.1.240/28`), which nodes announce by ARP. `nodes`: the nodes' own
    # addresses. Empty: another program assigns them.
    load_balancer_addresses: list[str] = msgspec.field(default_factory=lambda: [NODES_OWN])
    # The socket of the cloud provider (kybern.v1.CloudProvider) on every master: `unix:///run/cloud.sock`.
    # Empty for bare machines.
    cloud_provider: str = ""
    # How packets get to the pods of other nodes. `auto`: by routes where nodes share a link, through VXLAN where there
    # is a router between them; `vxlan`: always through VXLAN; `direct`: only by routes; `wireguard`: encrypted.
    # `cni`: a CNI plugin wires the pods and connects the nodes.
    pod_transport: Literal["auto", "vxlan", "direct", "wireguard", "cni"] = "auto"
    # Their UDP ports between nodes.
    vxlan_port: NodePortNumber = 4789
    wireguard_port: NodePortNumber = 51820
    # How often a node renews its Lease, and after how long without a renewal it is NotReady. The grace period must be
    # longer than a change of the store's leader takes, or that would look like the loss of every node.
    node_lease_interval: Seconds = 2.0
    node_grace_period: Seconds = 8.0
    # How long pods without their own toleration stay on a NotReady or unreachable node. If unset, they leave a
    # silent node at once, and one that reports NotReady itself (while its engine restarts, say) after 60 s.
    default_toleration_seconds: Annotated[int, msgspec.Meta(ge=0)] | None = None
    # How long a leader's Lease is valid without renewal (scheduler and controllers).
    leader_lease: Seconds = 5.0
    # How long events are kept.
    event_ttl: Seconds = 3600.0
    # Where nodes keep the data of persistent volumes that are made in directories.
    volumes_dir: str = "/var/lib/kybern/volumes"


class StoreConfig(_Config):
    """`kybern-store`: one member of the Raft group."""

    name: str
    data_dir: Path
    # Listen addresses for clients and members. They are also the advertised addresses.
    client_address: str
    peer_address: str
    # Every member's name and peer address, including this one. It defines the group only at the first start; from then
    # on the log says who belongs to it, and a member that joins finds the others here.
    members: dict[str, str]
    # Every member's client address, for clients that ask for the member list.
    clients: dict[str, str]
    tls: Tls
    cluster_name: str = "kybern"
    # `existing`: this member was added to a group that runs, and waits until the leader finds it instead of making a
    # group out of `members`. It matters only while the data directory is empty.
    initial_state: Literal["new", "existing"] = "new"
    # Raft timing. Election timeouts well under a second cause needless elections under load.
    heartbeat_interval: Seconds = 0.1
    election_timeout_min: Seconds = 1.0
    election_timeout_max: Seconds = 2.5
    # How much history is kept for past reads and watches: limits on the number of revisions and on their age.
    history_revisions: Annotated[int, msgspec.Meta(gt=0)] = 10_000
    history_seconds: Seconds = 300.0
    # About how many bytes of memory keys, values and their history may take. A write that exceeds it raises the alarm
    # NOSPACE: until it is disarmed, writes that grow the store are refused.
    quota_bytes: Annotated[int, msgspec.Meta(gt=0)] = 2 * 1024**3
    # Where /metrics and /health are served, over HTTPS to members and masters; empty disables them.
    metrics_address: str = ""
    # A snapshot is taken when the log has grown by this many bytes (or by the last snapshot's size, if larger) or
    # entries. The last `snapshot_keep_entries` are kept for members that are slightly behind.
    snapshot_log_bytes: Annotated[int, msgspec.Meta(gt=0)] = 64 << 20
    snapshot_entries: Annotated[int, msgspec.Meta(gt=0)] = 50_000
    snapshot_keep_entries: Annotated[int, msgspec.Meta(ge=0)] = 5_000
    # Scheduled copies of the state: the folder (outside of data_dir; unset disables them), the interval,
    # and how many files this member keeps. Members may share the folder.
    backup_directory: Path | None = None
    backup_interval_seconds: Seconds = 6 * 3600.0
    backup_keep: Annotated[int, msgspec.Meta(gt=0)] = 12
    log: Logging = msgspec.field(default_factory=Logging)


class SchedulerProfile(_Config):
    """How pods that name this scheduler are placed. Plugins of your own are named as `module:Class`."""

    name: str = "default-scheduler"
    enabled: list[str] = msgspec.field(default_factory=list)
    disabled: list[str] = msgspec.field(default_factory=list)
    # The relative weight of each plugin's score.
    weights: dict[str, Annotated[float, msgspec.Meta(ge=0)]] = msgspec.field(default_factory=dict)
    arguments: dict[str, dict[str, Any]] = msgspec.field(default_factory=dict)


class SchedulerExtender(_Config):
    """An HTTP scheduler extender, with kube-scheduler's protocol."""

    url: str
    # Paths below the URL; an empty one skips that step.
    filter: str = ""
    prioritize: str = ""
    bind: str = ""
    # Whether the names of the nodes are enough for it; if not, it is sent the whole Node objects.
    node_cache_capable: bool = True
    weight: Annotated[float, msgspec.Meta(ge=0)] = 1.0
    # It is called only for pods that request one of these; for all pods if the list is empty.
    resources: list[str] = msgspec.field(default_factory=list)
    # Whether pods are scheduled without it when it fails.
    ignorable: bool = False
    timeout: Seconds = 5.0


class SchedulerConfig(_Config):
    """The scheduler of a master; the same on all masters."""

    profiles: list[SchedulerProfile] = msgspec.field(default_factory=lambda: [SchedulerProfile()])
    extenders: list[SchedulerExtender] = msgspec.field(default_factory=list)
    # How often pods are moved to nodes that have become better for them, in seconds; never when it is not set.
    rebalance_interval: Seconds | None = None


class PowerOffHook(_Config):
    """A program that switches a lost machine off, so that pods that must never run twice can start elsewhere."""

    # Program and arguments; the node's name is appended. Exit code 0 means that the machine is off and stays off.
    command: Annotated[list[str], msgspec.Meta(min_length=1)]
    # How long a lost node has to come back before the program is run.
    after: Annotated[float, msgspec.Meta(ge=0, le=86400)] = 30.0
    timeout: Annotated[float, msgspec.Meta(gt=0, le=3600)] = 60.0


class ControllersConfig(_Config):
    """The controllers of a master; the same on all masters."""

    # Names of controllers that do not run, such as `cronjob-controller`.
    disabled: list[str] = msgspec.field(default_factory=list)
    power_off: PowerOffHook | None = None


class Audit(_Config):
    """The audit log of the REST API: lines of JSON, with the policy and the events of Kubernetes (audit.k8s.io/v1)."""

    policy: Path
    log: Path
    # The size at which the file is rotated, and how many old files are kept.
    max_megabytes: Annotated[int, msgspec.Meta(gt=0)] = 100
    backups: Annotated[int, msgspec.Meta(ge=0)] = 10


class MasterConfig(_Config):
    """`kybern-master`: API server, scheduler and controllers."""

    name: str
    # Kubernetes REST over TLS, and kybern.v1 over gRPC.
    rest_address: str
    grpc_address: str
    store: list[str]
    # Server certificate; client certificates are checked against its `ca`.
    tls: Tls
    # Client certificate for the store.
    store_tls: Tls
    # Client certificate for node agents and other masters.
    client_tls: Tls
    # PEM key that service account tokens are signed with (the same on every master).
    service_account_key: Path
    # Where hosts join with a token, over TLS without a client certificate. Empty disables it.
    join_address: str = ""
    # Folder of cluster.yaml and of the authorities in pki/, with which this master issues certificates; none when it is
    # not set. A master that joins is written into the files there.
    issuing_dir: Path | None = None
    cluster: Cluster = msgspec.field(default_factory=Cluster)
    components: list[Literal["apiserver", "scheduler", "controllers"]] = msgspec.field(
        default_factory=lambda: ["apiserver", "scheduler", "controllers"]
    )
    scheduler: SchedulerConfig = msgspec.field(default_factory=SchedulerConfig)
    controllers: ControllersConfig = msgspec.field(default_factory=ControllersConfig)
    # gRPC addresses of API servers, for a process that runs without one of its own.
    api_servers: list[str] = msgspec.field(default_factory=list)
    # Issuers of OpenID Connect whose tokens name users: a file of Kubernetes' kind AuthenticationConfiguration.
    authentication: Path | None = None
    # What is encrypted in the store: a file of Kubernetes' kind EncryptionConfiguration, the same on every master.
    encryption: Path | None = None
    # No audit log when it is absent.
    audit: Audit | None = None
    log: Logging = msgspec.field(default_factory=Logging)


class DockerRuntime(_Config, tag="docker", tag_field="kind"):
    """Containers run by a Docker engine."""

    endpoint: str = "unix:///var/run/docker.sock"
    # Parent of the containers' cgroups; empty for the engine's default.
    cgroup_parent: str = ""
    # The folder for links to containers' logs, with a subfolder per pod. A `containers` folder is created next to it.
    log_directory: Path = Path("/var/log/pods")
    # With `cluster.pod_transport: cni`: where the network's configuration and its plugins are.
    cni_conf_dir: Path = Path("/etc/cni/net.d")
    cni_bin_dirs: tuple[Path, ...] = (Path("/opt/cni/bin"), Path("/usr/lib/cni"))


class CriRuntime(_Config, tag="cri", tag_field="kind"):
    """Containers run by containerd, CRI-O or whatever else speaks version 1 of the CRI."""

    # CRI-O's is unix:///var/run/crio/crio.sock.
    endpoint: str = "unix:///run/containerd/containerd.sock"
    # Parent of the containers' cgroups; empty for `kybern`, as a path or a slice, as the runtime wants it.
    cgroup_parent: str = ""
    # Where containers' logs are written, a folder for each pod.
    log_directory: Path = Path("/var/log/pods")


class FakeRuntime(_Config, tag="fake", tag_field="kind"):
    """In-memory containers, for tests and simulations."""

    # Seconds that a container takes to start.
    start_seconds: Annotated[float, msgspec.Meta(ge=0)] = 0.1


class IngressProxy(_Config):
    """A proxy for Ingresses, on all addresses of the host."""

    http_port: NodePortNumber = 80
    https_port: NodePortNumber = 443


class NodeConfig(_Config):
    """`kybern-node`: agent, service routing and DNS."""

    name: str
    # Address of this host that other hosts reach it by, and where the agent's gRPC server listens.
    address: str
    agent_address: str
    # gRPC addresses of all masters.
    masters: list[str]
    # This node's certificate, for both directions.
    tls: Tls
    data_dir: Path
    runtime: DockerRuntime | CriRuntime | FakeRuntime = msgspec.field(default_factory=DockerRuntime)
    cluster: Cluster = msgspec.field(default_factory=Cluster)
    labels: dict[str, str] = msgspec.field(default_factory=dict)
    max_pods: Annotated[int, msgspec.Meta(gt=0)] = 110
    # Resources kept for the host itself, as Kubernetes quantities (`cpu`, `memory`).
    reserved: dict[str, str] = msgspec.field(default_factory=dict)
    # Below these thresholds, pods are evicted and DiskPressure or MemoryPressure is reported. Same format as kubelet.
    eviction: dict[str, str] = msgspec.field(
        default_factory=lambda: {"memory.available": "100Mi", "nodefs.available": "10%", "imagefs.available": "15%"}
    )
    # A folder of pods that run here whether or not there is an API, one in each file; none by default.
    static_pods: Path | None = None
    # Where storage drivers (CSI) look for a kubelet's folders; their manifests name it too.
    kubelet_dir: Path = Path("/var/lib/kubelet")
    # How long pods have to stop at host shutdown; the last third is for critical pods.
    shutdown_grace_seconds: Seconds = 30.0
    # Name servers that the cluster DNS forwards to; empty for those of the host's resolv.conf.
    upstream_dns: list[str] = msgspec.field(default_factory=list)
    # The Service routing backend. With many Services, `nftables` applies changes faster.
    service_routing: Literal["iptables", "nftables"] = "iptables"
    # Serve Ingresses here, with HAProxy (which must be installed); `{}` for the usual ports.
    ingress: IngressProxy | None = None
    # How many pods are started at once: what a Docker engine takes well is 4 to 8.
    parallel_starts: Annotated[int, msgspec.Meta(gt=0)] = 4
    # Switches for parts that a test host cannot or need not run.
    network: bool = True
    log: Logging = msgspec.field(default_factory=Logging)
