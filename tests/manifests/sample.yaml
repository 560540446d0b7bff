# A small project with what real ones use: a log collector, a locked-down server with a claim, and a policy.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: logs, namespace: sample}
spec:
  selector: {matchLabels: {app: logs}}
  template:
    metadata: {labels: {app: logs}}
    spec:
      nodeSelector: {kubernetes.io/hostname: n1}
      containers:
        - name: collector
          image: example.invalid/log-collector
          env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          ports: [{containerPort: 2020, hostPort: 2020}]
          volumeMounts: [{name: logs, mountPath: /var/log, readOnly: true}]
      volumes: [{name: logs, hostPath: {path: /var/log}}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: archive, namespace: sample}
spec:
  serviceName: archive
  selector: {matchLabels: {app: archive}}
  template:
    metadata: {labels: {app: archive}}
    spec:
      securityContext: {runAsNonRoot: true, fsGroup: 2000}
      containers:
        - name: archive
          image: example.invalid/archive
          ports: [{name: intake, containerPort: 8080}, {name: admin, containerPort: 8081}]
          readinessProbe: {httpGet: {port: admin, path: /ready}, periodSeconds: 1, timeoutSeconds: 10}
          securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: settings, mountPath: /etc/archive}
            - {name: data, mountPath: /etc/archive/data}
      volumes: [{name: settings, configMap: {name: archive}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: archive, namespace: sample}
spec:
  podSelector: {matchLabels: {app: archive}}
  ingress: [{from: [{podSelector: {matchLabels: {app: logs}}}], ports: [{port: intake}]}]
