# Every known difference from Kubernetes. `python -m tests.compare.document` writes their page of the manual from it.
#
#   subject, kybern, reason: what it is about, what Kybern does, and why
#   cause:    deliberate (default); version (Kybern follows a later Kubernetes than the reference);
#             race (Kubernetes itself gives either result); open (a fault that is not fixed)
#   lines:    regular expressions for the lines of the tester that it explains: `PATH: KYBERN != KUBERNETES`
#   when:     only in this situation (control/situations.py)
#   whole_step: such a line also explains the other lines of its step
#   diverges: the steps from such a line on are not compared

# --- deliberate

- subject: Protocol
  kybern: HTTP/1.1 only. Requests may be Protobuf; objects come back as JSON or YAML.
  reason: Every client falls back to these. In place of HTTP/2's pings, nodes [end the connections to a lost master](../api-address.md#when-a-master-is-down).

- subject: Alpha and beta APIs
  kybern: Not served, except PodGroups and `metrics.k8s.io`.
  reason: They change from release to release.

- subject: PUT
  kybern: >-
    For kinds that PUT can create, a body with a `uid` or `resourceVersion` gets 404 if the object is gone. Every kind
    can be replaced without a `resourceVersion`.
  reason: A client that names a version means an object that it has read.
  lines: ['^(PUT|PATCH) \w+ unconditional\.invalid: .* != "metadata.resourceVersion"$']
  whole_step: true

- subject: Another `uid` in a patch
  kybern: It is a failed precondition (409), as in a PUT; Kubernetes answers 422.
  reason: Controllers guard their patches with it, and retry on 409.
  lines: ['^PATCH \w+ uid\.code: 409 != 422$']
  whole_step: true

- subject: Fields named in a 422
  kybern: The same part of the object is refused, but Kybern may name a more specific field, or fewer follow-up errors.
  reason: Kubernetes' paths and details stem from its Go types, and change between releases.
  lines:
    # Both lists of fields have one with the same first two segments, or one names the whole first segment.
    - '\.invalid: "(?:.* )?([\w]+(?:\[\d+\])?\.\w+)\b.*" != "(?:.* )?\1\b'
    - '\.invalid: "(?:.* )?(\w+)\b.*" != "(?:.* )?\1(?:\[\d+\])?[" ]'
    - '\.invalid: "(?:.* )?(\w+)(?:\[\d+\])?(?: .*)?" != "(?:.* )?\1\b'
    # Kubernetes names a field of its internal types, or another one of two that exclude each other.
    - '\.invalid: ".*" != "(.* )?(metadata\.taints|overhead\.limits|spec\.(podCIDRs|clusterIPs|LoadBalancerSourceRanges|attachedRequired|hostNetwork|HostPID|HostIPC|cephFS|persistentvolumesource|additionalPrinterColumns|selectableFields|subresources|validation))\b'
    - '^\w+ (PersistentVolume|APIService)\b.*\.invalid: "spec\.\w+.*" != "spec\.\w+'
    # A negative scale of a custom resource, which also breaks a rule of its schema.
    - '^\w+ Widget scale\.invalid: "\.spec\.size" != "\.spec\.size spec\.size"$'
    - '\.invalid: "status\.podIP" != "status\.podIPs\[0\]"$'
    - '\.invalid: "spec\.selector" != "spec\.template\.metadata\.labels"$'
    - '\.invalid: "status\.(phase|conditions\[\d+\]\.type)" != "status\.(Phase|conditions\[\d+\]\.Type)"$'

- subject: Stricter validation
  kybern: >-
    Refuses port numbers out of range, node ports of ExternalName Services, a malformed `hostIP`, a negative storage
    limit, a second source beside `flexVolume`, an unusable data source of a claim, clearing a node's pod range,
    a LimitRange without a name, and an unknown `phase` or empty `qosClass` of a pod.
  reason: Kubernetes stores or silently drops these values, and they cannot work.
  lines:
    - '^\w+ EndpointSlice .*\.port=-?\d+\.code: 422 != 20'
    - '^\w+ Service .*[nN]odePort=-?\d+\.code: 422 != 20'
    - '^\w+ \w+ .*\.hostIP=.*\.code: 422 != 20'
    - '^\w+ LimitRange .*storage=.-1.\.code: 422 != 20'
    - '^\w+ PersistentVolume \.spec\.flexVolume.*\.code: 422 != 20'
    - '^\w+ PersistentVolumeClaim \.spec\.dataSource.*\.code: 422 != 20'
    - '^PATCH Pod \.status(\.phase=.*|\.qosClass=..|=None)\.code: 422 != 200$'
    - '^PUT Node unconditional\.code: 422 != 200$'
    - '^POST LimitRange metadata \{.name.: ..\}\.code: 422 != 201$'
    - '^PATCH Node \.spec\.podCIDR.*\.code: 422 != 200'
  whole_step: true

- subject: Malformed parameters
  kybern: A parameter such as `watch=maybe` or `limit=-1` gets 400.
  reason: Kubernetes guesses a meaning.

- subject: Order of checks
  kybern: Refuses a malformed value with 422 or 403 where Kubernetes stumbles over it earlier, with 500 or 403. Of two faults, it may name the other one.
  reason: The error names the field.
  lines: ['\.message: ".*pod rejected: Pod.* Overhead .* != ".* violates PodSecurity ', '\.code: (422|403) != 500$', '^POST Pod \.spec\.preemptionPolicy=.*\.code: (422 != 403|403 != 422)$', '^POST Pod \.spec\.overhead\[a\]=.*\.code: 403 != 422$']
  whole_step: true

- subject: Fields that Kubernetes drops
  kybern: >-
    Stores `configSource` of nodes, `deprecatedTopology` of endpoints, whole references in a ServiceAccount's `secrets`,
    and a claim's data source of any kind.
  reason: Nothing reads them, and nothing is dropped silently.
  lines:
    - '\.body\.spec\.configSource: .* != null$'
    - 'Node\b.*\.body\.status\.config: .* != null$'
    - '\.deprecatedTopology: .* != null$'
    - 'ServiceAccount .*\.body\.secrets\[\d+\]\.\w+: .* != null$'
    - 'PersistentVolumeClaim .*\.body\.spec\.dataSource(Ref)?: .* != null$'
  whole_step: true

- subject: A client's `generation`
  kybern: Is dropped from a new object of a kind without generations.
  reason: The field belongs to the server.
  lines: ['^POST \w+ metadata \{.generation.: 7\}\.body\.metadata\.generation: null != 7$']

- subject: Tables
  kybern: CSIStorageCapacities show their class and capacity, and IPAddresses their age.
  reason: Kubernetes shows only a name and a date.
  lines: ['^GET CSIStorageCapacity\.(columns|rows)', '^GET IPAddress\.(columns|rows\[0\])\.Age: ']

- subject: Ingress hosts
  kybern: An Ingress has the annotation `kybern.io/claimed-at`.
  reason: The first namespace to claim a host keeps it.
  lines: ['Ingress\b.*\.annotations(: \{"|\.)kybern.io/claimed-at[^,]* != null$']

- subject: Wording
  kybern: Some messages say more than Kubernetes' do, and texts for people, such as those of events, have their own words.
  reason: Errors name the field and the rule. Codes, reasons and the beginnings that clients match are the same.
  lines:
    - '\.message: "(.{40,}).+" != "\1"$'
    - '\.status\.message: "its reclaim policy is .* != "(error getting deleter volume plugin|No recycler plugin) '
    - 'kube-root-ca.crt.metadata.annotations.kubernetes.io/description: "Contains a CA bundle'
    - '\.message: "the body of the request was in an unknown format \S+( - .*)" != "the body of the request was in an unknown format\1"$'
    - '\.message: "field label not supported: \S+" != "(.* is not a known field selector|field label .*not supported for )'
    - '\.message: "(.*error looking up service account \S+) serviceaccount .* != "\1 invalid resource name '
    - '^POST IPAddress metadata \{.generateName.*\.message: ".* is invalid" != ".* is invalid"$'
    - ' Widget (scale|status)\.message: "the server could not find the requested resource" != ".* not found"$'
    - '\.message: ".* violates PodSecurity .* != ".* violates PodSecurity '
    - '\.warnings\."would violate PodSecurity .*(: true != null|: null != true)$'

- subject: What webhooks are sent
  kybern: >-
    `options.fieldManager` is the user agent if the request names no manager. Mutating webhooks see the status that a new object
    starts with. They are not reinvoked for what built-in plugins add after them.
  reason: That is the manager and the status that are stored.
  lines: ['\.reviews\[\d+\]\.options\.fieldManager: "tester" != null$']

- subject: Several terms of a required pod affinity
  kybern: Each may be met by another pod.
  reason: That is what the API describes. Kubernetes' scheduler wants one pod that meets them all.

- subject: '`matchLabelKeys` and AppArmor annotations'
  kybern: The scheduler and the node read them. They are not copied into a new pod's selectors and security contexts.
  reason: The pod stays as it was written.

- subject: A budget without `minAvailable` or `maxUnavailable`
  kybern: It keeps one pod.
  reason: In Kubernetes it refuses all evictions.

- subject: A new claim with the annotation `pv.kubernetes.io/bind-completed`
  kybern: It is bound like any other.
  reason: Kubernetes calls it Lost, which breaks claims that were exported and applied again.

- subject: Unknown paths
  kybern: The 404 for a group or version that is not served is a `Status`; Kubernetes sends plain text.
  reason: One form for all errors. Clients go by the code.
  lines: ['^(\w+ Widget( \w+)?|GET discovery)\.(message: "the server could not find the requested resource"|reason: "NotFound") != null$']

- subject: Empty values
  kybern: >-
    Stored objects hold no `null`, even in a `nullable` field of a custom resource (so none is held to an `enum`), and no zero values that the client
    did not send. Lists may be empty where Kubernetes has `null`.
  reason: Typed clients read both alike.
  lines:
    - ': null != ""$'
    - '\.(endpoints|ports|conditions|rules): (\[\]|\{\}) != null$'
    - '\.body\.spec: \{"(drivers|limits)": \[\]\} != null$'
    - '\.body\.spec: null != (\{"spec": )?\{"devices": \{\}\}+$'
    - '\.endpoints\[\d+\]\.conditions: null != \{\}$'
    - '\.conditions\.\S+\.(message|reason): "" != null$'
    - '\.(revision|ordinals\.start): null != 0$'
    - '\.(insecureSkipTLSVerify|preserveUnknownFields|deprecated): false != null$'
    - 'HorizontalPodAutoscaler\b.*\.status\.currentReplicas: 0 != null$'
    - '^PATCH .*=(\[\]|\{\})\.body\.metadata\.generation: '
    - '\.conditions\.(None|): '
    - '\.status(\.daemonEndpoints|\.nodeInfo)?: null != \{"(daemonEndpoints|kubeletEndpoint|architecture)": (""|\{)'
    - '\.spec\.minReadySeconds: 0 != null$'
    - ' scale.*\.body\.spec: \{"replicas": 0\} != null$'
    - 'fileKeyRef\.optional: null != false$'
    - '^PATCH \w+ \.status.*\.body\.status\S*: null != \{("\w+": (0|""|false)(, )?)*\}$'
    - '\.body\.status\.acceptedNames\.(singular|listKind): "" != null$'

- subject: Empty fields in a request
  kybern: An empty policy, list or map, or a missing `limited` of a priority level, is taken for an unset one, and gets its default.
  reason: Templates often render an unset value as an empty one.
  lines:
    - '^\w+ (HorizontalPodAutoscaler .*policies=\[\]|Service .*Policy=..|StorageClass \.(parameters=\{\}|reclaimPolicy=..)|Pod \.spec\.(overhead=\{\}|resources\.claims=\[\])|PriorityLevelConfiguration \.spec\.limited=None)\.(code: 20\d != 4|body\.reclaimPolicy)'
  whole_step: true

- subject: Names
  kybern: Any kind may have a finalizer without a domain, and a `generateName` that is longer than its names may be.
  reason: Kubernetes allows the former on custom resources, and uses only the start of the latter.
  lines: ['^POST \w+ metadata \{.finalizers.: \[.plain.\]\}\.code: 201 != 422$', '^POST (Namespace|Service|StatefulSet) metadata \{.generateName.: .a{70}.*\.code: 201 != 422$']
  whole_step: true

- subject: Replacing a Job
  kybern: A PUT of the manifest that made a Job succeeds; the generated selector and labels are filled in again.
  reason: Nothing changes.
  lines: ['^PUT Job unconditional\.code: 200 != 422$']
  whole_step: true

- subject: Default roles
  kybern: '`view`, `edit` and `admin` also cover PodGroups, resource metrics and `events.k8s.io`; nodes may write the last.'
  reason: In Kubernetes, metrics-server adds its own role, and both groups of events hold the same objects.
  lines: ['^GET role (view|edit|admin|system:node|system:aggregate-to-\w+)\.rights\.(events\.events|podgroups\.scheduling|(nodes|pods)\.metrics)\.k8s\.io(/status)?: "[a-z ]+" != null$']

- subject: Deletion
  kybern: >-
    Namespaces and definitions get a grace period of 0 and a new generation like other kinds. An object that is removed
    at once is returned as it was, without a `deletionTimestamp`. A definition's `Terminating` condition follows a
    moment after the answer.
  reason: One rule for all kinds, and one write for each deletion.
  lines:
    - '^\S*(Namespace|DELETE Namespace|PATCH Namespace|\w+ CustomResourceDefinition|CustomResourceDefinition)\b.*\.deletionGracePeriodSeconds: 0 != null$'
    - 'CustomResourceDefinition.*\.metadata\.generation: \d+ != \d+$'
    - '^DELETE CustomResourceDefinition.*\.conditions\.Terminating: null != '
    - '^DELETE Pod\.body\.metadata\.(deletionGracePeriodSeconds: (null|\d+) != 0|deletionTimestamp: null != |generation: )'

- subject: Lost nodes
  kybern: >-
    Stateless replicas of a lost node are replaced before their 300 s are over
    ([workloads](../lost-machines.md#when-pods-are-replaced)).
  reason: A service recovers in seconds.

- subject: Grace period of 0
  kybern: A pod with a controller or a claim waits for its node's confirmation, unless it is deleted by force.
  reason: Its successor must not start while it may still run.
  lines: ['\.deletionGracePeriodSeconds: 1 != (null|\d+)$', '^objects\.Pod/\S+: .*"deletionGracePeriodSeconds": 1, .* != null$']
  diverges: true

- subject: New nodes
  kybern: A node gets its pod range when it is created, and the taint `not-ready` only if it is not ready.
  reason: It can run pods at once.
  lines:
    - 'Node\b.*\.spec\.podCIDRs?: \S+ != null$'
    - 'Node\b.*\.spec: \{"podCIDR": .* != null$'
    - '^POST Node.*\.spec\.taints: .* != .*node.kubernetes.io/not-ready'
    - '^(\w+ Node[ .]|objects\.Node/one-).*\.spec\.taints(\[\d\]\.timeAdded: |: .*node.kubernetes.io/not-ready)'

- subject: Stuck StatefulSet rollouts
  kybern: >-
    A rollout that is stuck on a pod that cannot start continues once you fix the template.
  reason: In Kubernetes the stuck pod must be deleted by hand.
  lines: ['^changes\.Pod/web-\d+ deleted: 1 != null$']
  when: stuck_pod
  diverges: true

- subject: Pods behind a stuck rollout
  kybern: A StatefulSet's deleted pod that a stuck rollout has not reached comes back with the old template.
  reason: In Kubernetes the broken template spreads.
  lines: ['^objects\.Pod/web-\d+\.metadata\.labels\.controller-revision-hash: ']
  when: rollout_waits
  diverges: true

- subject: Retention of a StatefulSet's claims
  kybern: The owners of claims follow the policy and the replicas at once, even while the set waits for a pod.
  reason: In Kubernetes a change to `Retain` protects no data until the pods before it are ready.
  lines: ['^objects\.PersistentVolumeClaim/data-web-\d+\.metadata\.ownerReferences']
  when: set_waits
  diverges: true

- subject: Failures of a Job's index
  kybern: They still count after the Job has been suspended or scaled down.
  reason: Kubernetes forgets them with the pod that it stops, and exceeds `backoffLimitPerIndex`.

- subject: A DaemonSet's status
  kybern: It follows every change of a node's taints.
  reason: Kubernetes 1.34 leaves it stale if no pod has to come or go.

- subject: A DaemonSet's rollout
  kybern: It leaves the pod on a node with a `NoSchedule` taint that the template does not tolerate.
  reason: Kubernetes deletes that pod, although the node cannot get a new one.

- subject: A DaemonSet's pod on a node that no longer matches
  kybern: It does not count against `maxUnavailable` while it terminates.
  reason: That node should have no pod. In Kubernetes it holds the rollout up.
  lines: ['^changes\.Pod/web-\* deleted: 1 != null$']
  when: daemon_pod_leaves
  whole_step: true
  diverges: true

- subject: A deleted claim of a finished pod
  kybern: The claim is removed as soon as all its pods have finished, and its volume is then reclaimed.
  reason: A finished pod needs no volume. Kubernetes keeps the claim until such pods are deleted too.
  lines: ['^objects\.PersistentVolumeClaim/[^:.]+: null != ']
  when: claim_of_finished_pod
  whole_step: true
  diverges: true

- subject: A selector for a headless Service
  kybern: It can be added later.
  reason: Kubernetes with one address family refuses the two families that it has given the Service without a selector.
  lines: ['^PATCH Service\.invalid: null != "spec\.ipFamilies\[1\] spec\.ipFamilyPolicy"$']
  diverges: true

- subject: Quotas and pod-level resources
  kybern: A pod must state each amount of CPU and memory that a quota limits, for itself or for each container.
  reason: In Kubernetes one pod-level amount exempts a pod from stating the others, and so from their quota.

- subject: Quotas and refused creations
  kybern: What was charged for an object whose name is taken is given back at once.
  reason: In Kubernetes it stays used for up to five minutes.

- subject: A reserved volume with other access modes
  kybern: The pod of its claim is unschedulable, and says so.
  reason: Kubernetes' scheduler takes the volume, and then waits for a binding that never comes.

- subject: A volume that names a bound claim without its `uid`
  kybern: The two are bound again. Kubernetes marks the claim as lost.
  reason: Each names the other, as after a volume's object was made again from its manifest.

- subject: A pod's own zone or region label
  kybern: It stays. Kubernetes replaces it with that of the pod's node.
  reason: The selector of the pod's owner may name it.

- subject: Pod Security before `v1.19`
  kybern: '`baseline` refuses an unconfined `seccompProfile` in every version.'
  reason: The field does what the annotation did, which those versions refuse.

- subject: Adopted pods and revisions
  kybern: >-
    A DaemonSet replaces adopted pods that have another template. DaemonSets and StatefulSets adopt only revisions of their own name.
  reason: Kubernetes compares a counter that starts again with each DaemonSet, and adopts revisions by their labels alone.

- subject: Pending pods
  kybern: >-
    A ReplicaSet, StatefulSet or Job has at most 5,000 pods Pending, or 64 MiB of them. It creates the rest as those
    start, and has a `TooManyPendingPods` event meanwhile.
  reason: One object must not fill the masters' memory.

- subject: CronJobs and summer time
  kybern: A schedule for a fixed time of day runs once when the clocks change; Kubernetes runs it twice or not at all.
  reason: That is what cron does, and what a daily job means.

- subject: Missed runs
  kybern: A CronJob starts the latest run that it has missed, whatever its schedule.
  reason: Kubernetes estimates from the first two missed runs, and finds none if the intervals are uneven.
  lines:
    # Kubernetes keeps the scripted time, which is not on a full minute.
    - '^objects\.CronJob/web\.status\.lastScheduleTime: "[^"]+:00Z" != "[^"]+:(?!00)\d\dZ"$'
    # The run that only Kybern finds is held back by the policy Forbid.
    - '^events\.CronJob/web Normal JobAlreadyActive: true != null$'
  when: uneven_schedule
  diverges: true

- subject: '`TooManyMissedTimes`'
  kybern: A CronJob has this event after more than 100 missed runs.
  reason: Kubernetes estimates their number from the first interval, which is wrong if the intervals are uneven.
  lines: ['^events\.CronJob/web Warning TooManyMissedTimes: ']
  when: uneven_schedule

- subject: Budgets
  kybern: >-
    A budget with `maxUnavailable` or a percentage also works for DaemonSets. Two budgets for one pod both stay current.
  reason: Kubernetes refuses all evictions under the former, and updates only one of the latter.
  lines: ['^events\.Pod/\S+ Warning MultiplePodDisruptionBudgets: null != true$']
  diverges: true

- subject: Pods that end while they terminate
  kybern: Deleting such a pod again removes it.
  reason: Its grace period serves nothing.
  lines: ['^objects\.Pod/\S+: null != .*"deletionGracePeriodSeconds": [1-9]']
  when: ended_while_terminating
  diverges: true

- subject: Patches
  kybern: >-
    An unknown field in a strict patch gets 400, as in any other write; Kubernetes answers 422. Applying an atomic list
    that differs from the stored one only by defaults is no conflict.
  reason: One error for one mistake, and none for no change.
  lines: ['^PATCH \w+ unknown\.code: 400 != 422$', '^PATCH \w+ applied\.code: 200 != 409$']
  whole_step: true

- subject: Services and endpoints
  kybern: >-
    Mirrored endpoints also have the conditions `serving` and `terminating`. A Service that becomes an ExternalName loses
    its `internalTrafficPolicy`.
  reason: They look like any other endpoint, and any other ExternalName Service.
  lines:
    - '^objects\.EndpointSlice/\S+\.endpoints\[\d\]\.conditions\.(serving: \w+|terminating: false) != null$'
    - 'Service\b.*\.spec\.internalTrafficPolicy: null != "Cluster"$'

- subject: Endpoints of finished pods
  kybern: A pod that finishes leaves its Services' endpoints at once, even if it was not ready.
  reason: Kubernetes does not react to the phase alone, so it lists such a pod until something else changes.
  lines: ['^objects\.(EndpointSlice/\S+\.endpoints|Endpoints/\S+\.subsets)\b']
  when: finished_endpoint
  diverges: true

- subject: A pod that is deleted while its volume is provisioned
  kybern: It gets no `FailedScheduling` event.
  reason: Kubernetes reports the end of its wait as a failure, on a pod that is gone.
  lines: ['^events\.Pod/\S+ Warning FailedScheduling: null != true$']
  when: gone_before_its_volume

- subject: Bookkeeping
  kybern: >-
    DaemonSets have no `deprecated.daemonset.template.generation`, their pods no `pod-template-generation`, and
    endpoints no `last-change-trigger-time`. Nodes have no `RegisteredNode` event.
  reason: They are deprecated, or feed metrics of kube-proxy.
  lines:
    - '\.annotations(: null != \{"|\.)deprecated.daemonset.template.generation("?: null != |": )"\d+"\}?$'
    - '\.labels\.pod-template-generation: null != '
    - '\.annotations(: null != \{"|\.)endpoints.kubernetes.io/last-change-trigger-time("?: null != |": )"[^"]+"\}?$'
    - '^events\.Node/\S+ Normal RegisteredNode: null != true$'

- subject: A CronJob's failed run
  kybern: The CronJob names it in the annotation `kybern.io/failed-run`.
  reason: The failure is still reported when the Job has been deleted.
  lines: ['^objects\.CronJob/web\.metadata\.annotations: \{"kybern.io/failed-run": "[^"]+"\} != null$']

- subject: Further events
  kybern: >-
    A CronJob that misses its starting deadline has a `MissSchedule` event, an Ingress that no proxy serves `NoProxy`, and
    an object whose deletion waits for a dependent `DeletionBlocked`.
  reason: Kubernetes is silent about these.
  lines: ['^events\.(CronJob/\S+ Warning MissSchedule|Ingress/\S+ Warning NoProxy|\S+ Warning DeletionBlocked): true != null$']

- subject: Terminating namespaces
  kybern: Pods that are still stopping are reported as remaining content, and not as a failure.
  reason: Nothing has failed.
  lines: ['Namespace\b.*NamespaceDeletionContentFailure\.message: .* != ".*unexpected items still remain .*Resource=pods"$']
  whole_step: true

- subject: Selectable fields
  kybern: >-
    With a conversion webhook, a selector on a field that the storage version does not declare is matched after conversion. A page of
    such a list may be short, and a watch shows an object that leaves the selection as deleted in its new state, not its last selected one.
    Versions with different schemas may declare the same fields, which Kubernetes 1.34 refuses.
  reason: The cache holds only stored objects, so that other lists and watches convert only what they return.

- subject: Owners of renamed fields
  kybern: >-
    Server-side apply follows a field that a conversion webhook renames, but an update or another kind of patch does not take it from
    a manager that uses another version: both own it afterwards. Between versions of a built-in kind, fields are matched by name.
  reason: Following it would add calls of the webhook to ordinary writes.

- subject: Defaults of another version
  kybern: Those that a custom resource gets when it is written in another version than it is stored in are no change of its spec.
  reason: In Kubernetes a new label can raise the generation that way, or break a rule that makes the spec immutable.

- subject: Devices (`resource.k8s.io`)
  kybern: The objects are stored, but claims are not allocated; a pod with `resourceClaims` stays Pending and says so.
  reason: Not built.

- subject: Unsupported fields
  kybern: A write that uses [one of them](#unsupported-fields-labels-and-annotations) gets a warning.
  reason: It would otherwise be ignored in silence.
  lines: ['\.warnings\.".*: not supported by Kybern; .*: true != null$']

- subject: Gangs and extenders
  kybern: A gang's `schedulingConstraints` are ignored, and extenders have no `preempt` verb.
  reason: Not built.

- subject: ServiceCIDR, IPAddress
  kybern: Stored, but Service addresses come from the range in the cluster's settings.
  reason: Addresses are claimed in the Service's own transaction.

- subject: Trust bundles, pod certificates
  kybern: Both work as projected volumes. You bring the signer; none is built in.
  reason: What a certificate says is the signer's policy.

- subject: StorageVersionMigration
  kybern: For custom resources only. [Encrypt Secrets](../security.md) explains how to re-encrypt Secrets.
  reason: Built-in kinds have one storage version.

- subject: Extension API servers
  kybern: >-
    Their objects are deleted with their namespace, but not with their owners. While one that may store namespaced
    objects is down or has no Service, deleted namespaces stay Terminating, except the server's own. A metrics server
    does not hold them up.
  reason: The garbage collector does not depend on other servers.

- subject: Certificates of webhooks and extension API servers
  kybern: One that has no DNS names is accepted if its common name matches; Kubernetes refuses it.
  reason: Clusters may depend on such a webhook, which would otherwise refuse every write.

- subject: Admission
  kybern: >-
    A new webhook or policy can take 0.5 s to apply on every master. Webhooks, policies and quotas do not see the Leases
    of nodes and masters, nor changes of only a Node's conditions or health taints.
  reason: A slow webhook must not stop elections and heartbeats.

# --- version

- subject: Later fields
  cause: version
  kybern: Accepts the fields of Kubernetes 1.37.
  reason: 1.34 does not know them, or drops them behind a feature gate.
  lines:
    - '^(?!PATCH \w+ unknown\.).*\.message: .* != ".*strict decoding error: unknown field'
    - '^(?!PATCH \w+ unknown\.)PATCH .*\.invalid: .* != "patch"$'
    - '\.body\.status\.(extendedResourceClaimStatus|allocation\.allocationTimestamp|allocation\.devices\.results\[0\]\.binding\w+): .* != null$'
    - 'StatefulSet .*rollingUpdate\.maxUnavailable'
    - '^\w+ (DeviceClass|Lease|ResourceSlice) .*\.body\.spec.*(extendedResourceName|preferredHolder|strategy|binding\w+|bindsToNode).* != null$'
  whole_step: true

- subject: Later kinds
  cause: version
  kybern: >-
    Serves mutating admission policies, trust bundles, pod certificates and device taint rules in `v1`. CSIDrivers and
    PriorityClasses count their generations.
  reason: Alpha or beta.
  lines:
    - '^GET discovery .*\.resources\.(mutatingadmissionpolic|devicetaintrules)\S*: .* != null$'
    - '^\w+ (CSIDriver|PriorityClass)\b.*\.body\.metadata\.generation: '

- subject: Storage versions
  cause: version
  kybern: Definitions, devices and VolumeAttributesClasses are stored as `v1`, and have its `storageVersionHash`.
  reason: Stored in a beta version.
  lines: ['^GET discovery .*\.resources\.(customresourcedefinitions|deviceclasses|resource(claims|claimtemplates|slices)|volumeattributesclasses)\.storageVersionHash: "\S+" != "\S+"$']

- subject: Parallel StatefulSets
  cause: version
  kybern: A rollout counts every unavailable pod against `maxUnavailable`.
  reason: It replaces the last pod even while an earlier one is unavailable.
  lines: ['^changes\.Pod/web-\d+ deleted: null != 1$']
  when: parallel_rollout
  diverges: true

- subject: StatefulSets with `OnDelete`
  cause: version
  kybern: The newest revision becomes `currentRevision` once all pods have it and are ready.
  reason: It stays at the first revision.
  lines: ['^objects\.StatefulSet/web\.status\.currentRevision: ']
  when: replaced_on_delete
  diverges: true

- subject: Resizing with pod-level resources
  cause: version
  kybern: Such a pod's containers can be resized within its totals.
  reason: Refused.
  lines: ['^PATCH Pod resize\.invalid: .* != "\[\]"$']
  diverges: true

- subject: The condition `Unused`
  cause: version
  kybern: A claim says whether a pod uses it, and since when.
  reason: 1.34 has no such condition.
  lines: ['\.status\.conditions(\.Unused)?: (\{"Unused": )?\{[^{}]*"type": "Unused"\}\}? != null$']

- subject: Suspended Jobs
  cause: version
  kybern: A suspended Job has no `startTime`.
  reason: 1.34 keeps it until the Job is resumed.
  lines: ['Job\b.*\.status\.startTime: null != "<now>"$', '^GET Job\.rows\[0\]\.Duration: "" != ']

# --- race

- subject: Number of writes
  cause: race
  kybern: >-
    The generations of ReplicaSets and EndpointSlices that controllers write may differ, and so may the reason of a Deployment's
    `Progressing` just after it has adopted a ReplicaSet.
  reason: They depend on how many changes a controller sees at once.
  lines:
    - '^objects\.(ReplicaSet/web-<hash\d+>|EndpointSlice/\S+)\.(metadata\.generation|status\.observedGeneration): '
    - '\.Progressing\.(reason: "FoundNewReplicaSet" != "ReplicaSetUpdated"|message: "Found new .* != ".* is progressing\.")$'

- subject: Lost updates
  cause: race
  kybern: Has no events about conflicts between controllers, or for what another controller did first.
  reason: Kubernetes has them only when it loses such a race.
  lines:
    - '^events\.StatefulSet/\S+ Warning FailedUpdate: null != true$'
    - '^events\.\S+ Warning FailedToUpdateEndpoint(Slices)?: null != true$'
    - '^events\.DaemonSet/\S+ Normal SuccessfulDelete: '

- subject: Taints and terminating pods
  cause: race
  kybern: A pod that is already terminating is not evicted for a taint, and gets no `DisruptionTarget`.
  reason: Kubernetes marks it too, and its DaemonSet controller races with that.
  lines:
    - '^objects\.Pod/\S+\.conditions\.DisruptionTarget(\.observedGeneration: 1 != 2|: null != .*"observedGeneration": 2, "reason": "DeletionByTaintManager".*)$'
    - '^events\.Pod/\S+ Normal TaintManagerEviction: null != true$'
  when: evicted_while_terminating
  diverges: true

- subject: A CronJob without history
  cause: race
  kybern: A Job that is deleted as it finishes has the event `SawCompletedJob`.
  reason: Kubernetes has that, `MissingJob` or neither, depending on which of its caches is ahead.
  lines: ['^events\.CronJob/web Normal (SawCompletedJob: true != null|MissingJob: null != true)$']
  when: no_history

- subject: A StatefulSet that is deleted in the foreground
  cause: race
  kybern: Its revisions stay deleted.
  reason: Kubernetes' controller may create one again, which the garbage collector deletes again.
  lines: ['^changes\.ControllerRevision/\S+ created: null != \d+$']
  when: set_is_deleted
  diverges: true

- subject: Claims that wait for a pod
  cause: race
  kybern: A claim that is older than its pod gets the event `WaitForPodScheduled` when volumes, classes or nodes change.
  reason: Kubernetes records it at its next periodic sync, if the pod still waits then.
  lines: ['^events\.PersistentVolumeClaim/[ab] Normal WaitForPodScheduled: ']

- subject: Storage version hashes
  cause: race
  kybern: Those of custom resources differ between runs.
  reason: They are hashes of the group's name, which has the scenario's namespace in it.
  lines: ['^GET discovery\.resources\.\w+\.storageVersionHash: "\S+" != "\S+"$']

- subject: Status of FlowSchemas
  cause: race
  kybern: FlowSchemas have the condition `Dangling`.
  reason: The reference runs without priority and fairness, which would write it.
  lines: ['FlowSchema\b.*\.status: \{"conditions": \{"Dangling".* != null$', '^GET FlowSchema\.rows\[0\]\.MissingPL: "\w+" != "\?"$']

# --- open

- subject: Warnings
  cause: open
  kybern: Has the common warnings about pods, names and Services, but not all; none about overlapping paths in a volume, for example.
  reason: Not built.
  lines: ['\.warnings\."(spec\.nodeAffinity\S+ \S+ is|metadata\.annotations\[container\.apparmor\S+|spec\.addressType: FQDN endpoints are|\S+ The Recycle reclaim policy is) deprecated.*: null != true$']

- subject: Looser validation
  cause: open
  kybern: >-
    Accepts some things that Kubernetes refuses. Examples: a Job with its own selector but no `manualSelector`, a Job's status
    that skips `SuccessCriteriaMet`, Linux options in a Windows pod, a mirror pod that refers to Secrets unless a node creates it,
    and a `loadBalancerClass` that is added later.
  reason: Such a manifest works only here.

- subject: Defaults
  cause: open
  kybern: >-
    A template with `hostNetwork` gets host ports, as pods do, and a StatefulSet that names `RollingUpdate` gets a partition of 0.
    A load balancer's address gets no `ipMode`, amounts below `1m` are not rounded up, and repeated owners are kept.
  reason: Changing a template's defaults would roll out workloads.

- subject: Services in validating webhooks
  cause: open
  kybern: A new Service has no cluster IP or node ports yet, unless it asks for certain ones.
  reason: They are chosen in its transaction.

- subject: The annotation `deprecated.deployment.rollback.to`
  cause: open
  kybern: It has no effect, and gets a warning.
  reason: '`kubectl rollout undo` does not use it.'

- subject: Validation of devices
  cause: open
  kybern: Accepts unknown counter sets.
  reason: Claims are not allocated, so they have no effect.
  lines: ['^\w+ Resource\w+ .*(\.consumesCounters.*)\.code: 20\d != 422$']
  whole_step: true

- subject: Removing a whole status
  cause: open
  kybern: It also removes a StatefulSet's `collisionCount` and a volume's `lastPhaseTransitionTime`.
  reason: Kubernetes refuses the former, and sets the latter again.
  lines: ['^PATCH StatefulSet \.status=None\.code: 200 != 422$', '^PATCH PersistentVolume \.status=None\.body\.status\.lastPhaseTransitionTime: null != ']
  whole_step: true

# --- The node (tests/compare/node)

- subject: A container's processes
  kybern: Their number has a default bound, and one that holds much memory for a minute gets a lower OOM score.
  reason: One container must not take the host or a quiet neighbour down.
  lines: ['^sees\.\S+\.cgroup\.pids\.max: "\d+" != "max"$']

- subject: Capabilities with the prefix `CAP_`
  kybern: They are added and dropped like those without it.
  reason: containerd ignores them, so that a container keeps what its author meant to drop.
  lines: ['^sees\.\w+\.capabilities/prefix(/probe)?\.Cap(Bnd|Eff|Prm): "00000000a80435fa" != "00000000a80425fb"$']

- subject: The group in an image's `USER user:group`
  kybern: It is the primary group, unless the pod names a user or a group. On containerd, a group that is given by name excludes the user's other groups.
  reason: A kubelet passes on only the user, who then gets the group in `/etc/passwd`, or root's.
  lines:
    - '^sees\.\w+\.users/(numeric|named)(/probe)?\.Gid: "2000 2000 2000 2000" != "1001 '
    - '^sees\.\w+\.users/(numeric|named)(/probe)?\.Groups: "7 8 50 2000 4000" != "7 8 50 1001 4000"$'
    - '^sees\.containerd\.users/named(/probe)?\.Groups: "7 8 2000 4000" != '

- subject: An `emptyDir` in memory
  kybern: It is mounted `nosuid,nodev`.
  reason: It needs neither, and a container's own `/dev/shm` has both flags too.
  lines: ['^sees\.\w+\.shared/a(/probe)?\.mount\./dev/shm: "rw,nosuid,nodev,(.*)" != "rw,\2"$']

- subject: A pod that names no seccomp profile, on Docker or with `pod_confinement=docker`
  kybern: It gets the runtime's default profile, as with the kubelet's `seccompDefault`. `Unconfined` turns that off.
  reason: That is safer than none.
  lines: ['^sees\.docker\.(?!capabilities/unconfined)[-\w/]+\.Seccomp: "2" != "0"$']

- subject: Low ports and ping without privileges, on Docker or on containerd with `pod_confinement=docker`
  kybern: Both are allowed, unless the pod's `sysctls` say otherwise.
  reason: containerd allows them too from version 2 on; before, only if it is configured to.
  lines:
    - '^sees\.docker\.(?!shared/)[-\w/]+\.sysctl\.net/ipv4/ip_unprivileged_port_start: "0" != "1024"$'
    - '^sees\.docker\.(?!shared/)[-\w/]+\.sysctl\.net/ipv4/ping_group_range: "0 2147483647" != "1 0"$'

- subject: What else a container sees on Docker
  kybern: >-
    There is a file `/.dockerenv`. Each container has its own UTS namespace, with the pod's host name. An image's `VOLUME`
    is a slave mount. A command without a terminal has no `TERM` in a container with one. A privileged container, or one that
    adds `ALL`, does not start where Docker itself lacks a capability. On Docker 20.10, the last output of an
    exec can be lost if the process exits while a slow client still reads. In a log line above 16 KiB, a character of
    several bytes can be replaced by U+FFFD.
  reason: Docker has no option for these.
  lines:
    - '^sees\.docker\.[-\w/]+\.root: "\.dockerenv (.*)" != "\1"$'
    - '^sees\.docker\.[-\w/]+\.namespace\.uts: "own" != "pod"$'
    - '^sees\.docker\.[-\w/]+\.mount\./data: "(.*) master" != "\1 -"$'
    - '^sees\.docker\.db-1/overrides/probe\.env\.TERM: null != "xterm"$'
    - '^sees\.docker\.privileged/(privileged|all)(/probe)?\.refused: ".*unable to apply caps: operation not permitted'

- subject: A container's `status.image`
  kybern: It is the name that the pod gives.
  reason: A kubelet passes on any of the runtime's names for the image, which may be another tag.
  lines: ['^node[-\w]*\.status\.\w+\.\w+\.image: "([^"]+)" != "docker\.io/(library/)?\1"']

- subject: Resources in the status of a container that has not started
  kybern: '`resources` and `allocatedResources` are set from the start.'
  reason: They record what the node has granted. A kubelet keeps that in a file.
  lines: ['^node[-\w]*\.status\.\w+\.\w+\.(resources|allocatedResources): \{.*\} != null$']

- subject: The status of a finished pod
  kybern: It is not written again when the pod is deleted, and it keeps each container's exit and last state.
  reason: That saves a write for each pod. A kubelet loses these when it removes the containers first.
  lines:
    - '^node[-\w]*\.status\.finalGeneration: '
    - '^node[-\w]*\.status\.\w+\.\w+\.lastState\.terminated: \{.*\} != null$'

- subject: Conditions of a pod that is rejected, or deleted before it has started
  kybern: '`PodScheduled` stays, and `Ready` has the reason `PodFailed`.'
  reason: A kubelet sets the phase without bringing the conditions up to date.
  lines:
    - '^node[-\w]*\.status\.conditions\.PodScheduled: \{"status": "True"\} != null$'
    - '^node[-\w]*\.status\.conditions\.\w*Ready\.reason: "PodFailed" != "ContainersNotReady"$'
    - '^node[-\w]*\.status\.conditions\.\w*Ready\.message: null != "containers with unready status'

- subject: Wording of the node's refusals
  kybern: Some messages leave out the pod's name or the parser's error, or name the setting in node.yaml.
  reason: The reasons are the same, and clients match those.
  lines:
    - '^node[-\w]*\.status\..*\.waiting\.message: "container has runAsNonRoot and image will run as root" != "container has runAsNonRoot and image will run as root '
    - '^node[-\w]*\.status\..*\.waiting\.message: "Failed to apply default image tag .* != "Failed to apply default image tag '
    - '^node[-\w]*\.status\.message: "(Pod was rejected: forbidden sysctl: .* not allowlisted); see .* != "\1"$'

- subject: The events `ResizeStarted` and `ResizeInfeasible`
  kybern: They are recorded.
  reason: Later kubelets record them too.
  cause: version
  lines: ['^node[-\w]*\.events\.Resize(Started|Infeasible)/: "\w+" != null$']

- subject: The folder of a ConfigMap, Secret, downwardAPI or projected volume
  kybern: It has mode 755 and belongs to root. Its files have the modes and the group that the pod asks for.
  reason: The mount is read-only, so a kubelet's 777 allows nothing more.
  lines: ['^node\.reports\.\w+\[\d+\]: "(/v/\w+) 755 0 0 ro" != "\1 [123]?777 0 \d+ ro"$']

- subject: Init containers that run again in a new sandbox
  kybern: Their `restartCount` goes on, and their status shows the new run.
  reason: A kubelet removes the earlier ones and counts from 0.
  lines: ['^node-new-sandbox\.status\.initContainerStatuses\.\w+\.restartCount: ']

- subject: The phase while init containers run again in a new sandbox
  kybern: Pending.
  reason: A kubelet may go on showing the first run's exit, and Running.
  cause: race
  diverges: true
  lines: ['^node-new-sandbox\.status\.initContainerStatuses\.\w+\.state\.running: \{\} != null$']

- subject: A static pod whose file is removed while the agent is down
  kybern: Its containers get SIGTERM and two seconds.
  reason: Under a kubelet they do not get to handle the signal.
  lines: ['^node-orphan\.history\.']

- subject: '`volumeMounts` in the status of a static pod'
  kybern: They stay when the agent restarts.
  reason: A kubelet loses them.
  lines: ['^node\.status\.\w+\.\w+\.volumeMounts: \[.*\] != null$']

- subject: A deadline that passes after the pod has finished
  kybern: The pod's status stays as it is.
  reason: A kubelet that restarts adds the reason `DeadlineExceeded`, even to a pod that has succeeded.
  lines:
    - '^node\.events\.DeadlineExceeded/: null != "Normal"$'
    - '^node\.status\.reason: null != "DeadlineExceeded"$'
    - '^node\.status\.message: "" != "Pod was active on the node longer'

- subject: An infeasible resize that is asked for while the agent is down
  kybern: The pod gets the condition `PodResizePending`.
  reason: A kubelet does not resize it either, but does not say why.
  lines: ['^node\.status\.conditions\.PodResizePending: \{.*"observedGeneration": \d+, "reason": "Infeasible".*\} != null$']

- subject: An evicted pod whose containers all exit with 0
  kybern: It is Failed, with the reason `Evicted`.
  reason: A kubelet may call it Succeeded, and a Job then counts work that was cut short.
  diverges: true
  lines: ['^node-evicted\.status\.phase: "Failed" != "Succeeded"$']

- subject: 'A pod with `restartPolicy: Never` that loses its sandbox while an init container runs'
  kybern: It fails, whatever that container's exit code.
  reason: After a 0, a kubelet leaves it Pending and starts nothing.
  diverges: true
  lines: ['^node-new-sandbox\.status\.phase: "Failed" != "Pending"$']

- subject: The event `FailedToRetrieveImagePullSecret`
  kybern: It is recorded only when an image is pulled.
  reason: Pull secrets are read only when they are needed.
  lines: ['^node\.events\.FailedToRetrieveImagePullSecret/: null != "Warning"$']

- subject: A container that exits with 0 when it is stopped for a failed postStart hook or a lost sandbox
  kybern: 'With `restartPolicy: OnFailure` it starts again.'
  reason: Its work was cut short. A kubelet may count it as completed.
  diverges: true
  lines: ['^node(-new-sandbox)?\.stoppedAndNotRestarted: null != \[']

- subject: 'A container with its own `restartPolicy: Never` whose pod loses its sandbox'
  kybern: It is not started again.
  reason: Its policy overrides the pod's. For a new sandbox, a kubelet looks only at the pod's.
  diverges: true
  lines: ['^node-new-sandbox-never\.history\.\w+: "(.*)" != "\1 start"$']

- subject: The event `FailedKillPod` for a container that exits while it is being killed
  cause: race
  kybern: It is not recorded.
  reason: 'containerd may answer `ttrpc: closed` then. A kubelet records that and tries again.'
  lines: ['^node-evicted\.events\.FailedKillPod/: null != "Warning"$']
