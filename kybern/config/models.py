"""The configuration of every daemon: what `kybern init` and `kybern join` write and the daemons read.

All durations are seconds, all addresses `host:port` with a literal IP address unless said otherwise. Unknown fields are
errors, so that a misspelt one is noticed.
"""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec

from kybern.struct import Frozen

# The upper bound, some thirty years, refuses YAML's `.inf`.
Seconds = Annotated[float, msgspec.Meta(gt=0, le=1e9)]
# Marks a field that is written only when it is set. Released daemons refuse fields that they do not know, and must be
# able to read our files and bundles during a rolling upgrade and after a rollback. So every new field has this mark.
OMIT_DEFAULT = msgspec.Meta(extra={"omit_default": True})
# Upper bounds that only keep a number within what the API, the kernel and other programs can hold.
_MAX_INT32 = 2**31 - 1
_MAX_INT64 = 2**63 - 1
_Count = Annotated[int, msgspec.Meta(gt=0, le=_MAX_INT32)]
_Weight = Annotated[float, msgspec.Meta(ge=0, le=1e9)]
# In `load_balancer_addresses`.
NODES_OWN = "nodes"
# In `public_address_of`.
NO_ADDRESS = "none"
# The most pushed images that a cluster holds.
MAX_IMAGES = 5000
# The value of `leftover_days` with which nothing goes.
KEEP_LEFTOVERS = 36_500
# The default of `shutdown_grace_seconds`.
SHUTDOWN_GRACE = 180.0
NodePortNumber = Annotated[int, msgspec.Meta(ge=1, le=65535)]


class _Config(Frozen, forbid_unknown_fields=True):
    pass


class Tls(_Config):
    """A certificate, its key, and the CA that signs the other side's certificate (PEM files)."""

    # The certificate.
    cert: Path
    # Its private key.
    key: Path
    # The CA that signs the other side's certificates.
    ca: Path


class Logging(_Config):
    """What is logged, and how."""

    # The least severe messages that are logged.
    level: Literal["debug", "info", "warning", "error"] = "info"
    # Plain lines, or one JSON object per line.
    format: Literal["text", "json"] = "text"


class ClusterDns(_Config):
    """What the cluster DNS knows beyond Services and pods."""

    # Name servers by domain, which are asked for the names in it: `{corp.example.org: [192.0.2.53]}`.
    stub_domains: dict[str, list[str]] = msgspec.field(default_factory=dict)
    # Addresses by name, as in /etc/hosts: `{git.example.org: [192.0.2.7]}`.
    hosts: dict[str, list[str]] = msgspec.field(default_factory=dict)


class ImageRegistry(_Config):
    """How nodes pull from one registry."""

    # URLs that are tried first, in order, such as `https://mirror.example.org`. A mirror's CA and login are those of
    # the entry for its own host.
    mirrors: list[str] = msgspec.field(default_factory=list)
    # A Secret in kube-system whose key `ca.crt` has the CAs that sign the registry's certificate.
    ca_secret: str = ""
    # A Secret of type `kubernetes.io/dockerconfigjson` in kube-system, with a login that every pod may pull with.
    pull_secret: str = ""


class ClusterIngress(_Config):
    """The built-in proxy for Ingresses and Gateways."""

    # Whether nodes start it on ports 80 and 443 while an Ingress or a Gateway needs it. If a `node.yaml` has
    # `ingress`, only such nodes run it.
    autostart: bool = True
    # The addresses or ranges of load balancers that begin every connection with a PROXY header, of version 1 or 2.
    proxy_protocol_from: Annotated[list[str], OMIT_DEFAULT] = msgspec.field(default_factory=list)
    # The addresses or ranges of load balancers whose `X-Forwarded-For` and `X-Forwarded-Proto` are believed.
    forwarded_headers_from: Annotated[list[str], OMIT_DEFAULT] = msgspec.field(default_factory=list)
    # Whether plain HTTP is redirected to HTTPS also for hosts without a certificate, as behind a load balancer that
    # ends TLS. An Ingress whose annotation `ssl-redirect` is `false` is exempt.
    redirect_to_https: Annotated[bool, OMIT_DEFAULT] = False


class AcmeDns(_Config):
    """Certificates by DNS-01: for wildcards, and for hosts that the CA cannot reach."""

    # The provider of the zones, as dns-lexicon names it: `cloudflare`, `hetzner`, `route53`; `ddns` for RFC 2136.
    provider: str = ""
    # The zones in which masters may create TXT records, such as `example.org`. All hosts in them use DNS-01.
    zones: list[str] = msgspec.field(default_factory=list)
    # Other domains whose hosts use DNS-01. For each host, `_acme-challenge.HOST` must be a CNAME into one of `zones`.
    delegated: list[str] = msgspec.field(default_factory=list)
    # The Secret in kube-system whose keys are the provider's options, such as `auth_token`.
    credentials_secret: str = "acme-dns-credentials"  # noqa: S105 - a name
    # The addresses of resolvers that see DNS as the CA does. Empty for those of the master.
    resolvers: list[str] = msgspec.field(default_factory=list)
    # How long to wait for the zone's name servers to show a record. Then the CA is asked all the same.
    propagation_timeout: Annotated[float, msgspec.Meta(ge=1, le=3600)] = 180.0
    # The TTL of the records, in seconds. Some providers refuse low ones.
    ttl: Annotated[int, msgspec.Meta(ge=1, le=86_400)] = 600

    def zone_of(self, name: str) -> str:
        """The longest of `zones` that holds a name; empty if there is none."""
        return max((zone for zone in self.zones if f".{name}".endswith(f".{zone}")), key=len, default="")

    def applies_to(self, host: str) -> bool:
        """Whether a host or a wildcard is validated by DNS-01."""
        return any(f".{host}".endswith(f".{domain}") for domain in (*self.zones, *self.delegated))


class Acme(_Config):
    """Certificates for the hosts of Ingresses and Gateways, from a CA that speaks ACME."""

    # The account's contact address. Setting it turns ACME on, and accepts the CA's terms of service.
    email: str = ""
    # The URL of the CA's directory. The default is Let's Encrypt.
    directory: str = "https://acme-v02.api.letsencrypt.org/directory"
    # The CA certificates, as PEM text, that the directory's server is verified with; empty for the public ones.
    ca: str = ""
    # DNS-01.
    dns: Annotated[AcmeDns, OMIT_DEFAULT] = msgspec.field(default_factory=AcmeDns)


class VolumeBackup(_Config):
    """Backups of the cluster and of the volumes of the storage class `local`, with restic."""

    # A directory that all machines mount from elsewhere (`/mnt/backup`), a bucket (`s3:https://HOST/BUCKET`) or a
    # directory on an SSH server (`sftp:USER@HOST:/PATH`). Empty disables backups.
    destination: str = ""
    # The Secret in kube-system with `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY` for a bucket, or with
    # `ssh-privatekey` and `known_hosts` for SFTP.
    credentials_secret: str = "volume-backup-credentials"  # noqa: S105 - a name
    # When every claim is backed up, written as for a CronJob, in UTC. `never`: only on request.
    schedule: str = "@daily"
    # How many of a claim's newest backups are kept.
    keep_last: Annotated[int, msgspec.Meta(ge=1, le=10_000)] = 5
    # For how many days the last backup of each is kept as well.
    keep_daily: Annotated[int, msgspec.Meta(ge=0, le=10_000)] = 7
    # The same for weeks.
    keep_weekly: Annotated[int, msgspec.Meta(ge=0, le=10_000)] = 4
    # The same for months.
    keep_monthly: Annotated[int, msgspec.Meta(ge=0, le=10_000)] = 6
    # When the next thirteenth of the backups is read back, written like `schedule`.
    check_schedule: Annotated[str, OMIT_DEFAULT] = "@weekly"


class AlertSilence(_Config):
    """No new alerts and no reminders are sent for the findings that match in every part that is given."""

    # A finding's reason, such as `NodeLost`.
    reason: str = ""
    # The namespace of its object.
    namespace: str = ""
    # Its object, such as `deployment/web` or `node/n1`.
    object: str = ""
    # When the silence expires, such as `"2030-01-31T18:00:00Z"`; empty for never.
    until: str = ""
    # A note for others.
    comment: str = ""


class Alerts(_Config):
    """Messages about what is wrong with the cluster."""

    # A Secret in kube-system with an Apprise URL in each key; the key `heartbeat` has the URL of an outside monitor.
    # Empty disables alerts.
    secret: str = ""
    # How long a finding must last before it is sent.
    delay: Annotated[float, msgspec.Meta(ge=4, le=86_400)] = 40.0
    # The time after which an alert that still fires is sent again; 0 for never.
    repeat_interval: Annotated[float, msgspec.Meta(ge=0, le=1e9)] = 86_400.0
    # How long a machine may be away without an alert, if it was shut down in order or is cordoned.
    maintenance_timeout: Annotated[float, msgspec.Meta(ge=0, le=86_400)] = 600.0
    # Whether messages have the last lines of a failing container's output, which may hold secrets.
    container_output: bool = False
    # Silences by name; `kybern alert silence` adds one.
    silences: dict[str, AlertSilence] = msgspec.field(default_factory=dict)


class Reboots(_Config):
    """When machines reboot by themselves, one at a time, if they have a new kernel or /run/reboot-required."""

    # The hours in which a reboot may begin, such as `03:00-05:00`; they may span midnight. Empty: only on request.
    hours: str = ""
    # The days on which those hours start, such as `[sat, sun]`. Empty for every day.
    days: list[str] = msgspec.field(default_factory=list)
    # The time zone of both, such as `Europe/Berlin`.
    time_zone: str = "UTC"
    # How long a machine may take to come back before reboots stop, and how long one may wait before that is a finding.
    timeout: Annotated[float, msgspec.Meta(ge=10, le=86_400)] = 600.0


class Cluster(_Config):
    """Settings that must be the same on every host of a cluster. `kybern config set` overrides them on all hosts."""

    # The cluster's name in kubeconfigs and CA certificates.
    name: str = "kybern"
    # The range of pod addresses. It must not overlap `service_cidr` or the hosts' network.
    pod_cidr: str = "10.244.0.0/16"
    # The prefix length of each node's part of `pod_cidr`.
    node_cidr_bits: Annotated[int, msgspec.Meta(ge=8, le=30)] = 24
    # The range of Service addresses. It must not overlap `pod_cidr` or the hosts' network.
    service_cidr: str = "10.96.0.0/16"
    # The IP address of the cluster DNS, within `service_cidr`.
    dns_address: str = "10.96.0.10"
    # The IPv6 range of pods in a dual-stack cluster, such as `fd00:10:244::/112`; empty for none.
    pod_cidr_v6: str = ""
    # The IPv6 range of Services in a dual-stack cluster, such as `fd00:10:96::/112`; empty for none.
    service_cidr_v6: str = ""
    # The DNS domain of the cluster: a Service is `NAME.NAMESPACE.svc.DOMAIN`.
    domain: str = "cluster.local"
    # The lowest node port that a Service can get.
    node_port_first: NodePortNumber = 30000
    # The highest node port that a Service can get.
    node_port_last: NodePortNumber = 32767
    # Where Services of type LoadBalancer get addresses: from ranges of the hosts' network that nobody else uses
    # (`192.168.1.240-192.168.1.250` or `192.168.1.240/28`), which nodes announce by ARP. `nodes`: the nodes' own
    # addresses. Empty: another program assigns them.
    load_balancer_addresses: list[str] = msgspec.field(default_factory=lambda: [NODES_OWN])
    # With `auto`, a public IPv4 address on a node's interface is its ExternalIP, and load balancers answer there. With
    # `never` they do not.
    public_addresses: Annotated[Literal["auto", "never"], OMIT_DEFAULT] = "auto"
    # Public IPv4 addresses by node, instead of those on its interfaces: `{n1: 203.0.113.7}`. `none` gives a node none.
    # They apply whatever `public_addresses` says. An empty value withdraws an entry of the masters' files.
    public_address_of: Annotated[dict[str, str], OMIT_DEFAULT] = msgspec.field(default_factory=dict)
    # Whether the Ingress proxy also listens on the nodes' IPv6 addresses. With `pod_cidr_v6` it always does.
    ingress_ipv6: Annotated[bool, OMIT_DEFAULT] = True
    # `external`: a cloud's own cloud-controller-manager initializes nodes and makes load balancers. Or the socket of a
    # provider (kybern.v1.CloudProvider) on every master: `unix:///run/cloud.sock`. Empty for bare machines.
    cloud_provider: str = ""
    # How packets get to the pods of other nodes. `auto`: by the first that works of WireGuard, a route and VXLAN;
    # `vxlan`: through VXLAN; `direct`: only by routes; `wireguard`: always encrypted. With all of these, traffic across
    # NAT is WireGuard. `cni`: a CNI plugin wires the pods and connects the nodes.
    pod_transport: Literal["auto", "vxlan", "direct", "wireguard", "cni"] = "auto"
    # The UDP port of VXLAN between nodes.
    vxlan_port: NodePortNumber = 4789
    # The UDP port of WireGuard between nodes.
    wireguard_port: NodePortNumber = 51820
    # How often a node sends a heartbeat. Beyond 500 nodes the interval grows with the cluster, up to 15 s.
    node_lease_interval: Annotated[float, msgspec.Meta(ge=0.1, le=1e9)] = 2.0
    # How long a node may go without a heartbeat or a renewal of its Lease before it is NotReady. Beyond 500 nodes it
    # grows with the cluster, up to 45 s. It must be longer than a change of the store's leader takes.
    node_grace_period: Annotated[float, msgspec.Meta(ge=0.5, le=1e9)] = 8.0
    # How long pods without their own toleration stay on a NotReady or unreachable node. If unset: 300 s, and
    # stateless replicas get a replacement at once (after 60 s if the node itself reports NotReady).
    default_toleration_seconds: Annotated[int, msgspec.Meta(ge=0, le=_MAX_INT64)] | None = None
    # How long a leader's Lease is valid without renewal (scheduler and controllers). Beyond 1,000 nodes or
    # 30,000 pods the leader adds up to 20 s. A cluster's only master adds 60 s.
    leader_lease: Annotated[float, msgspec.Meta(ge=0.5, le=86_400)] = 5.0
    # How long events are kept.
    event_ttl: Seconds = 3600.0
    # Where nodes keep the volumes of the storage class `local`.
    volumes_dir: str = "/var/lib/kybern/volumes"
    # How long the files of a deleted claim stay in the node's trash, unless space is low. 0 deletes at once.
    volume_trash_ttl: Annotated[float, msgspec.Meta(ge=0, le=1e9), OMIT_DEFAULT] = 259_200.0
    # TCP and UDP ports of the hosts that no Service or hostPort may take, besides those of Kybern itself. A program of
    # a host keeps its port anyway while it listens; a port in this list is kept also while the program is down.
    reserved_ports: Annotated[list[NodePortNumber], OMIT_DEFAULT] = msgspec.field(default_factory=lambda: [22])
    # Stub domains and host entries of the cluster DNS.
    dns: Annotated[ClusterDns, OMIT_DEFAULT] = msgspec.field(default_factory=ClusterDns)
    # Mirrors, CAs and logins by registry, as images name it: `docker.io`, `registry.example.org:5000`. The mirrors of
    # `*` serve every registry that has none of its own.
    registries: Annotated[dict[str, ImageRegistry], OMIT_DEFAULT] = msgspec.field(default_factory=dict)
    # The built-in proxy for Ingresses and Gateways.
    ingress: Annotated[ClusterIngress, OMIT_DEFAULT] = msgspec.field(default_factory=ClusterIngress)
    # Automatic HTTPS.
    acme: Annotated[Acme, OMIT_DEFAULT] = msgspec.field(default_factory=Acme)
    # Where and when volumes are backed up.
    volume_backup: Annotated[VolumeBackup, OMIT_DEFAULT] = msgspec.field(default_factory=VolumeBackup)
    # With `auto`, a pod that writes during a backup is paused for at most 4 s at a time, to make it consistent.
    volume_backup_pause: Annotated[Literal["auto", "never"], OMIT_DEFAULT] = "auto"
    # With `strict`, a tenant's restore or import uses only nodes that are known to be open to the namespace's pods.
    # With `lenient`, it uses all that are not known to be closed.
    tenant_placement: Annotated[Literal["strict", "lenient"], OMIT_DEFAULT] = "strict"
    # With `docker`, a pod that names no seccomp profile gets the runtime's default one, as with the kubelet's
    # `seccompDefault`, and on containerd needs no root for ports below 1024. Its limit on open files is at most
    # 1,048,576. With `runtime`, each runtime decides.
    pod_confinement: Annotated[Literal["docker", "runtime"], OMIT_DEFAULT] = "docker"
    # The longest life of a requested token, at least an hour; longer requests are shortened. 0 sets no maximum.
    # Token Secrets and a pod's default token last as long as their object.
    max_token_ttl: Annotated[float, msgspec.Meta(ge=0, le=1 << 32), OMIT_DEFAULT] = 365 * 86_400.0
    # How many of each repository's newest pushed images stay although nothing names them. 5000 keeps all.
    image_keep_last: Annotated[int, msgspec.Meta(ge=1, le=MAX_IMAGES), OMIT_DEFAULT] = 10
    # How long an older pushed image stays after the last workload has stopped using it.
    image_ttl: Annotated[float, msgspec.Meta(ge=0, le=1e9), OMIT_DEFAULT] = 259_200.0
    # For how many days the backups of a deleted namespace or claim stay, and a user whose kubeconfig has expired.
    # 36500 keeps them.
    leftover_days: Annotated[int, msgspec.Meta(ge=1, le=KEEP_LEFTOVERS), OMIT_DEFAULT] = 90
    # Who is told when something is wrong.
    alerts: Annotated[Alerts, OMIT_DEFAULT] = msgspec.field(default_factory=Alerts)
    # The time window for automatic reboots.
    reboots: Annotated[Reboots, OMIT_DEFAULT] = msgspec.field(default_factory=Reboots)
    # An unused IPv4 address of the masters' network, at which one working master serves the API. Empty for none.
    virtual_address: Annotated[str, OMIT_DEFAULT] = ""
    # The networks whose machines may reach pods and cluster IPs by routing to a node, and use a node as a router:
    # `[192.168.1.0/24]`.
    trusted_networks: Annotated[list[str], OMIT_DEFAULT] = msgspec.field(default_factory=list)
    # Whether this cluster was restored from a backup and does not replace the original yet. `kybern backup restore`
    # sets it, and `kybern backup take-over` ends it.
    drill: Annotated[bool, OMIT_DEFAULT] = False

    @property
    def stated_addresses(self) -> dict[str, str]:
        """The entries of `public_address_of` that are not withdrawn."""
        return {node: text for node, text in self.public_address_of.items() if text}


class StoreConfig(_Config):
    """`kybern-store`: one member of the Raft group."""

    # This member's name in `members`.
    name: str
    # The folder for its Raft log and snapshots.
    data_dir: Path
    # Where it listens for clients; also the address that it advertises.
    client_address: str
    # Where it listens for other members; also the address that it advertises.
    peer_address: str
    # Every member's name and peer address, including this one. It defines the group only at the first start; from then
    # on the log says who belongs to it, and a member that joins finds the others here.
    members: dict[str, str]
    # Every member's client address, for clients that ask for the member list.
    clients: dict[str, str]
    # Its certificate, as a server and as a client of other members.
    tls: Tls
    # The group's name. Members with different names refuse each other.
    cluster_name: str = "kybern"
    # `existing`: this member was added to a group that runs, and waits until the leader finds it instead of making a
    # group out of `members`. It matters only while the data directory is empty.
    initial_state: Literal["new", "existing"] = "new"
    # How often the Raft leader sends heartbeats.
    heartbeat_interval: Annotated[float, msgspec.Meta(ge=0.005, le=600)] = 0.1
    # The shortest time without a leader before a member starts an election. Values well under a second cause needless
    # elections under load.
    election_timeout_min: Annotated[float, msgspec.Meta(ge=0.05, le=600)] = 1.0
    # The longest such time; each timeout is chosen at random between the two.
    election_timeout_max: Annotated[float, msgspec.Meta(ge=0.05, le=600)] = 2.5
    # How many revisions are kept for past reads and watches.
    history_revisions: Annotated[int, msgspec.Meta(gt=0, le=_MAX_INT64)] = 10_000
    # How long revisions are kept for past reads and watches.
    history_seconds: Seconds = 300.0
    # About how many bytes of memory keys, values and their history may take. A write that exceeds it raises the alarm
    # NOSPACE: until there is room again, nothing can be added.
    quota_bytes: Annotated[int, msgspec.Meta(ge=1 << 16, le=_MAX_INT64)] = 2 * 1024**3
    # Where /metrics and /health are served, over HTTPS to members and masters; empty disables them.
    metrics_address: str = ""
    # A Raft snapshot is taken when the log has grown by this many bytes, or by the last snapshot's size if larger.
    snapshot_log_bytes: Annotated[int, msgspec.Meta(gt=0, le=_MAX_INT64)] = 64 << 20
    # A Raft snapshot is also taken when the log has grown by this many entries.
    snapshot_entries: Annotated[int, msgspec.Meta(gt=0, le=_MAX_INT64)] = 50_000
    # How many log entries are kept after a snapshot, for members that are slightly behind.
    snapshot_keep_entries: Annotated[int, msgspec.Meta(ge=0, le=_MAX_INT64)] = 5_000
    # The folder for scheduled backups, outside `data_dir`; null disables them. Members may share it. `kybern init` and
    # `kybern join` set it to `/var/lib/kybern/store-copies`.
    backup_directory: Path | None = None
    # The time between two backups.
    backup_interval_seconds: Annotated[float, msgspec.Meta(ge=0.1, le=1e9)] = 6 * 3600.0
    # How many backups this member keeps.
    backup_keep: _Count = 12
    # The daemon's own log.
    log: Logging = msgspec.field(default_factory=Logging)


class SchedulerProfile(_Config):
    """How pods that name this scheduler are placed. Plugins of your own are named as `module:Class`."""

    # The `schedulerName` that pods choose it by.
    name: str = "default-scheduler"
    # Plugins to add to the default ones.
    enabled: list[str] = msgspec.field(default_factory=list)
    # Default plugins to leave out.
    disabled: list[str] = msgspec.field(default_factory=list)
    # The relative weight of each plugin's score.
    weights: dict[str, _Weight] = msgspec.field(default_factory=dict)
    # Arguments by plugin, such as `{NodeResourcesFit: {strategy: MostAllocated}}`.
    arguments: dict[str, dict[str, Any]] = msgspec.field(default_factory=dict)


class SchedulerExtender(_Config):
    """An HTTP scheduler extender, with kube-scheduler's protocol."""

    # The extender's base URL.
    url: str
    # The path below `url` that filters nodes; empty skips the step.
    filter: str = ""
    # The path below `url` that scores nodes; empty skips the step.
    prioritize: str = ""
    # The path below `url` that binds pods; empty leaves that to the scheduler.
    bind: str = ""
    # Whether the names of the nodes are enough for it; if not, it is sent the whole Node objects.
    node_cache_capable: bool = True
    # The weight of its scores.
    weight: _Weight = 1.0
    # It is called only for pods that request one of these; for all pods if the list is empty.
    resources: list[str] = msgspec.field(default_factory=list)
    # Whether pods are scheduled without it when it fails.
    ignorable: bool = False
    # How long to wait for its response.
    timeout: Annotated[float, msgspec.Meta(gt=0, le=3600)] = 5.0


class SchedulerConfig(_Config):
    """The scheduler of a master; the same on all masters."""

    # The scheduler names that are served, each with its plugins.
    profiles: list[SchedulerProfile] = msgspec.field(default_factory=lambda: [SchedulerProfile()])
    # HTTP extenders that are asked before a pod is placed.
    extenders: list[SchedulerExtender] = msgspec.field(default_factory=list)
    # How often pods are moved to nodes that have become better for them, in seconds; never when it is not set.
    rebalance_interval: Annotated[float, msgspec.Meta(ge=0.1, le=1e9)] | None = None


class PowerOffHook(_Config):
    """A program that switches a lost machine off, so that pods that must never run twice can start elsewhere."""

    # Program and arguments; the node's name is appended. Exit code 0 means that the machine is off and stays off.
    command: Annotated[list[str], msgspec.Meta(min_length=1)]
    # How long a lost node has to come back before the program is run.
    after: Annotated[float, msgspec.Meta(ge=0, le=86400)] = 30.0
    # How long the program may run before it is killed.
    timeout: Annotated[float, msgspec.Meta(gt=0, le=3600)] = 60.0


class ControllersConfig(_Config):
    """The controllers of a master; the same on all masters."""

    # Names of controllers that do not run, such as `cronjob-controller`.
    disabled: list[str] = msgspec.field(default_factory=list)
    # The hook that fences lost nodes; null leaves fencing to the administrator.
    power_off: PowerOffHook | None = None


class Audit(_Config):
    """The audit log of the API: lines of JSON, with the policy and the events of Kubernetes (audit.k8s.io/v1)."""

    # A file of Kubernetes' kind Policy, which says what is logged.
    policy: Path
    # The file to write. Its folder must exist, and the systemd unit must allow writing there.
    log: Path
    # The size in MiB at which the file is rotated.
    max_megabytes: _Count = 100
    # How many rotated files are kept.
    backups: Annotated[int, msgspec.Meta(ge=0, le=100_000)] = 10


class MasterConfig(_Config):
    """`kybern-master`: API server, scheduler and controllers."""

    # This master's name.
    name: str
    # Where the Kubernetes REST API listens, over TLS.
    rest_address: str
    # Where the gRPC API listens, for nodes and other masters.
    grpc_address: str
    # The client addresses of the store's members.
    store: list[str]
    # Server certificate; client certificates are checked against its `ca`.
    tls: Tls
    # Client certificate for the store.
    store_tls: Tls
    # Client certificate for node agents and other masters.
    client_tls: Tls
    # PEM key that service account tokens are signed with (the same on every master).
    service_account_key: Path
    # Further IPv4 addresses of this machine at which the REST API listens, such as a public one.
    extra_rest_addresses: Annotated[list[str], OMIT_DEFAULT] = msgspec.field(default_factory=list)
    # Where hosts join with a token, over TLS without a client certificate. Empty disables it.
    join_address: str = ""
    # The folder of `cluster.yaml` and of the CAs in `pki/`, with which this master issues certificates; if null, it
    # issues none. A master that joins is written into the files there.
    issuing_dir: Path | None = None
    # Settings that are the same on every host; copied from `cluster.yaml`.
    cluster: Cluster = msgspec.field(default_factory=Cluster)
    # The parts that this process runs. Without `apiserver`, it needs `api_servers`.
    components: list[Literal["apiserver", "scheduler", "controllers"]] = msgspec.field(
        default_factory=lambda: ["apiserver", "scheduler", "controllers"]
    )
    # Profiles, extenders and rebalancing.
    scheduler: SchedulerConfig = msgspec.field(default_factory=SchedulerConfig)
    # Disabled controllers and the power-off hook.
    controllers: ControllersConfig = msgspec.field(default_factory=ControllersConfig)
    # gRPC addresses of API servers, for a process that runs without one of its own.
    api_servers: list[str] = msgspec.field(default_factory=list)
    # Issuers of OpenID Connect whose tokens name users: a file of Kubernetes' kind AuthenticationConfiguration.
    authentication: Path | None = None
    # What is encrypted in the store: a file of Kubernetes' kind EncryptionConfiguration, the same on every master.
    encryption: Path | None = None
    # The audit log; null disables it.
    audit: Audit | None = None
    # The daemon's own log.
    log: Logging = msgspec.field(default_factory=Logging)
    # How many processes serve the REST port, beside the one with gRPC, the scheduler and the controllers. Each has its
    # own cache of all objects. With 0, one process does everything.
    api_workers: Annotated[int, msgspec.Meta(ge=0, le=64), OMIT_DEFAULT] = 0


class DockerRuntime(_Config, tag="docker", tag_field="kind"):
    """Containers run by a Docker engine."""

    # The engine's socket.
    endpoint: str = "unix:///var/run/docker.sock"
    # Parent of the containers' cgroups, which bounds them all; empty for `/kybern`, or `kybern.slice` with systemd.
    cgroup_parent: str = ""
    # The folder for links to containers' logs, with a subfolder per pod. A `containers` folder is created next to it.
    log_directory: Path = Path("/var/log/pods")
    # With `cluster.pod_transport: cni`: the folder of the network's configuration.
    cni_conf_dir: Path = Path("/etc/cni/net.d")
    # With `cluster.pod_transport: cni`: the folders of the plugins.
    cni_bin_dirs: tuple[Path, ...] = (Path("/opt/cni/bin"), Path("/usr/lib/cni"))


class CriRuntime(_Config, tag="cri", tag_field="kind"):
    """Containers run by containerd, CRI-O or another runtime with version 1 of the CRI."""

    # The runtime's socket. CRI-O's is `unix:///var/run/crio/crio.sock`.
    endpoint: str = "unix:///run/containerd/containerd.sock"
    # Parent of the containers' cgroups, which bounds them all; empty for `/kybern`, or `kybern.slice` with systemd.
    cgroup_parent: str = ""
    # Where containers' logs are written, a folder for each pod.
    log_directory: Path = Path("/var/log/pods")


class FakeRuntime(_Config, tag="fake", tag_field="kind"):
    """In-memory containers, for tests and simulations."""

    # Seconds that a container takes to start.
    start_seconds: Annotated[float, msgspec.Meta(ge=0, le=1e9)] = 0.1


class IngressProxy(_Config):
    """A proxy for Ingresses, on all addresses of the host."""

    # The port for HTTP.
    http_port: NodePortNumber = 80
    # The port for HTTPS.
    https_port: NodePortNumber = 443


class KeptLogs(_Config):
    """The logs of deleted pods and of containers' earlier runs."""

    # How many bytes all of them may take; 0 keeps none. One container's may take a sixteenth, and 10 MiB at most.
    max_bytes: Annotated[int, msgspec.Meta(ge=0, le=4 * 1024**3)] = 256 * 1024**2
    # How long a log is kept after its container was removed.
    max_age_seconds: Seconds = 3 * 86400.0


class NodeConfig(_Config):
    """`kybern-node`: agent, service routing and DNS."""

    # The name of this host's Node.
    name: str
    # The IP address, without a port, at which other hosts reach this one.
    address: str
    # Where the agent listens for masters and metrics scrapers.
    agent_address: str
    # gRPC addresses of all masters.
    masters: list[str]
    # This node's certificate, for both directions.
    tls: Tls
    # The folder for the agent's state and the pods' files.
    data_dir: Path
    # The container runtime.
    runtime: DockerRuntime | CriRuntime | FakeRuntime = msgspec.field(default_factory=DockerRuntime)
    # Settings that are the same on every host; copied from `cluster.yaml`.
    cluster: Cluster = msgspec.field(default_factory=Cluster)
    # Labels for the Node. Roles and most others in Kubernetes' domains need the cluster file or `kubectl label`: a
    # new node does not start with one, and a node in use runs without it.
    labels: dict[str, str] = msgspec.field(default_factory=dict)
    # How many pods may run here.
    max_pods: _Count = 110
    # Resources that a cgroup keeps for the host itself, as Kubernetes quantities (`cpu`, `memory`).
    reserved: dict[str, str] = msgspec.field(default_factory=dict)
    # Below these thresholds, pods are evicted and DiskPressure or MemoryPressure is reported. Same format as kubelet.
    eviction: dict[str, str] = msgspec.field(
        default_factory=lambda: {"memory.available": "100Mi", "nodefs.available": "10%", "imagefs.available": "15%"}
    )
    # A folder of static pods, one in each file, which run even without the API.
    static_pods: Path | None = None
    # Where storage drivers (CSI) look for a kubelet's folders; their manifests name it too.
    kubelet_dir: Path = Path("/var/lib/kubelet")
    # The most that pods get of their grace periods at host shutdown. Critical pods, if any, keep up to a third.
    shutdown_grace_seconds: Seconds = SHUTDOWN_GRACE
    # Name servers that the cluster DNS forwards to; empty for those of the host's resolv.conf.
    upstream_dns: list[str] = msgspec.field(default_factory=list)
    # The Service routing backend. With many Services, `nftables` applies changes faster.
    service_routing: Literal["iptables", "nftables"] = "iptables"
    # Serve Ingresses here, with HAProxy (which must be installed); `{}` for the usual ports.
    ingress: IngressProxy | None = None
    # How many pods are started at once. A Docker engine copes well with 4 to 8.
    parallel_starts: _Count = 4
    # Whether the agent runs the pod network, Service routing and DNS. Switch it off only in tests.
    network: bool = True
    # The daemon's own log.
    log: Logging = msgspec.field(default_factory=Logging)
    # The logs of deleted pods.
    kept_logs: Annotated[KeptLogs, OMIT_DEFAULT] = msgspec.field(default_factory=KeptLogs)
    # Sysctls beyond the kubelet's safe set that pods may set here: names, or prefixes that end in `*` (`net.core.*`).
    allowed_unsafe_sysctls: Annotated[list[str], OMIT_DEFAULT] = msgspec.field(default_factory=list)
    # Who may use an image that is on the node already. `NeverVerifyPreloadedImages`: one that was pulled with a pull
    # secret needs valid credentials of each pod. `NeverVerify`: every pod.
    image_pull_credentials_verification: Annotated[
        Literal["NeverVerifyPreloadedImages", "NeverVerify"], OMIT_DEFAULT
    ] = "NeverVerifyPreloadedImages"
