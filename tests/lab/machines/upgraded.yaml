# What runs through the upgrade in test_upgrade.py. Each container has a volume at /data.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: database}
spec:
  selector: {matchLabels: {app: database}}
  template:
    metadata: {labels: {app: database}}
    spec:
      securityContext: {runAsUser: 1000, fsGroup: 2000}
      containers:
      - name: main
        image: kybern/busybox:1
        command: [sh, -c, "trap exit TERM; sleep 100000 & wait"]
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 100Mi}}}
---
# A claim that has data and no pod during the upgrade.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: archive}
spec:
  selector: {matchLabels: {app: archive}}
  template:
    metadata: {labels: {app: archive}}
    spec:
      containers:
      - name: main
        image: kybern/busybox:1
        command: [sh, -c, "trap exit TERM; sleep 100000 & wait"]
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 100Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: bare}
spec:
  containers:
  - name: main
    image: kybern/busybox:1
    command: [sleep, "100000"]
    volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, emptyDir: {medium: Memory}}]
---
apiVersion: v1
kind: Pod
metadata: {name: unsafe-sysctl}
spec:
  securityContext: {sysctls: [{name: net.core.somaxconn, value: "777"}]}
  containers:
  - name: main
    image: kybern/busybox:1
    command: [sleep, "100000"]
    volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, hostPath: {path: /srv/tuned, type: DirectoryOrCreate}}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: once}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: main
        image: kybern/busybox:1
        # The container's end would kill the exec that creates the file, so it waits for that process too.
        command: [sh, -c, "until [ -s /data/finish ] && [ ! -e /proc/`cat /data/finish` ]; do sleep 1; done"]
        volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, emptyDir: {}}]
