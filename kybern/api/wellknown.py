"""Well-known labels, annotations, taints and finalizers that more than one module needs.

The counterparts are `well_known_labels.go`, `well_known_taints.go` and
`annotation_key_constants.go` in k8s.io/api. A key that only one module uses stays there.
"""

from typing import Final

# Labels of nodes.
LABEL_COMPOSE_PROJECT: Final = "compose.kybern.io/project"
# The names of the objects and volumes with a copy of a Compose project's files begin with this.
COMPOSE_COPY_PREFIX: Final = "files-"
# The Secret in which `kybern compose up --with-registry-auth` stores logins.
COMPOSE_PULL_SECRET = "kybern-registry-logins"  # noqa: S105 - a name
# The size of a Compose volume whose file names none.
COMPOSE_VOLUME_SIZE: Final = "10Gi"
LABEL_HOSTNAME: Final = "kubernetes.io/hostname"
LABEL_OS: Final = "kubernetes.io/os"
LABEL_ARCH: Final = "kubernetes.io/arch"
LABEL_OS_BETA: Final = "beta.kubernetes.io/os"
LABEL_ARCH_BETA: Final = "beta.kubernetes.io/arch"
LABEL_INSTANCE_TYPE: Final = "node.kubernetes.io/instance-type"
LABEL_ZONE: Final = "topology.kubernetes.io/zone"
LABEL_REGION: Final = "topology.kubernetes.io/region"
LABEL_ZONE_BETA: Final = "failure-domain.beta.kubernetes.io/zone"
LABEL_REGION_BETA: Final = "failure-domain.beta.kubernetes.io/region"
LABEL_CONTROL_PLANE: Final = "node-role.kubernetes.io/control-plane"
LABEL_EXCLUDE_FROM_LOAD_BALANCERS: Final = "node.kubernetes.io/exclude-from-external-load-balancers"

# Labels of other objects.
LABEL_SERVICE_NAME: Final = "kubernetes.io/service-name"
LABEL_SKIP_MIRROR: Final = "endpointslice.kubernetes.io/skip-mirror"
LABEL_BOOTSTRAPPING: Final = "kubernetes.io/bootstrapping"

# Annotations.
ANNOTATION_LAST_APPLIED: Final = "kubectl.kubernetes.io/last-applied-configuration"
ANNOTATION_DEPLOYMENT_REVISION: Final = "deployment.kubernetes.io/revision"
ANNOTATION_HELM_RELEASE: Final = "meta.helm.sh/release-name"
ANNOTATION_INGRESS_CLASS: Final = "kubernetes.io/ingress.class"
ANNOTATION_DEFAULT_INGRESS_CLASS: Final = "ingressclass.kubernetes.io/is-default-class"
ANNOTATION_STORAGE_CLASS_BETA: Final = "volume.beta.kubernetes.io/storage-class"
ANNOTATION_DEFAULT_STORAGE_CLASS: Final = "storageclass.kubernetes.io/is-default-class"
ANNOTATION_SERVICE_ACCOUNT_NAME: Final = "kubernetes.io/service-account.name"
ANNOTATION_PROVISIONED_BY: Final = "pv.kubernetes.io/provisioned-by"

# Taints.
TAINT_NOT_READY: Final = "node.kubernetes.io/not-ready"
TAINT_UNREACHABLE: Final = "node.kubernetes.io/unreachable"
TAINT_UNSCHEDULABLE: Final = "node.kubernetes.io/unschedulable"
TAINT_MEMORY_PRESSURE: Final = "node.kubernetes.io/memory-pressure"
TAINT_DISK_PRESSURE: Final = "node.kubernetes.io/disk-pressure"
TAINT_PID_PRESSURE: Final = "node.kubernetes.io/pid-pressure"
TAINT_NETWORK_UNAVAILABLE: Final = "node.kubernetes.io/network-unavailable"
TAINT_OUT_OF_SERVICE: Final = "node.kubernetes.io/out-of-service"

# Finalizers.
FINALIZER_CRD_CLEANUP: Final = "customresourcecleanup.apiextensions.k8s.io"
FINALIZER_JOB_TRACKING: Final = "batch.kubernetes.io/job-tracking"
FINALIZER_PV_PROTECTION: Final = "kubernetes.io/pv-protection"
FINALIZER_PVC_PROTECTION: Final = "kubernetes.io/pvc-protection"
FINALIZER_VAC_PROTECTION: Final = "kubernetes.io/vac-protection"

# Types of Secrets.
SECRET_TYPE_SERVICE_ACCOUNT_TOKEN: Final = "kubernetes.io/service-account-token"  # noqa: S105
SECRET_TYPE_DOCKERCFG: Final = "kubernetes.io/dockercfg"  # noqa: S105
SECRET_TYPE_DOCKER_CONFIG_JSON: Final = "kubernetes.io/dockerconfigjson"  # noqa: S105

# Kybern's own.
LOCAL_PROVISIONER: Final = "kybern.io/local"
# Legacy (0.6.0): its masters provision `local` volumes only on nodes that declare this feature.
LOCAL_SOURCE_FEATURE: Final = "ProvisionedLocalVolumes"
VOLUME_IDENTITY: Final = "kybern.io/volume-identity"
NODE_LOCAL: Final = "kybern.io/node-local"
# On a Lease in kube-system: the id of the store lease with which it ends.
STORE_LEASE: Final = "kybern.io/store-lease"
# On a Service: further names in its namespace, with commas between them. They may hold underscores and dots.
DNS_NAMES: Final = "kybern.io/dns-names"

# A request that names its client's version in the first HTTP header gets the others in its answer. They have the
# master's version, the id of the restore that has made the cluster, or `NOT_RESTORED`, and the masters' `HOST:PORT`
# with spaces between them.
HEADER_ASK_CLUSTER: Final = "Kybern-Ask-Cluster"
HEADER_VERSION: Final = "Kybern-Version"
HEADER_RESTORE: Final = "Kybern-Restore"
HEADER_MASTERS: Final = "Kybern-Masters"
NOT_RESTORED: Final = "none"

# The reason and message of the PodScheduled condition of a pod with scheduling gates.
SCHEDULING_GATED = "SchedulingGated", "Scheduling is blocked due to non-empty scheduling gates"

# On a Node, from the orderly shutdown of its host until its agent is back.
NODE_SHUTDOWN = "kybern.io/shutdown"
# On a Node: when the certificate in its agent's file expires, in RFC 3339.
NODE_CERTIFICATE_EXPIRES: Final = "kybern.io/certificate-expires"

# The reason of the garbage collector's event about an owner whose foreground or orphaning deletion does not finish.
EVENT_DELETION_BLOCKED = "DeletionBlocked"
# The API server sets it on an event that a user has written whose right to do so is limited to namespaces.
ANNOTATION_TENANT_EVENT: Final = "kybern.io/written-by-tenant"

# The message of a pod that its node has not admitted begins with this.
POD_REJECTED = "Pod was rejected: "
