"""The catalogue of the reasons that a finding can have, with the properties that decide how each is treated.

`make docs` turns the comments below into docs/reference/findings.md. Reasons that follow each other share a comment.
A released reason never changes its spelling, because scripts and alerting rules match it.
"""

from __future__ import annotations

from typing import NewType

# This is no enum, because a daemon also passes on the findings of newer versions, whose reasons it does not know.
FindingReason = NewType("FindingReason", str)
# A property is the set of the reasons that have it. Only `_reason` adds to these sets.
_Property = set[FindingReason]

# A daemon with this fault would not come back from a restart.
BLOCKS_UPGRADE = _Property()
# A replicated volume lacks a good copy, so no machine may be taken down.
LACKS_COPY = _Property()
# No pod can start with the replicated volume.
BLOCKS_MOUNT = _Property()
# A reboot may cure this fault, so the fault does not hold up the reboot of its own machine.
REBOOT_MAY_CURE = _Property()
# No controller can work while this fault lasts.
STOPS_CONTROLLERS = _Property()
# The finding is to be expected while no controller can work.
SYMPTOM_OF_STOPPED_CONTROLLERS = _Property()
# A pod gets no node, which may be because a node is down or cordoned.
BLOCKS_SCHEDULING = _Property()
# Only a node that is down can cause the finding.
SYMPTOM_OF_NODE_DOWN = _Property()
# Somebody has asked for this state, or it is advice. The health checks leave it out when they examine an object.
INTENDED = _Property()
# Nothing that serves depends on it, so the health checks report a warning.
MINOR = _Property()
# An agent finds this fault again as soon as it has restarted.
FOUND_AT_START = _Property()
# While the finding lasts, its object cannot say what else is wrong.
HIDES_OTHER_FAULTS = _Property()
# The finding is advice, or a normal stage of a restore, and causes no alert.
NEVER_ALERTS = _Property()
# The absence of any machine may cause the finding, so it causes no alert while a machine is away on purpose.
EXCUSED_BY_MAINTENANCE = _Property()
# Each of the finding's `lines` is the path of a directory, whose name begins with its volume's name.
LISTS_DIRECTORIES = _Property()
# A pushed image is missing, which is to be expected while a restored cluster gets its images back.
LACKS_PUSHED_IMAGE = _Property()
# A webhook does not answer. The health checks delay the finding while the pods behind the webhook are starting.
ABOUT_WEBHOOK = _Property()
# The next four properties name the component at fault. The dashboard shows a line for each component.
ABOUT_CERTIFICATE = _Property()
ABOUT_MASTERS = _Property()
ABOUT_STORE = _Property()
ABOUT_STORE_BACKUP = _Property()


def _reason(name: str, *properties: _Property) -> FindingReason:
    reason = FindingReason(name)
    for members in properties:
        members.add(reason)
    return reason


# ## Unknown

# A check failed, was not reached, or got no answer. There may be more findings about its object.
NOT_CHECKED = _reason("NotChecked")
# A node's annotation `kybern.io/findings` cannot be read.
REPORT_UNREADABLE = _reason("ReportUnreadable")

# ## Masters and the store

# The store has no leader, so nothing can be changed. Running pods go on.
NO_QUORUM = _reason("NoQuorum", ABOUT_STORE)
# A master does not answer. If its machine is off, this also stands for its member of the store and its node.
MASTER_DOWN = _reason("MasterDown", REBOOT_MAY_CURE, HIDES_OTHER_FAULTS, ABOUT_MASTERS)
# A master runs but fails `/readyz`: it is starting, or does not reach the store.
MASTER_NOT_READY = _reason("MasterNotReady", REBOOT_MAY_CURE, ABOUT_MASTERS)
# No master runs the controllers.
NO_LEADER = _reason("NoLeader", STOPS_CONTROLLERS, ABOUT_MASTERS)
# The cluster has two masters, and needs both. A single master is no finding.
NO_SPARE_MASTER = _reason("NoSpareMaster")
# A daemon or the virtual address does not serve, seen from the host of `kybern status`.
DAEMON_DOWN = _reason("DaemonDown")
# A member does not answer, or does not reach the leader.
STORE_MEMBER_DOWN = _reason("StoreMemberDown", REBOOT_MAY_CURE, HIDES_OTHER_FAULTS, ABOUT_STORE)
STORE_MEMBER_CUT_OFF = _reason("StoreMemberCutOff", REBOOT_MAY_CURE, ABOUT_STORE)
# A master has begun to join and has no vote.
STORE_LEARNER = _reason("StoreLearner", ABOUT_STORE)
# The store answers a master, but most requests take more than half a second.
STORE_SLOW = _reason("StoreSlow", ABOUT_STORE)
# A member's disk has less than 15 % and less than 10 GiB free.
STORE_DISK_FILLING = _reason("StoreDiskFilling", ABOUT_STORE)
# A member's disk is full, or is read-only, fails or hangs.
STORE_DISK_FULL = _reason("StoreDiskFull", BLOCKS_UPGRADE, ABOUT_STORE)
STORE_DISK_FAILING = _reason("StoreDiskFailing", BLOCKS_UPGRADE, ABOUT_STORE)
# A running member's files are deleted, or their disk is detached.
STORE_DATA_GONE = _reason("StoreDataGone", BLOCKS_UPGRADE, ABOUT_STORE)
# By its trend, the store reaches its quota within two weeks.
STORE_FULL_SOON = _reason("StoreFullSoon", ABOUT_STORE)
# The store uses over 80 % of its quota, or has reached it.
STORE_FILLING = _reason("StoreFilling", ABOUT_STORE)
STORE_FULL = _reason("StoreFull", STOPS_CONTROLLERS, ABOUT_STORE)
# Another alarm of the store is on.
STORE_ALARM = _reason("StoreAlarm", ABOUT_STORE)
# A member's scheduled backup fails, or the newest is older than two intervals.
STORE_BACKUP_FAILING = _reason("StoreBackupFailing", ABOUT_STORE_BACKUP)
STORE_BACKUP_OLD = _reason("StoreBackupOld", ABOUT_STORE_BACKUP)
# A certificate of a master has a quarter of its lifetime left, a CA 90 days, or one in the chain of an Ingress or a
# Gateway 21 days. A node's certificate has under 30 days left; critical under 7.
CERTIFICATE_EXPIRING = _reason("CertificateExpiring", FOUND_AT_START, ABOUT_CERTIFICATE)
# Such a certificate cannot be used.
CERTIFICATE_EXPIRED = _reason("CertificateExpired", BLOCKS_UPGRADE, ABOUT_CERTIFICATE)
# A [user's kubeconfig](../access.md#when-a-kubeconfig-expires) expires within 30 days, or has within the last 30.
USER_EXPIRING = _reason("UserExpiring")
# A certificate is not valid yet, or a master cannot read its own.
CERTIFICATE_NOT_YET_VALID = _reason("CertificateNotYetValid", BLOCKS_UPGRADE, ABOUT_CERTIFICATE)
CERTIFICATE_UNREADABLE = _reason("CertificateUnreadable", BLOCKS_UPGRADE, ABOUT_CERTIFICATE)
# A master's clock differs from the others' by more than 5 s; critical from 60 s. A node's clock differs from the
# master's by more than 10 s.
CLOCK_SKEW = _reason("ClockSkew", REBOOT_MAY_CURE)
# The daemons run different versions.
VERSION_SKEW = _reason("VersionSkew")
# A master or a node has other cluster settings than most masters.
SETTINGS_DIFFER = _reason("SettingsDiffer")
# A machine of the cluster from which this one was restored is turned away.
ORIGINAL_MACHINE = _reason("OriginalMachine")
# A controller keeps failing on some objects.
RECONCILE_FAILS = _reason("ReconcileFails")
# A controller or the scheduler keeps crashing.
CONTROLLER_CRASHING = _reason("ControllerCrashing")
# A daemon cannot list or watch a kind.
CANNOT_WATCH = _reason("CannotWatch")
# An internal error made a daemon miss a change.
CHANGE_MISSED = _reason("ChangeMissed")
# Stored objects cannot be decrypted or decoded.
OBJECTS_UNREADABLE = _reason("ObjectsUnreadable", BLOCKS_UPGRADE)
# A CustomResourceDefinition is stored but not served.
DEFINITION_NOT_SERVED = _reason("DefinitionNotServed")
# The cluster's own roles, Services or API endpoints cannot be written, or a migration of stored objects fails.
BOOTSTRAP_FAILS = _reason("BootstrapFails")
# A webhook or policy with failurePolicy Ignore fails, or the webhook's Service leads nowhere.
ADMISSION_SKIPPED = _reason("AdmissionSkipped", EXCUSED_BY_MAINTENANCE, ABOUT_WEBHOOK)
# The server of an APIService does not answer.
EXTENSION_UNAVAILABLE = _reason("ExtensionUnavailable", EXCUSED_BY_MAINTENANCE)
# Pods are placed without a scheduler extender.
EXTENDER_IGNORED = _reason("ExtenderIgnored")
# The audit log cannot be written; is too slow.
AUDIT_LOG_FAILING = _reason("AuditLogFailing")
AUDIT_EVENTS_DROPPED = _reason("AuditEventsDropped")
# An API worker is not replaced; keeps ending.
API_WORKER_DOWN = _reason("ApiWorkerDown")
API_WORKER_CRASHING = _reason("ApiWorkerCrashing")
# `kybern cluster replace-ca` has not finished, or a node has missed it.
CA_REPLACEMENT_UNFINISHED = _reason("CaReplacementUnfinished")
# A daemon refuses its changed certificate files.
CERTIFICATE_NOT_LOADED = _reason("CertificateNotLoaded", ABOUT_CERTIFICATE)
# An approved CertificateSigningRequest waits for the CA's key.
CERTIFICATE_NOT_SIGNED = _reason("CertificateNotSigned", ABOUT_CERTIFICATE)
# An OIDC issuer's keys cannot be fetched.
ISSUER_UNREACHABLE = _reason("IssuerUnreachable")
# A master cannot record new masters in its files.
MASTER_LIST_STALE = _reason("MasterListStale", ABOUT_MASTERS)
# A master gets no answer from Ready nodes.
NODE_UNREACHABLE = _reason("NodeUnreachable")
# A master cannot take the address; nobody answers there, or certificates lack it.
VIRTUAL_ADDRESS_FAILED = _reason("VirtualAddressFailed")
VIRTUAL_ADDRESS_UNUSABLE = _reason("VirtualAddressUnusable")
# No account with the CA; certificates of a namespace are not issued.
ACME_ACCOUNT_FAILS = _reason("AcmeAccountFails")
ACME_ORDER_FAILS = _reason("AcmeOrderFails")
# The [DNS provider](../https.md#get-a-certificate-for-a-wildcard-or-an-internal-site-dns-challenge) cannot be used; TXT
# records of challenges could not be deleted.
ACME_DNS_FAILS = _reason("AcmeDnsFails")
ACME_RECORDS_LEFT = _reason("AcmeRecordsLeft")
# A master lacks dns-lexicon, which the setting `acme.dns.provider` needs.
DNS_LIBRARY_MISSING = _reason("DnsLibraryMissing")
# A pushed image has one copy; none on a Ready node; unused layers stay.
IMAGE_COPY_MISSING = _reason("ImageCopyMissing", EXCUSED_BY_MAINTENANCE)
IMAGE_LAYERS_MISSING = _reason("ImageLayersMissing", EXCUSED_BY_MAINTENANCE, LACKS_PUSHED_IMAGE)
IMAGES_NOT_COLLECTED = _reason("ImagesNotCollected")
# Old builds pile up, because `image_keep_last` keeps [all pushed images](../images.md#old-builds).
IMAGE_RETENTION_OFF = _reason("ImageRetentionOff")
# Old builds stay until the cluster's next backup.
IMAGE_EXPIRY_WAITING = _reason("ImageExpiryWaiting")
# The cluster holds 90 % of the 5,000 pushed images that it can.
IMAGE_CATALOG_FILLING = _reason("ImageCatalogFilling")
# By its trend, the cluster reaches that limit within two weeks.
IMAGE_CATALOG_FULL_SOON = _reason("ImageCatalogFullSoon")

# ## Nodes

# The masters hear nothing from the node. Only a warning if it is cordoned.
NODE_LOST = _reason("NodeLost", HIDES_OTHER_FAULTS)
# The node says that it cannot run pods and names no cause below, or has never reported.
NODE_NOT_READY = _reason("NodeNotReady")
NODE_NEVER_READY = _reason("NodeNeverReady")
# It is running out of memory, disk space or process numbers.
NODE_PRESSURE = _reason("NodePressure")
# [Two machines have one name](../troubleshooting.md#two-machines-with-one-name).
DUPLICATE_NODE = _reason("DuplicateNode")
NODE_CONTESTED = _reason("NodeContested")
# The node's Ingress proxy does not listen, or does not answer.
INGRESS_PROXY_DOWN = _reason("IngressProxyDown")
# It listens, but a request to the node's address gets no answer.
INGRESS_PROXY_SILENT = _reason("IngressProxySilent")
# The node's [firewall](../firewall.md) keeps visitors from its Ingress proxy. An Ingress or a Gateway has this
# finding if that holds for all of its nodes.
INGRESS_PORT_CLOSED = _reason("IngressPortClosed")
# The [cloud's controller](../cloud.md) has not initialized the node for a minute.
NODE_AWAITS_CLOUD = _reason("NodeAwaitsCloud")
# The node has another address or system UUID than when the cloud identified it, so it may be another machine.
PROVIDER_ID_OUTDATED = _reason("ProviderIdOutdated")
# The Service [in front of the Ingress proxies](../cloud.md#put-one-load-balancer-in-front-of-all-sites) has a wrong
# port or policy.
PROXY_SERVICE_INVALID = _reason("ProxyServiceInvalid")
# The power-off hook has failed for a lost node.
POWER_OFF_FAILED = _reason("PowerOffFailed")
# The node cannot keep the logs of deleted pods.
LOGS_NOT_KEPT = _reason("LogsNotKept")
# The container runtime does not answer, or lists no containers.
RUNTIME_DOWN = _reason("RuntimeDown")
# The runtime answers, but starts no sandbox, not even a plain one.
SANDBOXES_FAIL = _reason("SandboxesFail")
# A disk that pods need is read-only, fails or hangs.
DISK_NOT_WRITABLE = _reason("DiskNotWritable", FOUND_AT_START)
# Under 15 % of a disk's bytes or inodes are free; critical under 3 %.
DISK_FILLING = _reason("DiskFilling")
# By [its trend](../troubleshooting.md#two-weeks-ahead), a disk is full within two weeks, or pushed images take more of
# it than is left.
DISK_FULL_SOON = _reason("DiskFullSoon")
# A claim's file system is filling up (about the claim).
VOLUME_FILLING = _reason("VolumeFilling")
# The same for a disk that several claims share.
VOLUME_DISK_FILLING = _reason("VolumeDiskFilling")
# A claim's file system hangs, fails or has turned read-only, or its folder is gone (about the claim).
VOLUME_FAILING = _reason("VolumeFailing")
# A running pod's ConfigMap, Secret, token or certificate is not refreshed (about the pod).
VOLUME_STALE = _reason("VolumeStale")
# The certificate on disk has expired, or does not fit its key or CA. For an Ingress, the proxy cannot use the
# certificate of one of its hosts.
CERTIFICATE_UNUSABLE = _reason("CertificateUnusable", BLOCKS_UPGRADE, ABOUT_CERTIFICATE)
# The node is connected, but does not learn of changes.
NODE_NOT_FOLLOWING = _reason("NodeNotFollowing")
# The agent's version cannot read an object.
OBJECT_UNREADABLE = _reason("ObjectUnreadable")
# The API refuses the status that the node writes.
NODE_STATUS_REFUSED = _reason("NodeStatusRefused")
POD_STATUS_REFUSED = _reason("PodStatusRefused")
# The Node lacks labels of `node.yaml`, because the API does not take them from a node.
NODE_LABELS_REFUSED = _reason("NodeLabelsRefused")
# No packets get through between the pods of two nodes, or they take over 0.6 s there and back.
POD_NETWORK_BROKEN = _reason("PodNetworkBroken")
# Only small ones do.
LARGE_PACKETS_LOST = _reason("LargePacketsLost")
# The node does not forward its pods' packets.
POD_TRAFFIC_BLOCKED = _reason("PodTrafficBlocked")
# The node reaches the masters, but not by way of their Service.
SERVICES_UNREACHABLE = _reason("ServicesUnreachable")
# Pods get no answer from the cluster DNS, or it cannot listen.
CLUSTER_DNS_UNREACHABLE = _reason("ClusterDnsUnreachable")
CLUSTER_DNS_DOWN = _reason("ClusterDnsDown")
# No upstream name server answers, or none of a stub domain; or they answer all that pods ask with errors.
UPSTREAM_DNS_DOWN = _reason("UpstreamDnsDown")
STUB_DNS_DOWN = _reason("StubDnsDown")
# Rules or routes cannot be written.
SERVICE_RULES_STALE = _reason("ServiceRulesStale")
POLICY_RULES_STALE = _reason("PolicyRulesStale")
PERIMETER_RULES_STALE = _reason("PerimeterRulesStale")
ROUTES_STALE = _reason("RoutesStale")
# Pods can forge their source address.
SOURCES_UNCHECKED = _reason("SourcesUnchecked")
# An entry of `public_address_of` names no node, or another machine's address.
PUBLIC_ADDRESS_IGNORED = _reason("PublicAddressIgnored")
# No route leads to another node's pods.
ROUTE_MISSING = _reason("RouteMissing")
# A tunnel that the node needs cannot be made.
TUNNEL_FAILED = _reason("TunnelFailed")
# Pods' traffic is clear text because WireGuard has stopped working. Or it still crosses public addresses, because
# WireGuard is missing or blocked; that stops at the next reboot.
POD_TRAFFIC_UNENCRYPTED = _reason("PodTrafficUnencrypted")
# No interface has the node's address.
NODE_ADDRESS_GONE = _reason("NodeAddressGone")
# The node has no usable range for its pods.
POD_RANGE_MISSING = _reason("PodRangeMissing")
# The node cannot take a load balancer's address.
LOAD_BALANCER_ADDRESS_NOT_HELD = _reason("LoadBalancerAddressNotHeld")
# Another program has a Service's `healthCheckNodePort`, or port 10256 in a cloud.
HEALTH_CHECK_PORT_TAKEN = _reason("HealthCheckPortTaken")
# The table of tracked connections is 90 % full.
CONNTRACK_FILLING = _reason("ConntrackFilling")
# The kernel lacks a module that Services need.
UDP_FLOWS_STALE = _reason("UdpFlowsStale")
SCTP_UNSUPPORTED = _reason("SctpUnsupported")
# A CNI plugin does not release addresses.
CNI_ADDRESSES_LEAK = _reason("CniAddressesLeak")
# The proxy runs, but takes no new configuration.
INGRESS_STALE = _reason("IngressStale")
# The proxy serves an old table, or runs although it is off.
PROXY_TABLE_UNREADABLE = _reason("ProxyTableUnreadable")
PROXY_NOT_STOPPED = _reason("ProxyNotStopped")
# Sites do not answer on [IPv6](../ingress.md#ipv6), because another program has the port there.
PROXY_IPV6_TAKEN = _reason("ProxyIPv6Taken")
# The kernel has no memory cgroup.
MEMORY_LIMITS_IGNORED = _reason("MemoryLimitsIgnored")
# Pods are not kept out of the reserved memory.
RESERVED_NOT_ENFORCED = _reason("ReservedNotEnforced")
# systemd or the kernel refuses a setting of the pods' cgroups, or does not keep it.
CGROUP_SETTING_REFUSED = _reason("CgroupSettingRefused")
# The reserved memory leaves pods so little that they are not held to it.
RESERVED_TOO_LARGE = _reason("ReservedTooLarge", FOUND_AT_START)
# Pods from before an upgrade use more than is allocatable.
PODS_OVER_ALLOCATABLE = _reason("PodsOverAllocatable")
# A container has 90 % of the processes and threads that it may have.
PROCESS_LIMIT_REACHED = _reason("ProcessLimitReached")
# In the last ten minutes, a node without free memory has evicted a pod, or killed a container that has no limit.
NODE_MEMORY_EXHAUSTED = _reason("NodeMemoryExhausted")
# A container writes more than 10 MiB of log a minute.
LOG_FLOOD = _reason("LogFlood", NEVER_ALERTS)
# Programs wait for a node's disk for 40 % of the time, and this container writes most.
DISK_BUSY = _reason("DiskBusy", NEVER_ALERTS)
# A node is running out of open files, terminals, or root's inotify instances or watches.
KERNEL_TABLE_FULL = _reason("KernelTableFull")
# The node cannot measure what is free.
EVICTION_FAILING = _reason("EvictionFailing")
# A pod's containers or files cannot be removed.
POD_NOT_REMOVED = _reason("PodNotRemoved")
POD_FILES_NOT_REMOVED = _reason("PodFilesNotRemoved")
# A static pod's file is invalid, or the API does not show the pod.
STATIC_POD_INVALID = _reason("StaticPodInvalid")
MIRROR_POD_REFUSED = _reason("MirrorPodRefused")
# Devices are not offered, or a device or storage plugin cannot register.
DEVICES_UNHEALTHY = _reason("DevicesUnhealthy")
DEVICE_PLUGIN_REFUSED = _reason("DevicePluginRefused")
DEVICE_PLUGINS_UNSERVED = _reason("DevicePluginsUnserved")
PLUGIN_NOT_REGISTERED = _reason("PluginNotRegistered")
# Log collectors miss containers.
LOG_LINKS_MISSING = _reason("LogLinksMissing")
# A setting waits for a restart, or the stored settings cannot be used (any daemon).
SETTINGS_PENDING = _reason("SettingsPending", FOUND_AT_START)
SETTINGS_UNUSABLE = _reason("SettingsUnusable", FOUND_AT_START)
# A [restore of the store](../recovery.md#restore-a-snapshot) has brought back a shorter time in the trash, or fewer
# backups to keep. The longer retention holds until you set the setting again (any daemon).
RETENTION_UNCONFIRMED = _reason("RetentionUnconfirmed")
# Backups do not expire and unused layers of pushed images stay, until each node has been compared with a store that
# may have been restored.
PURGES_WAITING = _reason("PurgesWaiting", EXCUSED_BY_MAINTENANCE)
# A part of a daemon keeps crashing.
PART_CRASHING = _reason("PartCrashing")
POD_WORKER_CRASHING = _reason("PodWorkerCrashing")
# A claim that is a directory holds 85 % of its size, which nothing enforces (about the claim).
CLAIM_FILLING = _reason("ClaimFilling")

# ## Pods that are not created or placed

# A ResourceQuota or a LimitRange refuses them.
QUOTA_EXCEEDED = _reason("QuotaExceeded")
QUOTA_NEEDS_AMOUNTS = _reason("QuotaNeedsAmounts")
LIMIT_RANGE = _reason("LimitRange")
# A pod security standard, an admission policy or a webhook refuses them.
POD_SECURITY = _reason("PodSecurity")
POLICY_REFUSES = _reason("PolicyRefuses")
WEBHOOK_REFUSES = _reason("WebhookRefuses")
# An admission webhook, or the conversion webhook of a CustomResourceDefinition, cannot be reached: its Service is
# missing or has no ready pods, or its calls have failed for 45 s. `kybern status` reports a missing Service only some
# 50 s after the configuration was created. Failed calls count until one passes, its configuration changes, or none has
# been made for five minutes.
WEBHOOK_FAILS = _reason("WebhookFails", EXCUSED_BY_MAINTENANCE, ABOUT_WEBHOOK)
CONVERSION_FAILS = _reason("ConversionFails", EXCUSED_BY_MAINTENANCE, ABOUT_WEBHOOK)
# The binding of an admission policy refuses all writes that it matches, since its parameters are missing.
POLICY_PARAMS_MISSING = _reason("PolicyParamsMissing")
# The template names one that does not exist.
PRIORITY_CLASS_MISSING = _reason("PriorityClassMissing")
SERVICE_ACCOUNT_MISSING = _reason("ServiceAccountMissing")
# The namespace is being deleted, or the API gives another reason.
NAMESPACE_TERMINATING = _reason("NamespaceTerminating")
REFUSED = _reason("Refused")
# The API has an internal error. At the store's quota, `StoreFull` stands for it.
API_FAILS = _reason("ApiFails", SYMPTOM_OF_STOPPED_CONTROLLERS)
# No controller has seen the last change, or the pod's scheduler does not run.
CONTROLLER_SILENT = _reason("ControllerSilent", SYMPTOM_OF_STOPPED_CONTROLLERS, MINOR)
SCHEDULER_MISSING = _reason("SchedulerMissing")
# The nodes that the pod may run on do not exist, are not ready, lack memory, disk space or a pod network, or are
# cordoned.
NO_NODES = _reason("NoNodes")
NODES_NOT_READY = _reason("NodesNotReady", BLOCKS_SCHEDULING, SYMPTOM_OF_NODE_DOWN)
NODES_CORDONED = _reason("NodesCordoned", BLOCKS_SCHEDULING)
NODE_MISSING = _reason("NodeMissing")
# Labels or taints rule out every node.
NODE_SELECTOR_MATCHES_NONE = _reason("NodeSelectorMatchesNone")
TAINT_NOT_TOLERATED = _reason("TaintNotTolerated", BLOCKS_SCHEDULING)
# No node has the resources or the host port.
LARGER_THAN_ANY_NODE = _reason("LargerThanAnyNode", BLOCKS_SCHEDULING)
NO_ROOM = _reason("NoRoom", BLOCKS_SCHEDULING)
NODES_FULL = _reason("NodesFull", BLOCKS_SCHEDULING)
PORT_TAKEN = _reason("PortTaken", BLOCKS_SCHEDULING)
# Rules about other pods rule out every node.
AFFINITY = _reason("Affinity")
ANTI_AFFINITY = _reason("AntiAffinity", BLOCKS_SCHEDULING)
TOPOLOGY_SPREAD = _reason("TopologySpread", BLOCKS_SCHEDULING)
# An extender or a plugin of the scheduler fails, or the pod's binding does. A webhook or policy that refuses the
# binding has its own finding.
SCHEDULING_FAILS = _reason("SchedulingFails")
# The scheduler gives another reason.
UNSCHEDULABLE = _reason("Unschedulable", BLOCKS_SCHEDULING)
# A workload is short of ready pods and has not advanced for a minute, and no other finding tells why. That is critical
# if it has no ready pod. Or another pod has been starting for ten minutes, or a deleted pod does not stop.
OVERDUE = _reason("Overdue", SYMPTOM_OF_STOPPED_CONTROLLERS)

# A pod that its node rejects has the reason of its status, such as OutOfcpu.


# ## Containers

# The image does not exist, or cannot be pulled.
IMAGE_MISSING = _reason("ImageMissing")
IMAGE_NAME_INVALID = _reason("ImageNameInvalid")
IMAGE_NOT_ON_NODE = _reason("ImageNotOnNode")
IMAGE_NOT_PULLED = _reason("ImageNotPulled")
# The registry wants a login, or refuses it.
IMAGE_DENIED = _reason("ImageDenied")
REGISTRY_LOGIN_REFUSED = _reason("RegistryLoginRefused")
# The node cannot use the registry.
REGISTRY_UNREACHABLE = _reason("RegistryUnreachable")
REGISTRY_CA_UNTRUSTED = _reason("RegistryCAUntrusted")
REGISTRY_CERTIFICATE_INVALID = _reason("RegistryCertificateInvalid")
REGISTRY_SETTING_WRONG = _reason("RegistrySettingWrong")
# The registry speaks plain HTTP, or allows no more pulls for now.
REGISTRY_WITHOUT_TLS = _reason("RegistryWithoutTLS")
REGISTRY_RATE_LIMITED = _reason("RegistryRateLimited")
# A mirror fails, so images come from the next one or from the registry.
MIRROR_FAILS = _reason("MirrorFails")
# A pull secret has the wrong type or cannot be read. Only a warning while pulls work without it.
PULL_SECRET_UNUSABLE = _reason("PullSecretUnusable")
# A pushed image cannot be looked up or fetched, or an image is built for other machines.
IMAGE_NOT_RESOLVED = _reason("ImageNotResolved")
IMAGE_PLATFORM_MISSING = _reason("ImagePlatformMissing")
PUSHED_IMAGE_UNAVAILABLE = _reason("PushedImageUnavailable", LACKS_PUSHED_IMAGE)
# The container needs one that does not exist.
SECRET_MISSING = _reason("SecretMissing")
CONFIG_MAP_MISSING = _reason("ConfigMapMissing")
KEY_MISSING = _reason("KeyMissing")
# The container or its sandbox cannot be created.
RUNS_AS_ROOT = _reason("RunsAsRoot")
NOT_CONFIGURED = _reason("NotConfigured")
CONTAINER_WAITS = _reason("ContainerWaits")
# Its program cannot be started.
COMMAND_MISSING = _reason("CommandMissing")
COMMAND_DENIED = _reason("CommandDenied")
NOT_STARTED = _reason("NotStarted")
# It keeps ending: with an error, without one, or killed for its memory. A restart for a new image, a resize or a reboot
# does not count.
CRASHES = _reason("Crashes")
ENDS_AT_ONCE = _reason("EndsAtOnce")
OUT_OF_MEMORY = _reason("OutOfMemory")
# A Compose service has failed, or one that others use has exited, and its `restart` does not start it again.
EXITED = _reason("Exited")
# It has gone down with its node or its runtime, as in a power cut, and has not come back or keeps doing so.
WENT_DOWN_WITH_NODE = _reason("WentDownWithNode")
# A probe or a readiness gate fails.
STARTUP_PROBE_FAILS = _reason("StartupProbeFails")
LIVENESS_PROBE_FAILS = _reason("LivenessProbeFails")
READINESS_PROBE_FAILS = _reason("ReadinessProbeFails")
READINESS_GATE = _reason("ReadinessGate")
# Somebody has frozen it with `docker pause`. With containerd, only a probe finds that.
CONTAINER_PAUSED = _reason("ContainerPaused")
# The pod's node has not picked it up. `kybern why` also says so of the node.
NODE_SILENT = _reason("NodeSilent")
# The pod has ended for good.
EVICTED = _reason("Evicted", MINOR)
DEADLINE_EXCEEDED = _reason("DeadlineExceeded")
POD_FAILED = _reason("PodFailed")
# It runs without a capability that Linux does not have, or with a variable that is not text.
UNKNOWN_CAPABILITY = _reason("UnknownCapability")
VARIABLE_NOT_TEXT = _reason("VariableNotText")
# The image of a Compose service has a `VOLUME` for which the pod has no claim.
VOLUME_NOT_KEPT = _reason("VolumeNotKept")
# A Compose service runs without something that Docker would do, such as filling a volume from the image.
UNLIKE_DOCKER = _reason("UnlikeDocker")

# ## Jobs and autoscalers

# A Job has failed. If one of its pods tells why, the finding has that reason.
JOB_BACKOFF_LIMIT_EXCEEDED = _reason("JobBackoffLimitExceeded")
JOB_DEADLINE_EXCEEDED = _reason("JobDeadlineExceeded")
JOB_POD_FAILURE_POLICY = _reason("JobPodFailurePolicy")
JOB_FAILED_INDEXES = _reason("JobFailedIndexes")
JOB_MAX_FAILED_INDEXES_EXCEEDED = _reason("JobMaxFailedIndexesExceeded")
# A CronJob's run has failed and was deleted, and none has succeeded since. It may be missed with
# `ttlSecondsAfterFinished: 0`.
RUN_FAILED = _reason("RunFailed")
# A CronJob has not started a run that was due.
SCHEDULE_MISSED = _reason("ScheduleMissed", SYMPTOM_OF_STOPPED_CONTROLLERS)
# Its schedule or time zone cannot be read.
SCHEDULE_WRONG = _reason("ScheduleWrong")
UNKNOWN_TIME_ZONE = _reason("UnknownTimeZone")
# An autoscaler has no target, request or metrics, or cannot change its target.
TARGET_MISSING = _reason("TargetMissing")
NO_REQUEST = _reason("NoRequest")
NO_METRICS = _reason("NoMetrics")
FAILED_RESCALE = _reason("FailedRescale")

# ## Services and Ingresses

# No pod and no workload has the labels that the Service selects.
SELECTOR_MATCHES_NONE = _reason("SelectorMatchesNone")
NO_ENDPOINTS = _reason("NoEndpoints")
# Nothing answers at its target port.
PORT_NOT_NAMED = _reason("PortNotNamed")
PORT_NOT_LISTENED = _reason("PortNotListened")
PORT_ON_LOOPBACK = _reason("PortOnLoopback")
# It has had no external address for a minute, or its load balancer leaves out a port or refuses a change.
NO_LOAD_BALANCER = _reason("NoLoadBalancer")
PORT_NOT_SERVED = _reason("PortNotServed")
# A node leaves out rules of a Service, NetworkPolicy, pod or namespace.
NETWORK_RULES_REFUSED = _reason("NetworkRulesRefused")
# The object asks for something that k3s provides and Kybern does not, or a `ReadWriteMany` claim lives on one node.
NOT_PROVIDED = _reason("NotProvided", NEVER_ALERTS)
# No controller or no node serves the Ingress.
INGRESS_CLASS_MISSING = _reason("IngressClassMissing")
NO_PROXY = _reason("NoProxy")
# The pods behind an Ingress or an HTTPRoute are ready, but [its requests fail](../ingress.md#a-failing-site).
SITE_FAILING = _reason("SiteFailing")
# A node's Ingress proxy gets no connection to an endpoint, because of a NetworkPolicy or the network between them.
BACKEND_UNREACHABLE = _reason("BackendUnreachable")
# The same holds for a node that passes on the visitors of a node port or a load balancer.
NODE_PORT_BLOCKED = _reason("NodePortBlocked")
# A node's [firewall](../firewall.md#published-ports) closes a published port, or a program of its host has the port.
# Only `kybern why` and `kybern compose up` say so, because the host's owner may want that.
PUBLISHED_PORT_CLOSED = _reason("PublishedPortClosed", INTENDED, NEVER_ALERTS)
PUBLISHED_PORT_IN_USE = _reason("PublishedPortInUse", INTENDED, NEVER_ALERTS)
# A node has not told whether it reaches the endpoints, because it does not answer.
CONNECTIONS_UNCHECKED = _reason("ConnectionsUnchecked", NEVER_ALERTS)
# It names a Service or a port that does not exist.
BACKEND_MISSING = _reason("BackendMissing")
BACKEND_PORT_MISSING = _reason("BackendPortMissing")
# The proxy does not serve some of its rules.
PROXY_REFUSED = _reason("ProxyRefused")
TOO_MANY_RULES = _reason("TooManyRules")
RULE_CONFLICT = _reason("RuleConflict")
HOST_RESERVED = _reason("HostReserved")
INVALID_HOST = _reason("InvalidHost")
UNSUPPORTED_PATH = _reason("UnsupportedPath")
UNSUPPORTED_BACKEND = _reason("UnsupportedBackend")
# The proxy does not carry out an annotation.
UNSUPPORTED_ANNOTATION = _reason("UnsupportedAnnotation")
INVALID_ANNOTATION = _reason("InvalidAnnotation")
IGNORED_ANNOTATION = _reason("IgnoredAnnotation")
AUTHENTICATION_UNUSABLE = _reason("AuthenticationUnusable")
# The proxy serves an Ingress, but does not count its requests, so its failure would send no alert.
REQUESTS_NOT_COUNTED = _reason("RequestsNotCounted")
# The proxy has no certificate for one of its hosts.
CERTIFICATE_CONFLICT = _reason("CertificateConflict", ABOUT_CERTIFICATE)
CERTIFICATE_NOT_ISSUED = _reason("CertificateNotIssued", ABOUT_CERTIFICATE)
# A condition of a Gateway, a route or another object reports a fault.
CONDITION_FAILS = _reason("ConditionFails")

# ## Volumes and backups

# The claim or its class does not exist.
CLAIM_MISSING = _reason("ClaimMissing")
STORAGE_CLASS_MISSING = _reason("StorageClassMissing")
NO_STORAGE_CLASS = _reason("NoStorageClass")
# The claim gets no volume.
NOT_PROVISIONED = _reason("NotProvisioned")
NO_VOLUME = _reason("NoVolume")
VOLUME_NOT_BOUND = _reason("VolumeNotBound")
# A pod waits for a CSI driver that is not registered on its node, or a claim has waited two minutes for one that is
# registered nowhere.
DRIVER_MISSING = _reason("DriverMissing")
# The pod's node cannot use the volume.
VOLUME_NOT_ATTACHED = _reason("VolumeNotAttached")
VOLUME_NOT_MOUNTED = _reason("VolumeNotMounted")
VOLUME_HANGS = _reason("VolumeHangs")
VOLUME_ELSEWHERE = _reason("VolumeElsewhere", BLOCKS_SCHEDULING)
# A pod waits, because its project has [moved out](../leaving.md#go-back-to-docker-compose) of the claim or has a new
# name.
VOLUME_MOVED_OUT = _reason("VolumeMovedOut")
# The volume or its data is gone.
VOLUME_LOST = _reason("VolumeLost")
VOLUME_DATA_MISSING = _reason("VolumeDataMissing")
# The same, and a backup can be restored.
VOLUME_NODE_LOST = _reason("VolumeNodeLost", BLOCKS_SCHEDULING, SYMPTOM_OF_NODE_DOWN)
# The node with a claim's data was deleted, and the claim has no backup.
VOLUME_NODE_DELETED = _reason("VolumeNodeDeleted")
# A claim's data is missing on its node, and a backup can be restored.
VOLUME_RESTORABLE = _reason("VolumeRestorable")
# A [replicated volume](../replicated-volumes.md) has no copies yet, only one that is current, or none that can be used.
VOLUME_NOT_CREATED = _reason("VolumeNotCreated", BLOCKS_MOUNT)
VOLUME_DEGRADED = _reason("VolumeDegraded", LACKS_COPY)
VOLUME_UNAVAILABLE = _reason("VolumeUnavailable", LACKS_COPY, BLOCKS_MOUNT)
# Its record cannot tell which copy is the newest, after a restore of the store or a failed disk and two restarts.
VOLUME_DISPUTED = _reason("VolumeDisputed", LACKS_COPY)
# Its pods ask for a failover, but could not move to the other copy.
VOLUME_CANNOT_FAIL_OVER = _reason("VolumeCannotFailOver")
# A node cannot mount, grow or connect it.
VOLUME_STEP_FAILED = _reason("VolumeStepFailed")
# The disk on which a node keeps copies has failed or hangs.
VOLUME_DISK_FAILING = _reason("VolumeDiskFailing")
# A replicated volume is mounted with options under which [it can
# hang](../replicated-volumes.md#when-a-volume-can-hang).
VOLUME_CAN_HANG = _reason("VolumeCanHang")
# A node has [set a volume's data aside](../storage.md#data-that-is-set-aside), because it may be the only copy or the
# newest.
VOLUME_DATA_SET_ASIDE = _reason("VolumeDataSetAside", LISTS_DIRECTORIES)
# Within the last day, a node has purged deleted files before their time, because [its disk was low on
# space](../storage.md#when-a-disk-is-low-on-space).
TRASH_PURGED_EARLY = _reason("TrashPurgedEarly")
# A disk is low on space, and its trash cannot give way: a restore or import holds the entries, or the node cannot
# compare them with the cluster's records.
TRASH_HELD = _reason("TrashHeld")
# A claim [exceeds its size](../storage.md#a-claim-that-exceeds-its-size) on a disk that is low on space, and that has
# deleted claims of other namespaces.
CLAIM_OVERFULL = _reason("ClaimOverfull")
# A node has a volume's directory that no volume names: after a [restore of the
# store](../recovery.md#restore-a-snapshot), on a fenced node that is back, or because it was retained. Delete, rename
# or import it.
VOLUME_DIRECTORY_LEFT = _reason("VolumeDirectoryLeft", LISTS_DIRECTORIES)
# An old copy cannot be removed yet, or belongs to no volume.
VOLUME_COPY_LEFT = _reason("VolumeCopyLeft")
# The last comparison of its copies found blocks that differed.
VOLUME_COPIES_DIFFERED = _reason("VolumeCopiesDiffered")
# The claim was deleted, and is removed as soon as its pod is replaced.
CLAIM_DELETED_IN_USE = _reason("ClaimDeletedInUse")
# The claim waits for a restore or an import.
CLAIM_AWAITS_DATA = _reason("ClaimAwaitsData")
# A volume cannot be grown or deleted.
FILE_SYSTEM_RESIZE_FAILED = _reason("FileSystemResizeFailed")
VOLUME_FAILED_DELETE = _reason("VolumeFailedDelete")
# A directory that a restore or move has left is not removed yet.
VOLUME_LEFTOVER = _reason("VolumeLeftover")
# A claim's last backup failed; or it has not finished in time, or keeps starting over.
BACKUP_FAILED = _reason("BackupFailed")
BACKUP_OVERDUE = _reason("BackupOverdue")
# Files changed while a claim's last backup read them, so it is [not
# consistent](../backup.md#back-up-a-database-consistency).
BACKUP_NOT_CONSISTENT = _reason("BackupNotConsistent")
# A backup's post-hook has failed, so the database may still be locked.
POST_HOOK_FAILED = _reason("PostHookFailed")
# An annotation that asks for a backup or a restore is invalid.
INVALID_BACKUP_REQUEST = _reason("InvalidBackupRequest")
# Nothing is backed up: the destination fails, has another password, or belongs to another cluster.
BACKUP_DESTINATION_UNUSABLE = _reason("BackupDestinationUnusable")
BACKUP_PASSWORD_WRONG = _reason("BackupPasswordWrong")
BACKUP_NOT_OWNER = _reason("BackupNotOwner")
# Volumes are backed up, but not the cluster itself.
BACKUP_PASSWORD_EXPOSED = _reason("BackupPasswordExposed")
BACKUP_DESTINATION_NOT_ON_MASTERS = _reason("BackupDestinationNotOnMasters")
# A repository is damaged, or old backups are not removed.
BACKUP_CHECK_FAILED = _reason("BackupCheckFailed")
BACKUP_UPKEEP_FAILED = _reason("BackupUpkeepFailed")
# [Namespaces that were deleted](../backup.md#backups-of-deleted-namespaces) over 90 days ago still have backups.
BACKUPS_ORPHANED = _reason("BackupsOrphaned", NEVER_ALERTS)
# The last backups of a deleted namespace or claim [expire](../backup.md#backups-of-deleted-namespaces) within a week.
BACKUPS_EXPIRING = _reason("BackupsExpiring", NEVER_ALERTS)
# Backups still lack data after a [repair](../backup.md#damaged-backups).
BACKUP_BROKEN = _reason("BackupBroken")
# The backup of the cluster's state has failed, is overdue, or lacks pushed images.
CLUSTER_BACKUP_FAILED = _reason("ClusterBackupFailed")
# The cluster was restored from a backup and has not taken over; `kybern why` says it of CronJobs.
DRILL = _reason("Drill", INTENDED, NEVER_ALERTS)
# A restored cluster is getting its pushed images back, which is no alert; that has failed, and is tried again.
IMAGES_RESTORING = _reason("ImagesRestoring", NEVER_ALERTS)
IMAGES_NOT_RESTORED = _reason("ImagesNotRestored")
# An address of the original did not fit when the drill ended.
SETTING_NOT_RESTORED = _reason("SettingNotRestored")

# ## Alerts

# The Secret with the receivers is missing or cannot be used.
ALERT_SECRET_INVALID = _reason("AlertSecretInvalid")
# A receiver or the outside monitor does not take messages.
ALERT_DELIVERY_FAILS = _reason("AlertDeliveryFails")
HEARTBEAT_FAILS = _reason("HeartbeatFails")
# There are more alerts than are sent at one time.
ALERTS_HELD_BACK = _reason("AlertsHeldBack")
# The checks fail or hang on the master that sends alerts.
CHECKS_FAIL = _reason("ChecksFail")

# ## Reboots

# A [reboot](../reboots.md#when-the-reboots-do-not-go-on) has waited for too long for a disruption budget, a pod or
# another machine.
REBOOT_BLOCKED = _reason("RebootBlocked")
# A machine did not come back in time, and no other is rebooted.
REBOOT_FAILED = _reason("RebootFailed")
# A machine's system has asked for a reboot through a time window, or for eight days.
REBOOT_OVERDUE = _reason("RebootOverdue")
# The leading master does not know the time zone in `reboots.time_zone`.
REBOOT_WINDOW_UNUSABLE = _reason("RebootWindowUnusable")

# ## Other objects

# A command that was changing a Compose project has ended halfway. The finding names the command that finishes it.
DEPLOY_CUT_OFF = _reason("DeployCutOff")
# A deletion does not finish. If a foreground or orphaning deletion is 30 s late, the event `DeletionBlocked` and the
# finding name the dependent or the error that holds it.
FINALIZER_HOLDS = _reason("FinalizerHolds", MINOR)
NAMESPACE_NOT_EMPTY = _reason("NamespaceNotEmpty")
NAMESPACE_STUCK = _reason("NamespaceStuck")
# A disruption budget keeps a cordoned node from being drained. While it only waits for a pod, this is only in `kybern
# why node/NAME`.
BUDGET_HOLDS = _reason("BudgetHolds")
# A controller cannot read, count, rewrite or collect an object.
FAILED_DECODE = _reason("FailedDecode")
FAILED_COUNT = _reason("FailedCount")
FAILED_MIGRATION = _reason("FailedMigration")
OWNER_REF_INVALID_NAMESPACE = _reason("OwnerRefInvalidNamespace")

# ## Only in `kybern why`


# These describe what somebody has asked for, so they appear only when you ask about the object.

# It waits on purpose.
PAUSED = _reason("Paused", INTENDED)
SUSPENDED = _reason("Suspended", INTENDED)
SCHEDULING_GATED = _reason("SchedulingGated", INTENDED)
NODE_CORDONED = _reason("NodeCordoned", INTENDED)
# A disruption budget allows no eviction, however healthy its pods are.
BUDGET_TOO_STRICT = _reason("BudgetTooStrict")
# The previous revision worked, so you can roll back.
ROLLOUT_STUCK = _reason("RolloutStuck", INTENDED)
# An object of a kind that Kybern does not know has a warning event.
WARNED = _reason("Warned", INTENDED)
