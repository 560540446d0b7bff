apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Mi}}
---
apiVersion: v1
kind: Pod
metadata: {name: writer}
spec:
  restartPolicy: Never
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers:
  - name: main
    image: kybern/busybox:1
    command: [sh, -ec, "cd /data; mkdir orders; echo three apples >orders/1; ln -s orders/1 latest; echo order saved"]
    volumeMounts: [{name: data, mountPath: /data}]
