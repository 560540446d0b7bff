# Valid objects with nested structs that generated values cannot reach. `compare` changes each of their fields in turn.
apiVersion: v1
kind: PodTemplate
template:
  spec:
    os: {name: linux}
    initContainers:
    - {name: side, image: i, restartPolicy: Always}
    containers:
    - name: c
      image: i
      ports: [{containerPort: 80, hostPort: 80}]
      env:
      - {name: A, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
      - {name: B, valueFrom: {resourceFieldRef: {resource: limits.cpu}}}
      - {name: C, valueFrom: {secretKeyRef: {name: s, key: k}}}
      - {name: D, valueFrom: {fileKeyRef: {volumeName: v, path: p, key: K}}}
      envFrom: [{configMapRef: {name: m}}]
      resources: {limits: {cpu: "2", example.com/gpu: "1"}, requests: {cpu: "1", example.com/gpu: "1"}}
      resizePolicy: [{resourceName: cpu, restartPolicy: NotRequired}]
      restartPolicy: Never
      restartPolicyRules: [{action: Restart, exitCodes: {operator: In, values: [42]}}]
      volumeMounts: [{name: v, mountPath: /v, readOnly: true, recursiveReadOnly: Enabled}]
      volumeDevices: [{name: claim, devicePath: /dev/d}]
      livenessProbe: {httpGet: {port: 80}}
      securityContext: {seccompProfile: {type: Localhost, localhostProfile: p}, appArmorProfile: {type: Unconfined}}
    volumes:
    - {name: v, emptyDir: {}}
    - name: claim
      ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}}
    - name: files
      projected:
        sources:
        - configMap: {name: m, items: [{key: k, path: a}]}
        - secret: {name: s, items: [{key: k, path: b}]}
        - downwardAPI: {items: [{path: c, fieldRef: {fieldPath: metadata.labels}}]}
    hostAliases: [{ip: 192.0.2.1, hostnames: [h]}]
    tolerations: [{key: k, operator: Equal, value: v, effect: NoExecute}]
    topologySpreadConstraints:
    - {maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, labelSelector: {}, matchLabelKeys: [k]}
    affinity:
      nodeAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          nodeSelectorTerms:
          - matchExpressions: [{key: k, operator: In, values: [v]}]
            matchFields: [{key: metadata.name, operator: In, values: [n1]}]
      podAntiAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
        - {topologyKey: zone, matchLabelKeys: [l], labelSelector: {matchExpressions: [{key: k, operator: Exists}]}}
---
apiVersion: v1
kind: Service
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  sessionAffinity: ClientIP
  sessionAffinityConfig: {clientIP: {timeoutSeconds: 60}}
  ports: [{name: a, port: 80}, {name: b, port: 81}]
---
{apiVersion: v1, kind: Service, spec: {type: ExternalName, externalName: db.example, ports: [{port: 80}]}}
---
{apiVersion: v1, kind: Endpoints, subsets: [{addresses: [{ip: 192.0.2.1}], ports: [{port: 80}]}]}
---
apiVersion: v1
kind: LimitRange
spec:
  limits:
  - {type: Container, min: {cpu: 100m}, max: {cpu: "2"}, maxLimitRequestRatio: {cpu: "2"}}
  - {type: PersistentVolumeClaim, max: {storage: 1Gi}}
---
apiVersion: v1
kind: ResourceQuota
spec: {hard: {pods: "9"}, scopeSelector: {matchExpressions: [{scopeName: PriorityClass, operator: In, values: [p]}]}}
---
apiVersion: v1
kind: PersistentVolume
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Gi}
  csi: {driver: d.example, volumeHandle: h, nodePublishSecretRef: {name: s, namespace: default}}
---
apiVersion: v1
kind: PersistentVolume
spec: {accessModes: [ReadWriteMany], capacity: {storage: 1Gi}, nfs: {server: nfs.example, path: /data}}
---
apiVersion: v1
kind: PersistentVolumeClaim
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Gi}}
  dataSource: {kind: PersistentVolumeClaim, name: original}
---
apiVersion: batch/v1
kind: CronJob
spec:
  schedule: "@daily"
  jobTemplate:
    spec:
      completionMode: Indexed
      completions: 3
      backoffLimitPerIndex: 1
      successPolicy: {rules: [{succeededIndexes: 0-1}]}
      podFailurePolicy:
        rules:
        - {action: FailJob, onExitCodes: {operator: In, values: [1, 2]}}
        - {action: Ignore, onPodConditions: [{type: DisruptionTarget}]}
      template: {spec: {restartPolicy: Never, containers: [{name: c, image: i}]}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
spec:
  maxReplicas: 3
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
  behavior: {scaleUp: {policies: [{type: Pods, value: 1, periodSeconds: 60}]}}
  metrics:
  - {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}}
  - type: Object
    object: {describedObject: {kind: Service, name: s}, metric: {name: m}, target: {type: Value, value: "1"}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
spec:
  defaultBackend: {resource: {apiGroup: example.com, kind: Bucket, name: b}}
  rules:
  - http: {paths: [{path: /a//b, pathType: ImplementationSpecific, backend: {service: {name: s, port: {name: web}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
spec: {podSelector: {}, egress: [{ports: [{port: 80}], to: [{ipBlock: {cidr: 192.0.2.0/24}}]}]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
roleRef: {kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, name: s, namespace: default}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
webhooks:
- name: a.hooks.example
  sideEffects: None
  admissionReviewVersions: [v1]
  clientConfig: {service: {namespace: default, name: s}}
  matchConditions: [{name: c, expression: "true"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
spec:
  paramKind: {apiVersion: v1, kind: ConfigMap}
  matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE]}]}
  variables: [{name: v, expression: "1"}]
  auditAnnotations: [{key: k, valueExpression: "'v'"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
spec: {policyName: p, validationActions: [Deny], paramRef: {selector: {}, parameterNotFoundAction: Deny}}
