# A volume with 40 MB, whose pod takes all the CPU that it can get.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 100Mi
---
apiVersion: v1
kind: Pod
metadata:
  name: data
spec:
  containers:
    - name: data
      image: kybern/busybox:1
      command: [sh, -c, "head -c 40000000 /dev/urandom >/data/file && nc -ll -p 80 -e true & while :; do :; done"]
      readinessProbe:
        tcpSocket:
          port: 80
      volumeMounts:
        - name: data
          mountPath: /data
  volumes:
    - name: data
      persistentVolumeClaim:
        claimName: data
