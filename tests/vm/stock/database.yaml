# A stand-in for a database. It holds 80 MiB, syncs a numbered row each second, and needs 45 s to stop.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: rows}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: database}
spec:
  terminationGracePeriodSeconds: 120
  volumes: [{name: rows, persistentVolumeClaim: {claimName: rows}}]
  containers:
    - name: database
      image: kybern/busybox:1
      volumeMounts: [{name: rows, mountPath: /data}]
      command:
        - sh
        - -ec
        - |
          trap 'sleep 45; echo closed >/data/state; exit' TERM
          dd if=/dev/zero bs=80M count=1 | sleep 100000 &
          touch /data/rows
          row=$(wc -l </data/rows)
          while true; do
            row=$((row + 1))
            echo $row >>/data/rows
            sync /data/rows
            echo $row
            sleep 1
          done
