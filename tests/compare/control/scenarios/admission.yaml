---
name: overhead needs a runtime class
steps:
- create: {kind: RuntimeClass, metadata: {name: $NS}, handler: runc, overhead: {podFixed: {cpu: 100m}}}
- create: {kind: Pod, metadata: {name: a}, spec: {containers: &c [{name: c, image: i}], overhead: {cpu: 100m}}}
- create: {kind: Pod, metadata: {name: b}, spec: {containers: *c, runtimeClassName: $NS, overhead: {cpu: 200m}}}
- create: {kind: Pod, metadata: {name: c}, spec: {containers: *c, runtimeClassName: $NS, overhead: {cpu: "0.1"}}}
---
name: limit range totals count init containers and sidecars
steps:
- create: {kind: LimitRange, metadata: {name: l}, spec: {limits: [{type: Pod, max: {cpu: "1"}}]}}
- create:
    kind: Pod
    metadata: {name: init}
    spec:
      containers: &c [{name: c, image: i, resources: {limits: {cpu: 600m}}}]
      initContainers: [{name: i, image: i, resources: {limits: {cpu: "2"}}}]
- create:
    kind: Pod
    metadata: {name: sidecar}
    spec:
      containers: *c
      initContainers: [{name: i, image: i, restartPolicy: Always, resources: {limits: {cpu: 600m}}}]
- create:
    kind: Pod
    metadata: {name: fits}
    spec:
      containers: *c
      initContainers: [{name: i, image: i, resources: {limits: {cpu: 600m}}}]
---
name: a claim cannot grow beyond its limit range
steps:
- create: {kind: StorageClass, metadata: {name: $NS}, provisioner: example.com/disk, allowVolumeExpansion: true}
- create: {kind: LimitRange, metadata: {name: l}, spec: {limits: [{type: PersistentVolumeClaim, max: {storage: 2Gi}}]}}
- create:
    kind: PersistentVolume
    metadata: {name: $NS}
    spec:
      capacity: {storage: 1Gi}
      accessModes: [ReadWriteOnce]
      storageClassName: $NS
      csi: {driver: example.com, volumeHandle: $NS}
- create:
    kind: PersistentVolumeClaim
    metadata: {name: a}
    spec: {accessModes: [ReadWriteOnce], storageClassName: $NS, resources: {requests: {storage: 1Gi}}}
- {patch: PersistentVolumeClaim/a, with: {spec: {resources: {requests: {storage: 3Gi}}}}}
- {patch: PersistentVolumeClaim/a, with: {spec: {resources: {requests: {storage: 2Gi}}}}}
---
name: warnings about a pod template come with its creation and its changes
steps:
- create:
    kind: Deployment
    metadata: {name: a.b}
    spec:
      replicas: 0
      selector: {matchLabels: {app: web}}
      template:
        metadata: {labels: {app: web}}
        spec:
          nodeSelector: {beta.kubernetes.io/os: linux, failure-domain.beta.kubernetes.io/zone: a}
          hostAliases: [{ip: 192.0.2.1, hostnames: [a]}, {ip: 192.0.2.1, hostnames: [b]}]
          imagePullSecrets: [{name: a}, {name: a}]
          topologySpreadConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule}]
          volumes: [{name: v, projected: {sources: [{}]}}, {name: w, gitRepo: {repository: r}}]
          containers:
          - name: c
            image: i
            resources: {requests: {memory: 100m}}
            env: [{name: A, value: a}, {name: A, value: $(A)b}, {name: A, value: c}]
- {patch: Deployment/a.b, with: {metadata: {labels: {a: b}}}}
- {patch: Deployment/a.b, with: {spec: {minReadySeconds: 1}}}
---
name: a negative pod-level request is refused
steps:
- create: {kind: Pod, metadata: {name: a}, spec: {containers: [{name: c, image: i}], resources: {requests: {cpu: "-1"}}}}
---
name: two budgets forbid an eviction
steps:
- create: {kind: PodDisruptionBudget, metadata: {name: "A:b"}, spec: &spec {selector: {matchLabels: {app: web}}, minAvailable: 0}}
- create: {kind: Pod, metadata: {name: a, labels: {app: web}}, spec: {containers: [{name: c, image: i}]}}
- {pods: ready}
- create: {kind: PodDisruptionBudget, metadata: {name: b}, spec: *spec}
- {post: Pod/a/eviction, with: {apiVersion: policy/v1, kind: Eviction, metadata: {name: a}}}
---
name: warnings about ports
steps:
- settle: false
  query: dryRun=All
  create:
    kind: Pod
    metadata: {name: a}
    spec:
      initContainers: [{name: i, image: i, ports: [{name: web, containerPort: 80, hostPort: 81}]}]
      containers:
      - name: c
        image: i
        ports:
        - {name: web, containerPort: 80, hostIP: 192.0.2.1}
        - {containerPort: 80, protocol: UDP}
        - {containerPort: 80, hostPort: 81, hostIP: 192.0.2.1}
      - name: d
        image: i
        ports:
        - {containerPort: 80, hostPort: 81, hostIP: 192.0.2.2}
        - {containerPort: 80, hostPort: 82}
        - {containerPort: 80, hostPort: 81}
        - {containerPort: 80, protocol: UDP}
        - {containerPort: 80}
---
name: warnings come with a refusal
steps:
- create: &pod {kind: Pod, metadata: {name: a.b}, spec: {schedulerName: none, containers: [{name: c, image: i}]}}
- create: *pod
- create: {kind: ConfigMap, metadata: {name: a}, data: {"a b": c}, unknown: 1}
- create: {kind: ConfigMap, metadata: {name: a}}
- put: ConfigMap/a
  with: {apiVersion: v1, kind: ConfigMap, metadata: {name: a}, data: {"a b": c}, unknown: 1}
- patch: ConfigMap/a
  with: {data: {"a b": c}, unknown: 1}
