# Classic failures, each in an object of its own; failures.py says what each is explained with.
# REGISTRY is one on the node's own loopback that has no such image.
apiVersion: v1
kind: Namespace
metadata: {name: failing}
---
apiVersion: v1
kind: Namespace
metadata: {name: full}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: small, namespace: full}
spec: {hard: {pods: "0"}}
---
apiVersion: v1
kind: Namespace
metadata: {name: limited}
---
apiVersion: v1
kind: LimitRange
metadata: {name: small, namespace: limited}
spec: {limits: [{type: Container, max: {memory: 32Mi}}]}
---
apiVersion: v1
kind: Namespace
metadata: {name: guarded, labels: {pod-security.kubernetes.io/enforce: restricted}}
---
apiVersion: v1
kind: Secret
metadata: {name: login, namespace: failing}
stringData: {password: x}
---
apiVersion: v1
kind: Secret
metadata: {name: registry, namespace: failing}
type: kubernetes.io/dockerconfigjson
stringData: {.dockerconfigjson: '{"auths": {"REGISTRY": {"username": "someone", "password": "secret"}}}'}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: image, namespace: failing}
spec:
  replicas: 2
  selector: {matchLabels: {app: image}}
  template:
    metadata: {labels: {app: image}}
    spec:
      nodeSelector: {kubernetes.io/hostname: n1}
      imagePullSecrets: [{name: registry}]
      containers: [{name: c, image: "REGISTRY/team/none:1"}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: key, namespace: failing}
spec:
  selector: {matchLabels: {app: key}}
  template:
    metadata: {labels: {app: key}}
    spec:
      containers:
        - name: c
          image: kybern/hello:1
          env: [{name: USER, valueFrom: {secretKeyRef: {name: login, key: username}}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: config, namespace: failing}
spec:
  selector: {matchLabels: {app: config}}
  template:
    metadata: {labels: {app: config}}
    spec:
      containers: [{name: c, image: "kybern/hello:1", volumeMounts: [{name: v, mountPath: /v}]}]
      volumes: [{name: v, configMap: {name: nowhere}}]
---
# Fine by itself; Services and budgets below are about it.
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: failing}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: c, image: "kybern/hello:1", ports: [{containerPort: 8080}]}]
---
apiVersion: v1
kind: Service
metadata: {name: selector, namespace: failing}
spec: {selector: {app: wbe}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: port, namespace: failing}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 9999}]}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: failing}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: readiness, namespace: failing}
spec:
  selector: {matchLabels: {app: readiness}}
  template:
    metadata: {labels: {app: readiness}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: c
          image: kybern/hello:1
          readinessProbe: {httpGet: {path: /healthy, port: 8080}, periodSeconds: 1}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: liveness, namespace: failing}
spec:
  selector: {matchLabels: {app: liveness}}
  template:
    metadata: {labels: {app: liveness}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: c
          image: kybern/busybox:1
          command: [sh, -c, "trap exit TERM; sleep 3600 & wait"]
          livenessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1, failureThreshold: 1}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: memory, namespace: failing}
spec:
  selector: {matchLabels: {app: memory}}
  template:
    metadata: {labels: {app: memory}}
    spec:
      containers:
        - name: c
          image: kybern/busybox:1
          command: [sh, -c, "x=0123456789; while true; do x=$x$x; done"]
          resources: {limits: {memory: 16Mi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: crash, namespace: failing}
spec:
  selector: {matchLabels: {app: crash}}
  template:
    metadata: {labels: {app: crash}}
    spec:
      containers:
        - name: c
          image: kybern/busybox:1
          command: [sh, -c, "echo connecting to the database >&2; echo 'fatal: DATABASE_URL is not set' >&2; exit 3"]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: command, namespace: failing}
spec:
  selector: {matchLabels: {app: command}}
  template:
    metadata: {labels: {app: command}}
    spec: {containers: [{name: c, image: "kybern/busybox:1", command: [/bin/serve]}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: cpu, namespace: failing}
spec:
  selector: {matchLabels: {app: cpu}}
  template:
    metadata: {labels: {app: cpu}}
    spec: {containers: [{name: c, image: "kybern/hello:1", resources: {requests: {cpu: "500"}}}]}
---
# n2 gets a taint.
apiVersion: apps/v1
kind: Deployment
metadata: {name: taint, namespace: failing}
spec:
  selector: {matchLabels: {app: taint}}
  template:
    metadata: {labels: {app: taint}}
    spec:
      nodeSelector: {kubernetes.io/hostname: n2}
      containers: [{name: c, image: "kybern/hello:1"}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: nodes, namespace: failing}
spec:
  selector: {matchLabels: {app: nodes}}
  template:
    metadata: {labels: {app: nodes}}
    spec:
      nodeSelector: {disk: ssd}
      containers: [{name: c, image: "kybern/hello:1"}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: apart, namespace: failing}
spec:
  replicas: 3
  selector: {matchLabels: {app: apart}}
  template:
    metadata: {labels: {app: apart}}
    spec:
      terminationGracePeriodSeconds: 1
      tolerations: [{operator: Exists}]
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {labelSelector: {matchLabels: {app: apart}}, topologyKey: kubernetes.io/hostname}
      containers: [{name: c, image: "kybern/hello:1"}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: failing}
spec: {accessModes: [ReadWriteOnce], storageClassName: fast, resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: claim, namespace: failing}
spec:
  selector: {matchLabels: {app: claim}}
  template:
    metadata: {labels: {app: claim}}
    spec:
      containers: [{name: c, image: "kybern/hello:1", volumeMounts: [{name: v, mountPath: /v}]}]
      volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: quota, namespace: full}
spec:
  selector: {matchLabels: {app: quota}}
  template:
    metadata: {labels: {app: quota}}
    spec: {containers: [{name: c, image: "kybern/hello:1"}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: limit, namespace: limited}
spec:
  selector: {matchLabels: {app: limit}}
  template:
    metadata: {labels: {app: limit}}
    spec: {containers: [{name: c, image: "kybern/hello:1", resources: {limits: {memory: 64Mi}}}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: security, namespace: guarded}
spec:
  selector: {matchLabels: {app: security}}
  template:
    metadata: {labels: {app: security}}
    spec: {containers: [{name: c, image: "kybern/hello:1"}]}
---
apiVersion: v1
kind: Pod
metadata: {name: gate, namespace: failing}
spec:
  schedulingGates: [{name: example.com/approved}]
  containers: [{name: c, image: "kybern/hello:1"}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: budget, namespace: failing}
spec: {minAvailable: 1, selector: {matchLabels: {app: web}}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: held, namespace: failing, finalizers: [example.com/backup]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: job, namespace: failing}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers: [{name: c, image: "kybern/busybox:1", command: [sh, -c, "echo no such table: users; exit 1"]}]
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: cron, namespace: failing}
spec:
  schedule: "* * * * *"
  suspend: true
  jobTemplate:
    spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: "kybern/busybox:1"}]}}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: scaler, namespace: failing}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
  maxReplicas: 3
  metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: priority, namespace: failing}
spec:
  selector: {matchLabels: {app: priority}}
  template:
    metadata: {labels: {app: priority}}
    spec:
      priorityClassName: important
      containers: [{name: c, image: "kybern/hello:1"}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: account, namespace: failing}
spec:
  selector: {matchLabels: {app: account}}
  template:
    metadata: {labels: {app: account}}
    spec:
      serviceAccountName: robot
      containers: [{name: c, image: "kybern/hello:1"}]
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: own}
spec: {controller: example.com/own}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: ingress, namespace: failing}
spec:
  ingressClassName: own
  rules:
    - host: shop.example.com
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: shop, port: {number: 80}}}}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: init, namespace: failing}
spec:
  selector: {matchLabels: {app: init}}
  template:
    metadata: {labels: {app: init}}
    spec:
      initContainers: [{name: migrate, image: "kybern/busybox:1", command: [sh, -c, "echo cannot reach db; exit 1"]}]
      containers: [{name: c, image: "kybern/hello:1"}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: paused, namespace: failing}
spec:
  paused: true
  selector: {matchLabels: {app: paused}}
  template:
    metadata: {labels: {app: paused}}
    spec: {containers: [{name: c, image: "kybern/hello:1"}]}
